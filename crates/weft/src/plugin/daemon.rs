//! The plugins' requests to the daemon's endpoint service.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use api::client::Response;
use api::v1::Status;
use api::v1::endpoint::{AddRequest, Checked, Collected, Endpoint, GcRequest, Id, IdRequest};
use linux::netns::Netns;
use platform::clock;
use serde::Serialize;
use serde::de::DeserializeOwned;
use wire::Cidr;

use super::expected::is_daemon_expected;
use crate::base::argv0::{self, CalledAs};
use crate::base::error::Failure;
use crate::base::variables::run_dir;
use crate::client::{self, Client};

/// How long any request waits for a daemon that has crashed and left its socket.
const CRASH_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the start of a container waits for a daemon that is expected. Podman sets up no other container's network meanwhile,
/// and systemd gives a Quadlet unit 90 seconds.
const START_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_PERIOD: Duration = Duration::from_millis(100);

/// The client for all requests. It waits for a response for as long as the daemon passes the
/// liveness checks.
const CLIENT: Client = Client::new(CalledAs::Weft, argv0::WEAVE_NET, false).waiting("the daemon");

/// Why a request failed, with a message that names the cause and the fix.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("{0}")]
    NotRunning(String),
    /// The daemon hangs, or refuses for a reason that may clear up, such as a lack of addresses.
    #[error("{0}")]
    Temporary(String),
    /// The request is at fault.
    #[error("{0}")]
    Refused(String),
    #[error("{0}")]
    Other(String),
}

/// How long a request waits while no daemon listens.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wait {
    /// Not at all: the request works without a daemon, and a runtime sends one for each container in turn.
    Never,
    /// Only after a crash, and briefly: the request works without a daemon, or the runtime repeats it.
    Briefly,
    /// Also for a daemon that is expected: a container starts, and its runtime may not try again.
    ForStart,
}

/// Adds an endpoint, and prints the daemon's warnings. `netns` is the namespace that the request names.
pub(super) fn add(request: &AddRequest, netns: Option<&Netns>) -> Result<Endpoint, Error> {
    let request = AddRequest {
        netns: netns.and_then(|_| request.netns.clone()),
        netns_inode: netns.map(|netns| netns.identity().inode()),
        ..request.clone()
    };

    let added: Endpoint = post("/v1/endpoints/add", &request, netns, Wait::ForStart)?;

    for warning in &added.warnings {
        eprintln!("weft: {warning}");
    }
    Ok(added)
}

/// Deletes an endpoint.
pub(super) fn delete(id: &Id) -> Result<(), Error> {
    let request = IdRequest { id: id.clone() };
    post::<Endpoint>("/v1/endpoints/delete", &request, None, Wait::Briefly).map(drop)
}

/// Deletes an endpoint that has an interface. Without a daemon it deletes only the interface, and
/// the next daemon releases the rest.
pub(super) fn delete_with_interface(id: &Id) -> Result<(), Error> {
    let deleted = delete(id);
    if !matches!(deleted, Err(Error::NotRunning(_))) {
        return deleted;
    }

    let owner = host::ManagedId::new(&id.runtime, &id.network, &id.container, &id.interface);
    let owner = owner.map_err(|error| Error::Refused(error.to_string()))?;
    linux::container::attachments::delete_offline(&owner)
        .map_err(|error| Error::Other(error.to_string()))?;
    eprintln!(
        "weft: the daemon is not running; it will release the container's addresses when it starts"
    );
    Ok(())
}

/// Returns the state of an endpoint, whose interface must be in `netns` if that is given.
pub(super) fn check(id: &Id, netns: Option<&Netns>, wait: Wait) -> Result<Checked, Error> {
    post(
        "/v1/endpoints/check",
        &IdRequest { id: id.clone() },
        netns,
        wait,
    )
}

pub(super) fn collect_garbage(request: &GcRequest) -> Result<Collected, Error> {
    post("/v1/endpoints/gc", request, None, Wait::Briefly)
}

