//! The second act: two of the hosts have Docker, and its containers join by themselves.

use super::shell::Shell;
use super::text::say;
use lab::Outcome;
use lab::dockerd::{BUSYBOX_IMAGE as IMAGE, Dockerd};
use lab::host::Host;

/// The addresses of the Docker bridges on the two hosts.
const BRIDGES: [&str; 2] = ["172.21.1.1/24", "172.21.2.1/24"];

/// Shows it on hosts a and c, or says why not.
pub(super) fn show(hosts: [&Host; 2], shell: &Shell) -> Outcome<()> {
    say("Next, Docker Engine is started on a and on c.");
    let programs = ["dockerd", "docker", "busybox", "nsenter"];
    if let Some(missing) = programs
        .iter()
        .find(|name| lab::program::find(name).is_none())
    {
        say(&format!("Skipped: {missing} is not installed."));
        return Ok(());
    }

    for (host, bridge) in hosts.into_iter().zip(BRIDGES) {
        match Dockerd::start_on(host, bridge) {
            // Docker Engine keeps running until the testbed is removed.
            Ok(engine) => std::mem::forget(engine),
            Err(error) => {
                say(&format!(
                    "Skipped: Docker Engine does not start here: {error}"
                ));
                return Ok(());
            }
        }
    }

    say(
        "A container that is started through Weft's Docker proxy has its address and DNS name \
         before its command runs. One container sleeps on a, and one on c pings it by name.",
    );

    let docker = |host: &str| format!("on {host} docker $(on {host} weft config)");
    let on_a = docker("a");
    let on_c = docker("c");
    for host in hosts.map(Host::name) {
        // If `weft config` fails, the client would ask Docker Engine directly.
        let ask = format!("proxy=$(on {host} weft config) && on {host} docker $proxy version");
        shell.until(&ask, |_| true)?;
    }

    shell.show(&format!("{on_a} run -d --name kitchen {IMAGE} sleep 1000"))?;
    shell.show_when(
        &format!("{on_c} run --rm {IMAGE} ping -c 2 kitchen | grep -e PING -e loss"),
        |said| said.contains(" 0% packet loss"),
    )?;
    shell.show("on a docker rm -f kitchen")
}
