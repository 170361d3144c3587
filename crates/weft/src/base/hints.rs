//! Hints and CLI messages, many of which depend on the name the binary was invoked by. Remedies come from
//! `report::health`.

use std::path::Path;

use api::v1::NameServer;
use daemon::lifecycle::supervise::Orphan;
use report::health::Kind;
use report::health::advice::Advice;

use crate::base::argv0::CalledAs;

/// The hint for a user who may not open the control socket.
pub(crate) const RUN_AS_ROOT: &str = Kind::NotRoot.template();

/// The warning for a network without a passphrase.
pub(crate) const NOT_ENCRYPTED: &str =
    "traffic is not encrypted, and any host that reaches this one can join";

/// Formats the hint line below an error.
pub(crate) fn line(hint: &str) -> String {
    format!("hint: {hint}")
}

/// Prints warnings to standard error.
pub(crate) fn warn(warnings: impl IntoIterator<Item = String>) {
    for warning in warnings {
        eprintln!("WARNING: {warning}");
    }
}

/// Returns the hint that suggests `word` for a likely typo.
pub(crate) fn did_you_mean(word: &str) -> String {
    format!("did you mean {word}?")
}

/// Returns the hint that lists the valid choices.
pub(crate) fn one_of(words: &[String]) -> String {
    format!("use one of {}", words.join(", "))
}

/// Returns the pointer to `--help`.
pub(crate) fn more(program: CalledAs, verb: Option<&str>) -> String {
    match verb {
        Some(verb) => format!("See '{program} {verb} --help'."),
        None => format!("See '{program} --help'."),
    }
}

/// Returns the message for when no daemon is running.
pub(crate) fn not_running(program: CalledAs) -> String {
    match program {
        CalledAs::Weave => "weave container is not present. Have you launched it?".to_owned(),
        CalledAs::Weft => format!("weft is not running.\n{}", line(&Advice::Start.to_string())),
    }
}

/// Returns the warning that only this host can reach the DNS server.
pub(crate) fn names_out_of_reach(program: CalledAs, is_fixed: bool) -> String {
    let advice = dns_remedy(program, is_fixed);
    format!("the DNS server listens only on this host: containers cannot reach it\n{advice}")
}

/// Returns the DNS server address for attached namespaces that cannot reach the one containers use, or a warning if
/// there is none.
pub(crate) fn names_for_namespaces(program: CalledAs, server: &NameServer) -> String {
    let NameServer {
        address,
        network_address,
        is_fixed,
        ..
    } = server;
    if network_address.is_empty() {
        let advice = dns_remedy(program, *is_fixed);
        format!(
            "the DNS server listens on {address}: attached namespaces cannot reach it\n{advice}"
        )
    } else {
        format!("DNS server for attached namespaces: {network_address}")
    }
}

/// Returns the hint line for an unreachable DNS server. `is_fixed` means that
/// `--dns-listen-address` chose its address.
fn dns_remedy(program: CalledAs, is_fixed: bool) -> String {
    let kind = if is_fixed {
        Kind::DnsAddressUnreachable
    } else {
        Kind::DnsUnreachable
    };
    line(&kind.remedy_with(&[("program", &program)]))
}

/// Returns the message for a running daemon whose supervisor was killed, including whether it is supervised again.
pub(crate) fn orphaned(program: CalledAs, orphan: &Orphan, adoption: Result<(), String>) -> String {
    let what = match adoption {
        Ok(()) if orphan.restart => {
            "It is supervised again and will be restarted if it dies".to_owned()
        }
        Ok(()) => "It is supervised again but, as set at launch, will not be restarted".to_owned(),
        Err(error) => format!("It cannot be supervised again: {error}"),
    };
    let id = orphan.id;
    format!(
        "{program} is already running as process {id}, but its supervisor was killed. {what}; \
         you can stop it with '{program} stop'."
    )
}

/// Returns the message for when a daemon is already running.
pub(crate) fn already_running(program: CalledAs) -> String {
    format!("{program} is already running; you can stop it with '{program} stop'.")
}

/// Weave Net phrases in the daemon's messages, and Weft's replacements. (The bridge is `weave` under either name.)
const WORDS: [(&str, &str); 3] = [
    (
        "Link not found",
        "it is not attached: it has no interface in the network",
    ),
    ("did you launch weave?", "did you launch weft?"),
    ("connected to weave", "connected to weft"),
];

/// Rewords a message from the daemon for the name the binary was invoked by.
pub(crate) fn in_words_of(program: CalledAs, message: &str) -> String {
    let reword =
        |text: String, (phrase, replacement): &(&str, &str)| text.replace(phrase, replacement);
    match program {
        CalledAs::Weave => message.to_owned(),
        CalledAs::Weft => WORDS.iter().fold(message.to_owned(), reword),
    }
}

/// Returns the message for when another daemon is listening on our control address.
pub(crate) fn address_is_taken(program: CalledAs, address: &str) -> String {
    match program {
        CalledAs::Weave => "Weave Net is already running".to_owned(),
        CalledAs::Weft => format!(
            "another Weft or Weave Net daemon is listening on {address}\n{}",
            line(&Kind::ControlAddressInUse.remedy())
        ),
    }
}

