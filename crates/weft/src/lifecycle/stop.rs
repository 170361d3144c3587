//! `stop` and `reset`.

use std::time::Duration;

use api::report::Report;
use api::v1::{Attachment, Guests, Status};
use daemon::lifecycle::supervise::{SUPERVISOR_LOCK, end_process};
use kubernetes::runtime::PodState;
use platform::store::Lock;
use report::health::Kind;
use serde_json::json;
use wire::Cidr;

use super::{start_at_boot, weave_router};
use crate::base::argv0::CalledAs;
use crate::base::error::{Failure, Outcome};
use crate::base::privilege::need_root;
use crate::base::variables::{run_dir, state_dir};
use crate::base::{hints, systemd};
use crate::cli::args::ResetArgs;
use crate::client::{Client, diagnose};
use crate::config::{plugin, proxy};
use crate::weave_net;

/// How long a daemon that hands its addresses over goes on running (docs/protocol/ipam.md 7).
const HANDOVER_DELAY: Duration = Duration::from_millis(500);

/// The request that removes the Docker network `weave`.
pub(super) const REMOVE_DEFAULT_NETWORK: &str = "/v1/docker-network";
/// The request that removes the named networks too.
const REMOVE_ALL_NETWORKS: &str = "/v1/docker-network?named=true";

pub(crate) fn stop(client: &Client) -> Outcome {
    need_root(client.program)?;
    weave_net::refuse_during_takeover()?;

    if leave_docker(client, REMOVE_DEFAULT_NETWORK) {
        warn_of_members(client);
    }
    let stopped = end_daemon()?;
    if !stopped && weave_net::is_running() {
        let stopped = weave_router::stop(client.program)?;
        return client.say(&json!({ "stopped": stopped }), "");
    }
    if !stopped {
        refuse_if_other_daemon_runs(client)?;
        eprintln!("{}", hints::nothing_to_stop(client.program));
    }

    // The stop is recorded only now, because a daemon that is still starting would remove the mark.
    let by_weave = client.program == CalledAs::Weave;
    if daemon::state::reset::has_state(&state_dir())
        && let Err(error) = daemon::base::restart::mark_user_stop(&state_dir(), by_weave)
    {
        hints::warn([format!(
            "the stop cannot be recorded in {}: {error}; Weft will treat it like a crash",
            state_dir().display()
        )]);
    }

    // A daemon that was killed could not stop the forwarding itself.
    daemon::state::reset::end_forwarding()?;
    client.say(&json!({ "stopped": stopped }), "")
}

/// Warns if containers run on named networks, because the daemon answers all their DNS queries.
fn warn_of_members(client: &Client) {
    let status = client.get_json::<Status>("/v1/status");
    let networks = status.map_or_default(|status| status.networks);
    if networks.is_empty() {
        return;
    }

    let attached: Vec<Attachment> = client.get_json("/v1/ps").unwrap_or_default();
    let containers = attached
        .iter()
        .filter(|user| user.id != "weave:expose" && !host::EndpointId::parse(&user.id).is_client());
    let addresses = containers.flat_map(|user| &user.addresses);
    let subnets = Vec::from_iter(
        addresses.filter_map(|text| Some(text.parse::<Cidr>().ok()?.network().to_string())),
    );

    let in_use = networks
        .iter()
        .filter(|network| subnets.contains(&network.subnet));
    let names = Vec::from_iter(in_use.map(|network| network.name.as_str()));
    hints::warn((!names.is_empty()).then(|| hints::members_lose_names(client.program, &names)));
}

/// Fails if a daemon runs with other directories, because the clean-up would remove what that daemon uses.
fn refuse_if_other_daemon_runs(client: &Client) -> Outcome {
    match diagnose::elsewhere(client.program) {
        Some(message) => Err(Failure::exit(1, message)),
        None => Ok(()),
    }
}

/// Removes Weft's network from Docker, or lists the containers that still use it (docs/protocol/docker.md D4). Returns whether
/// the daemon responds.
pub(super) fn leave_docker(client: &Client, request: &str) -> bool {
    if Lock::holder(&state_dir()).is_none() {
        return false;
    }

    let Guests {
        containers,
        stopped,
        networks,
    } = match client.waiting("Docker").delete_json(request) {
        Ok(guests) => guests,
        Err(Failure::Exit { message, code }) if code == client.codes.unreachable => {
            let cause = message.lines().next().unwrap_or_default();
            eprintln!("{cause}; stopping it with a signal");
            return false;
        }
        // Without Docker Engine there is no network to remove.
        Err(_) => return true,
    };

    if !containers.is_empty() {
        eprintln!("{}", hints::still_on_network(client.program, &containers));
    } else if !stopped.is_empty() {
        hints::warn([hints::network_is_kept(client.program, &stopped)]);
    }
    hints::warn((!networks.is_empty()).then(|| hints::networks_remain(client.program, &networks)));
    true
}