/// Succeeds if the daemon serves requests, or Kubernetes is replacing its pod.
///
/// A failure makes the Node `NotReady`, which takes its pods out of their Services although their network works.
pub(super) fn ready() -> Result<(), Error> {
    let is_being_replaced = || kubernetes::runtime::is_being_replaced(&run_dir());
    if is_being_replaced() {
        return Ok(());
    }

    let response = send(Wait::Briefly, || {
        CLIENT.exchange("GET", "/v1/endpoints/ready", None, None)
    });
    match response.and_then(body_of) {
        // The daemon may have ended while the request was under way.
        Err(error) if !is_being_replaced() => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Returns the default subnet, or `None` if the daemon allocates no addresses.
pub(super) fn default_subnet() -> Result<Option<Cidr>, Error> {
    let response = send(Wait::ForStart, || {
        CLIENT.exchange("GET", "/ipinfo/defaultsubnet", None, None)
    })?;
    if response.status == 404 {
        return Ok(None);
    }
    Ok(body_of(response)?.trim().parse().ok())
}

/// Returns whether the daemon can make a named network with this subnet. Without a daemon, that is assumed.
pub(super) fn can_isolate(subnet: Option<Cidr>) -> bool {
    let Ok(status) = CLIENT.get_json::<Status>("/v1/status") else {
        return true;
    };
    let Some(ipam) = status.ipam.filter(|_| status.dns.is_some()) else {
        return false;
    };

    match (
        subnet.and_then(Cidr::ipv4),
        ipam.range.parse(),
        ipam.default_subnet.parse(),
    ) {
        (Some(subnet), Ok(range), Ok(default)) => {
            ipam::network::check_subnet(subnet, range, default).is_ok()
        }
        _ => true,
    }
}

fn post<A: DeserializeOwned>(
    path: &'static str,
    request: &impl Serialize,
    netns: Option<&Netns>,
    wait: Wait,
) -> Result<A, Error> {
    let descriptor = netns.map(|netns| netns.as_fd().try_clone_to_owned().map(Arc::<OwnedFd>::new));
    let descriptor = descriptor
        .transpose()
        .map_err(|error| Error::Other(error.to_string()))?;

    let json = api::json::compact(request);
    let body = body_of(send(wait, || {
        CLIENT.post_with_descriptor(path, json.clone(), descriptor.clone())
    })?)?;
    serde_json::from_str(&body)
        .map_err(|error| Error::Other(format!("invalid response from the daemon: {error}")))
}

/// Sends a request, and repeats it while no daemon listens, for as long as `wait` allows.
fn send(wait: Wait, request: impl Fn() -> Result<Response, Failure>) -> Result<Response, Error> {
    let mut absent_since = None;
    let mut has_announced_wait = false;
    loop {
        let why = match request() {
            Ok(response) => return Ok(response),
            Err(Failure::Absent { message, .. }) => one_line(&message),
            Err(failure) => return Err(Error::Temporary(one_line(&failure.to_string()))),
        };
        if wait == Wait::Never {
            return Err(Error::NotRunning(why));
        }

        let now = clock::now();
        let waited = now - *absent_since.get_or_insert(now);
        let seconds = START_TIMEOUT.as_secs();
        if waited >= CRASH_TIMEOUT || !client::has_socket() {
            if wait == Wait::Briefly || !is_daemon_expected() {
                return Err(Error::NotRunning(why));
            }
            if waited >= START_TIMEOUT {
                return Err(Error::NotRunning(format!(
                    "the daemon has not started within {seconds} s, and 'weft doctor' may say why: {why}"
                )));
            }
            if !has_announced_wait {
                has_announced_wait = true;
                eprintln!("weft: waiting up to {seconds} s for the daemon to start");
            }
        }
        std::thread::sleep(POLL_PERIOD);
    }
}

fn body_of(Response { status, body, .. }: Response) -> Result<String, Error> {
    let message = || match serde_json::from_str::<api::v1::Failure>(&body) {
        // Leave out the hint of a 503 response. It names a command-line flag, which the caller of a
        // plugin cannot use.
        Ok(api::v1::Failure {
            error,
            hint: Some(hint),
            ..
        }) if status != 503 => one_line(&format!("{error}\n{hint}")),
        Ok(failure) => one_line(&failure.error),
        Err(_) => one_line(&body),
    };
    Err(match status {
        200 => return Ok(body),
        400 => Error::Refused(message()),
        404 | 422 => Error::Other(format!(
            "the daemon is Weave Net, or a Weft that is older than this plugin: run 'weft takeover' or 'weft upgrade' ({})",
            message()
        )),
        503 => Error::Temporary(message()),
        _ => Error::Other(message()),
    })
}

/// Joins the lines of a message, because runtimes put it into events and log lines.
fn one_line(text: &str) -> String {
    Vec::from_iter(text.lines().map(str::trim).filter(|line| !line.is_empty())).join("; ")
}
