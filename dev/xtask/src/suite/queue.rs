//! Runs jobs side by side, within a limit for each class. No job is tried twice: a test that fails once has found a bug.

use std::num::NonZero;
use std::thread;
use std::time::Duration;

use lab::polling::Stopwatch;

use super::job::{Class, Job, RunningJob};
use super::report::Report;

/// How many jobs run at once, besides computations. Most wait for daemons; more than these only slow down the daemons of two cores.
const SLOTS: usize = 7;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs all jobs, and those that need an idle machine last.
pub(super) fn run(jobs: Vec<Job>, report: &mut Report) {
    let (alone, mut together): (_, Vec<_>) =
        jobs.into_iter().partition(|job| job.class == Class::Alone);
    let emulated = together
        .extract_if(.., |job| job.class == Class::Emulated)
        .collect();
    run_stage("tests", together, report);
    run_stage("tests in emulated machines", emulated, report);
    run_stage("tests that run alone", alone, report);
}

fn run_stage(stage: &str, mut waiting: Vec<Job>, report: &mut Report) {
    if waiting.is_empty() {
        return;
    }
    let watch = Stopwatch::start();
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    waiting.sort_by_key(|job| job.class);

    let mut running: Vec<RunningJob> = Vec::new();
    while !waiting.is_empty() || !running.is_empty() {
        let classes = Vec::from_iter(running.iter().map(|running| running.job.class));
        match next(waiting.iter().map(|job| job.class), &classes, cores) {
            Some(index) => running.extend(waiting.remove(index).start(report)),
            None => {
                thread::sleep(POLL_INTERVAL);
                running.retain_mut(|job| !job.poll(report));
            }
        }
    }
    report.took(stage, watch.elapsed());
}

/// Returns the position of the first waiting job that may start beside the running ones.
fn next(
    mut waiting: impl Iterator<Item = Class>,
    running: &[Class],
    cores: usize,
) -> Option<usize> {
    let takes_slot = |class: &&Class| **class != Class::Computation;
    let has_slot = running.iter().filter(takes_slot).count() < SLOTS;
    waiting.position(|class| {
        let alike = running.iter().filter(|other| **other == class);
        alike.count() < limit(class, cores) && (has_slot || class == Class::Computation)
    })
}

/// How many jobs of a class may run at once.
const fn limit(class: Class, cores: usize) -> usize {
    match class {
        Class::Cluster | Class::BootedMachine | Class::Alone => 1,
        Class::WeaveNet => 2,
        Class::Runtime => 3,
        // More would only starve the daemons of other tests.
        Class::Computation | Class::Emulated => cores,
        Class::Lab => SLOTS,
    }
}

#[cfg(test)]
mod tests {
    use super::Class::{Alone, Cluster, Computation, Lab};
    use super::*;

    #[test]
    fn a_job_whose_class_is_full_lets_others_pass_until_the_slots_are_full() {
        let waiting = [Cluster, Computation, Lab];
        let first = |running: &[Class]| next(waiting.into_iter(), running, 2);
        assert_eq!(first(&[]), Some(0));
        assert_eq!(first(&[Cluster, Computation]), Some(1));
        assert_eq!(first(&[Cluster, Computation, Computation]), Some(2));
        assert_eq!(first(&[Lab; SLOTS]), Some(1));
        assert_eq!(
            first(&[&[Lab; SLOTS][..], &[Computation; 2]].concat()),
            None
        );
        assert_eq!(next([Alone].into_iter(), &[Alone], 2), None);
    }
}