pub(crate) fn reset(client: &Client, args: &ResetArgs) -> Outcome {
    need_root(client.program)?;
    if PodState::read() != PodState::Starting {
        let message = "a reset would end this pod before it is complete: follow 'Reset a node' in Weft's docs/kubernetes-operations.md, which uses the annotation weft/remove=true";
        return Err(Failure::exit(1, message));
    }
    weave_net::refuse_during_takeover()?;

    let running = Lock::holder(&state_dir()).is_some();
    if !running {
        refuse_if_other_daemon_runs(client)?;
    }
    let remains = weave_router::Remains::find(client.program)?;
    if remains.is_running {
        donate_addresses(client);
    } else if !running && !args.force {
        remains.refuse_if_router_is_stopped(client.program)?;
    }
    if !running && daemon::state::reset::has_state(&state_dir()) && !args.force {
        let message = hints::reset_needs_force(client.program);
        return Err(Failure::exit(1, message));
    }

    let is_answering = leave_docker(client, REMOVE_ALL_NETWORKS);
    if is_answering && has_name_clash(client) {
        // The addresses of this name are in use on the other machine.
        daemon::state::peer_name::renew(&state_dir())?;
        eprintln!("{}", hints::NAME_IS_GIVEN_UP);
    } else if is_answering {
        donate_addresses(client);
    } else if running {
        eprintln!("WARNING: addresses not handed over: run 'rmpeer' on a remaining host");
    }

    end_daemon()?;
    remains.retire()?;
    let in_use = linux::container::libnetwork_veth::LibnetworkVeth::count_in_use().unwrap_or(0);
    hints::warn((in_use > 0).then(|| hints::slow_removal(client.program)));
    let kept = [start_at_boot::WAS_ENABLED];
    let mut failures = daemon::state::reset::reset_except(&state_dir(), &run_dir(), &kept);
    if let Err(error) = start_at_boot::suspend(client.program) {
        failures.push(format!("{error:#}"));
    }

    if failures.is_empty() {
        return client.say(&json!({ "stopped": running }), "");
    }
    Err(Failure::exit(1, failures.join("\n")))
}

/// Returns whether the daemon reports that another machine has its peer name. This host may be the
/// copy even if the other peers have accepted it.
fn has_name_clash(client: &Client) -> bool {
    client.get_json("/report").is_ok_and(|report: Report| {
        let mut troubles = report.troubles.iter();
        troubles.any(|trouble| trouble.id == Kind::NameClash.id())
            || report.ipam.is_some_and(|ipam| ipam.clone.is_some())
    })
}

/// Donates this peer's addresses to another peer, and waits for the gossip to leave this host. A reset continues if this fails,
/// because a remaining peer can take the addresses with `rmpeer`.
fn donate_addresses(client: &Client) {
    match client
        .waiting("a peer to take over this host's addresses")
        .call("DELETE", "/peer", None, None)
    {
        Ok(_) => std::thread::sleep(HANDOVER_DELAY),
        Err(failure) => eprintln!("WARNING: addresses not handed over: {failure}"),
    }

    let Ok(Report { router, ipam, .. }) = client.get_json("/report") else {
        return;
    };
    let ring = ipam.and_then(|ipam| ipam.entries).unwrap_or_default();
    let (own, others): (Vec<_>, Vec<_>) = ring.iter().partition(|entry| entry.peer == router.name);
    // The last host of a network has no peer to donate its addresses to, so it gets no warning.
    if !own.is_empty() && !others.is_empty() {
        let count = own.iter().map(|entry| u64::from(entry.size)).sum();
        eprintln!(
            "{}",
            hints::not_handed_over(client.program, count, &router.name)
        );
    }
}

/// Stops the supervisor and the daemon, and waits until they have exited. Returns whether either was running.
pub(crate) fn end_daemon() -> Result<bool, Failure> {
    let mut found = Lock::holder(&state_dir()).is_some();
    systemd::stop_service()?;

    // The supervisor comes first: it stops its daemon, and would otherwise start another one.
    if let Some(pid) = Lock::holder_named(&run_dir(), SUPERVISOR_LOCK) {
        found = true;
        end_process(pid).map_err(anyhow::Error::from)?;
    }
    if let Some(pid) = Lock::holder(&state_dir()) {
        found = true;
        end_process(pid).map_err(anyhow::Error::from)?;
    }

    daemon::base::restart::forget_launch(&run_dir());
    plugin::remove_stale_sockets();
    proxy::remove_stale_socket();
    Ok(found)
}
