//! `cargo xtask bench move`: the time to move a Compose service's volume to another host, beside `rsync -a` over ssh.
//!
//! Both hosts share this machine's cores and disk. A move ends when the service runs on its new host, with its data on the disk.

use clap::Args;
use lab::Outcome;
use lab::dockerd::{BUSYBOX_IMAGE as IMAGE, Dockerd};
use lab::host::Host;
use lab::polling::Stopwatch;
use lab::setup::{self, Program, program};
use lab::testbed::Testbed;

use crate::figures::{figure, table};
use crate::frame::{Benchmark, between};
use crate::machine;

/// What a volume holds, and the script that fills it.
const CASES: [(&str, &str); 2] = [
    (
        "2 GB in four files",
        "head -c 2000000000 /dev/urandom | split -b 500000000",
    ),
    (
        "100,000 files of 2 kB",
        "for n in $(seq 100); do mkdir $n; head -c 2000000 /dev/urandom | split -a 3 -b 2000 - $n/; done",
    ),
];
/// Makes a key in the current directory, and starts an ssh server that accepts only that.
const SERVE_SSH: &str = "ssh-keygen -q -t ed25519 -N '' -f key; mkdir -p /run/sshd
    /usr/sbin/sshd -f /dev/null -h $PWD/key -o AuthorizedKeysFile=$PWD/key.pub -o StrictModes=no -o PidFile=none -o PasswordAuthentication=no";

#[derive(Args)]
pub(crate) struct Options {
    /// Copies by each tool; the table shows their median
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = between(1, 100))]
    rounds: u64,
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_move";
    const PROGRAMS: &[&[Program]] = &[
        setup::FOR_DEMO,
        setup::DOCKER,
        setup::FOR_IMAGES,
        &[program("rsync", "rsync"), program("sshd", "openssh-server")],
    ];

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        let hosts = [testbed.host("old", 1)?, testbed.host("new", 2)?];
        let [old, new] = &hosts;
        let switch = testbed.switch("lan")?;
        let _cables = switch.network("192.168.77", &[old, new])?;
        let engines = [
            Dockerd::start_on(old, "172.21.5.1/24")?,
            Dockerd::start_on(new, "172.21.6.1/24")?,
        ];
        for (host, engine) in hosts.iter().zip(&engines) {
            host.set_environment("DOCKER_HOST", &engine.url());
            host.set_password(Some(lab::PASSWORD));
            host.launch(&["--plugin=false", &old.address(0)]);
        }
        old.wait_established(1);
        run(new, SERVE_SSH)?;

        let mut figures = Vec::new();
        for (case, fill) in CASES {
            let rounds = (0..self.rounds).map(|_| compare(old, new, fill));
            let rounds = rounds.collect::<Outcome<Vec<_>>>()?;
            for (index, tool) in [
                "`weft compose --move`",
                "`rsync -a`",
                "`rsync -a` and `sync`",
            ]
            .into_iter()
            .enumerate()
            {
                let mut times = Vec::from_iter(rounds.iter().map(|round| round[index]));
                times.sort_by(f64::total_cmp);
                figures.push(figure(
                    format!("{case}: {tool}"),
                    times[times.len() / 2],
                    "s",
                ));
            }
        }

        println!(
            "\n## Moves\n\nMedians of {} rounds, on {}.\n\n{}",
            self.rounds,
            machine::describe(),
            table(&figures)
        );
        Ok(())
    }
}

/// Runs a script in a host's directory.
fn run(host: &Host, script: &str) -> Outcome<String> {
    let answer = host.shell(&format!("cd {}\n{script}", host.directory().display()));
    (answer.code == 0)
        .then(|| answer.out.trim().to_owned())
        .ok_or(answer.err)
}

/// Creates the service `db` as Compose does, and returns the directory of its volume.
fn create_service(host: &Host) -> Outcome<String> {
    let compose = "--label com.docker.compose";
    run(
        host,
        &format!(
            "docker create --name db --network none --stop-timeout 0 -v shop_data:/data {compose}.project=shop {compose}.service=db \
             {compose}.oneoff=False --label weft.compose.host={} {IMAGE} sleep 86400 >/dev/null
            docker volume inspect -f '{{{{.Mountpoint}}}}' shop_data",
            host.name()
        ),
    )
}

/// Returns the seconds that a move takes, and those that rsync takes without and with the wait for the disk.
fn compare(old: &Host, new: &Host, fill: &str) -> Outcome<[f64; 3]> {
    let from = create_service(old)?;
    let to = create_service(new)?;
    run(
        old,
        &format!("cd {from}; {fill}; sync; weft compose --claim db; docker start db"),
    )?;

    let copy = new.path("copy").display().to_string();
    let ssh = format!(
        "ssh -F /dev/null -i {} -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null",
        new.path("key").display()
    );
    let watch = Stopwatch::start();
    run(
        old,
        &format!("rsync -a -e '{ssh}' {from}/ root@{}:{copy}", new.address(0)),
    )?;
    let copied = watch.elapsed();
    run(new, "sync -f copy")?;
    let synced = watch.elapsed();

    let watch = Stopwatch::start();
    run(old, "weft compose --move db")?;
    let moved = watch.elapsed();

    run(new, &format!("diff -rq copy {to}; rm -r copy"))?;
    for host in [old, new] {
        run(host, "docker rm -f db; docker volume rm shop_data")?;
    }
    Ok([moved, copied, synced].map(|time| time.as_secs_f64()))
}