/// Returns the message that points to a dead daemon's log. Weave Net's only log is that of its container.
pub(crate) fn has_died(program: CalledAs, log_path: &Path) -> String {
    let log = log_path.display();
    match program {
        CalledAs::Weave => format!(
            "The weave container has died. Consult the container logs for further details.\n{}",
            line(&format!("the log is {log}"))
        ),
        CalledAs::Weft => format!("The daemon did not start. See {log} for details."),
    }
}

/// Returns the message for a non-root user who runs a command that changes the host.
pub(crate) fn needs_root(program: CalledAs) -> &'static str {
    match program {
        CalledAs::Weave => "weave must be run as 'root' when run locally",
        CalledAs::Weft => {
            "weft: permission denied: this command changes the host's configuration\nhint: run it as root"
        }
    }
}

/// Returns the message for when there is no daemon to stop, which is not an error.
pub(crate) fn nothing_to_stop(program: CalledAs) -> &'static str {
    match program {
        CalledAs::Weave => "Weave is not running (ignore on Kubernetes).",
        CalledAs::Weft => "weft is not running: there is nothing to stop.",
    }
}

/// Returns the warning that containers are still attached to Weft's Docker network.
pub(crate) fn still_on_network(program: CalledAs, containers: &[String]) -> String {
    let names = containers.join("\n");
    let program = match program {
        CalledAs::Weave => "Weave",
        CalledAs::Weft => "weft",
    };
    format!(
        "WARNING: the following containers are still attached to network \"weave\":\n{names}\n\
         Docker operations on them may pause or fail while {program} is not running."
    )
}

/// Returns the warning that the Docker network stays for these stopped containers.
pub(crate) fn network_is_kept(program: CalledAs, stopped: &[String]) -> String {
    format!(
        "the Docker network \"weave\" is kept for these stopped containers: {}\n\
         They cannot start, and Docker itself may start slowly, while {program} is not running.",
        stopped.join(" ")
    )
}

/// Returns the warning that a stop affects the running containers of these named networks.
pub(crate) fn members_lose_names(program: CalledAs, networks: &[&str]) -> String {
    let names = wire::quote::printable(&networks.join(", "));
    format!(
        "these networks have running containers: {names}\n\
         They cannot reach or resolve containers on other hosts, and Docker operations on them may pause, while {program} is not running."
    )
}

/// Returns the warning that a reset leaves named networks without their driver.
pub(crate) fn networks_remain(program: CalledAs, networks: &[String]) -> String {
    let hint = line(&format!(
        "{}; then remove their containers, and run '{program} reset' again",
        Advice::Start
    ));
    let names = wire::quote::printable(&networks.join(", "));
    format!(
        "these Docker networks still have containers, and each will delay the start of Docker: {names}\n{hint}"
    )
}

/// Returns the warning that a reset leaves containers on Docker networks without their driver.
pub(crate) fn slow_removal(program: CalledAs) -> String {
    let hint = line(&format!(
        "to avoid that, {}; then remove the containers and their networks, and run '{program} reset' again",
        Advice::Start
    ));
    format!(
        "containers still run on Weft's Docker networks; stopping or removing each will take about a minute, \
         because Docker waits for the driver\n{hint}"
    )
}

/// Returns the warning that a reset left `count` addresses with this peer.
pub(crate) fn not_handed_over(program: CalledAs, count: u64, peer: &str) -> String {
    let remedy =
        Kind::AddressesNotHandedOver.remedy_with(&[("program", &program), ("peer", &peer)]);
    format!(
        "WARNING: {count} addresses not handed over: another host may be using some of them. {remedy}"
    )
}

/// The message for the reset of a host whose peer name another machine has.
pub(crate) const NAME_IS_GIVEN_UP: &str = "Another machine has this host's peer name, and keeps the name and its \
    addresses. The next launch without --name takes a new peer name.";

/// Returns the message for a reset that cannot notify the other peers.
pub(crate) fn reset_needs_force(program: CalledAs) -> String {
    match program {
        CalledAs::Weave => "ERROR: weave is not running; unable to remove from cluster.\n\
             Use 'reset --force' to remove what is on this host nevertheless."
            .to_owned(),
        CalledAs::Weft => {
            let hint = Kind::ResetWithoutDaemon.remedy();
            let cause = "weft is not running, so it cannot hand its addresses to another peer.";
            format!("{cause}\n{}", line(&hint))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn daemon_messages_use_the_invoked_program_name() {
        let message = "bridge \"weave\" not present; did you launch weave?";
        assert_eq!(in_words_of(CalledAs::Weave, message), message);
        let ours = "bridge \"weave\" not present; did you launch weft?";
        assert_eq!(in_words_of(CalledAs::Weft, message), ours);
    }

    #[test]
    fn stop_and_reset_errors_use_the_invoked_program_name() {
        let message_for = |program| {
            let reset = reset_needs_force(program);
            let reset = reset.lines().next().unwrap_or_default().to_owned();
            let stop = nothing_to_stop(program).to_owned();
            [needs_root(program).to_owned(), stop, reset]
        };
        assert_eq!(
            message_for(CalledAs::Weave),
            [
                "weave must be run as 'root' when run locally",
                "Weave is not running (ignore on Kubernetes).",
                "ERROR: weave is not running; unable to remove from cluster.",
            ]
        );
        assert_eq!(
            message_for(CalledAs::Weft),
            [
                "weft: permission denied: this command changes the host's configuration\nhint: run it as root",
                "weft is not running: there is nothing to stop.",
                "weft is not running, so it cannot hand its addresses to another peer.",
            ]
        );
    }
}
