//! `cargo xtask test --kernel VERSION`: runs jobs in emulated machines, one after the other in each.

use std::sync::Mutex;
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::Duration;

use lab::Outcome;
use lab::host::Answer;
use lab::kernels::Kernel;
use lab::polling::Stopwatch;
use lab::program::command;
use lab::vm::{System, Vm};

use super::job::Job;
use super::report::Report;

/// More than there are cores, because most tests wait most of the time. The machines do not notice each other's load.
const MACHINES: usize = 6;

/// A job that has ended.
struct Finished {
    job: Job,
    answer: Answer,
    elapsed: Duration,
}

/// Runs all jobs on a kernel, and counts their tests.
pub(super) fn run(kernel: Kernel, jobs: Vec<Job>, report: &mut Report) {
    let watch = Stopwatch::start();
    let waiting = Mutex::new(jobs.into_iter());
    let next_job = || waiting.lock().expect("no holder panics").next();
    let (sender, results) = channel();

    thread::scope(|scope| {
        for _ in 0..MACHINES {
            let sender = sender.clone();
            scope.spawn(move || work(kernel, std::iter::from_fn(next_job), &sender));
        }
        drop(sender);
        for finished in results {
            let Answer { code, out, err } = &finished.answer;
            let cost = (finished.elapsed, None);
            finished.job.count(*code == 0, out, err, cost, report);
        }
    });
    report.took(
        &format!("tests on Linux {}", kernel.version),
        watch.elapsed(),
    );
}

fn work(kernel: Kernel, jobs: impl Iterator<Item = Job>, results: &Sender<Finished>) {
    let mut machine = None;
    for job in jobs {
        let watch = Stopwatch::start();
        let answer = run_job(kernel, &mut machine, &job).unwrap_or_else(|error| Answer {
            code: 1,
            out: String::new(),
            err: error,
        });
        let elapsed = watch.elapsed();
        results
            .send(Finished {
                job,
                answer,
                elapsed,
            })
            .expect("the receiver outlives the workers");
    }
}

/// Runs a job on the machine, and boots one if there is none. A machine that has ended is not put back.
fn run_job(kernel: Kernel, machine: &mut Option<Vm>, job: &Job) -> Outcome<Answer> {
    let mut vm = match machine.take() {
        Some(vm) => vm,
        None => boot(kernel)?,
    };
    let answer = vm.run(&job.command_in_its_directory())?;
    *machine = Some(vm);
    Ok(answer)
}

fn boot(kernel: Kernel) -> Outcome<Vm> {
    let mut vm = Vm::boot(kernel, System::Bare)?;
    // The kernel never loads this module by itself, and the firewall tests are skipped without it.
    vm.run(command("modprobe").arg("br_netfilter"))?;
    Ok(vm)
}
