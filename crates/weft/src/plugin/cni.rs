//! Carries out one call of a CNI plugin.

use std::io::IsTerminal;
use std::path::Path;
use std::process::ExitCode;

use api::v1::endpoint::{GcRequest, Id};
use linux::netns::Netns;
use plugins::cni::{
    Add, Assignment, Call, Check, Code, Error, Operation, Role, error_object,
    with_valid_attachments,
};
use serde_json::Value;

use super::daemon::Wait;
use super::delegate::Delegate;
use super::{daemon, offline, stdio};

/// The beginnings of Weave Net's messages, which users search for.
const NOT_ALLOCATED: &str = "unable to allocate IP address";
const NOT_RELEASED: &str = "unable to release IP address";

pub(super) fn run(role: Role) -> ExitCode {
    let stdin = std::io::stdin();
    // Somebody who runs the plugin by hand gets an error instead of a wait.
    let is_by_hand = stdin.is_terminal() || std::env::var_os("CNI_COMMAND").is_none();
    let input = if is_by_hand {
        Ok(Vec::new())
    } else {
        stdio::read_bounded(stdin)
    };

    let outcome = match &input {
        Ok(input) => serve(role, input),
        Err(error) => Err(Error::new(
            Code::Io,
            format!("cannot read the network configuration: {error}"),
        )),
    };
    stdio::finish(outcome.map_err(|error| error_object(&error, &input.unwrap_or_default())))
}

fn serve(role: Role, input: &[u8]) -> Result<Option<Value>, Error> {
    let environment = |name: &str| Some(std::env::var_os(name)?.to_string_lossy().into_owned());
    let call = Call::parse(role, &environment, input)?;
    let delegate = call
        .delegate
        .as_deref()
        .map(|name| Delegate { name, input });
    let forward = |command| match &delegate {
        Some(delegate) => delegate.run(command).map(drop),
        None => Ok(()),
    };

    match call.operation {
        Operation::Version(report) => return Ok(Some(report)),
        Operation::Add(add) => return self::add(role, &add, delegate.as_ref()).map(Some),
        Operation::Delete(id) => {
            // The delegated IPAM plugin must not reuse the address before the interface is gone.
            if let Some(id) = &id {
                delete(role, id)?;
            }
            match delegate.as_ref().map(Delegate::find) {
                Some(Err(missing)) => eprintln!("weft: {}", missing.message),
                Some(Ok(_)) | None => forward("DEL")?,
            }
        }
        Operation::Check(check) => {
            self::check(role, &check)?;
            forward("CHECK")?;
        }
        Operation::Status => {
            daemon::ready().map_err(|error| Error::new(Code::NotAvailable, error.to_string()))?;
            forward("STATUS")?;
        }
        // Without a list of valid attachments, the delegated IPAM plugin would release the
        // addresses of running containers.
        Operation::CollectGarbage(None) => {}
        Operation::CollectGarbage(Some(request)) => collect_garbage(request, delegate)?,
    }
    Ok(None)
}

fn add(role: Role, add: &Add, delegate: Option<&Delegate<'_>>) -> Result<Value, Error> {
    for warning in &add.warnings {
        eprintln!("weft: {warning}");
    }
    let netns = match role {
        Role::Network => Some(open(&add.netns)?),
        // The caller may isolate its container by other means.
        Role::Ipam => open(&add.netns).ok(),
    };

    let attach = |delegated: Option<&Assignment>| {
        let default_subnet = add.needs_default_subnet().then(daemon::default_subnet);
        let default_subnet = default_subnet.transpose().map_err(failed(NOT_ALLOCATED))?;
        let request = add.request(delegated, default_subnet.flatten())?;
        let added = daemon::add(&request, netns.as_ref()).map_err(failed(NOT_ALLOCATED))?;
        Ok(add.result(&request, delegated, &added))
    };
    let Some(delegate) = delegate else {
        return attach(None);
    };

    // If the endpoint exists, reuse its addresses instead of calling the delegated plugin.
    // `host-local` refuses a repeated ADD, and the DEL that follows the failure would release an
    // address that is in use.
    let existing =
        daemon::check(&add.id, netns.as_ref(), Wait::ForStart).map_err(failed(NOT_ALLOCATED))?;
    if let Some(assignment) = Assignment::of_existing(existing) {
        return attach(Some(&assignment));
    }

    let assignment = delegate
        .run("ADD")
        .and_then(|output| Assignment::of_delegate(delegate.name, &output));
    let added = assignment.and_then(|assignment| attach(Some(&assignment)));
    if added.is_err() {
        // A daemon that was killed may have created the interface. The runtime's DEL repeats both steps.
        let _ = delete(role, &add.id).and_then(|()| delegate.run("DEL"));
    }
    added
}

fn delete(role: Role, id: &Id) -> Result<(), Error> {
    let deleted = match role {
        Role::Network => daemon::delete_with_interface(id),
        Role::Ipam => daemon::delete(id),
    };
    deleted.map_err(failed(NOT_RELEASED))
}

/// Performs CHECK. CRI-O replaces a pod whose CHECK fails, so an absent daemon is no failure.
fn check(role: Role, check: &Check) -> Result<(), Error> {
    let netns = (role == Role::Network)
        .then(|| open(&check.netns))
        .transpose()?;

    let checked = match (daemon::check(&check.id, netns.as_ref(), Wait::Never), netns) {
        (Err(daemon::Error::NotRunning(_) | daemon::Error::Temporary(_)), Some(netns)) => {
            offline::check(&check.id, netns)
                .map_err(|error| daemon::Error::Other(error.to_string()))
        }
        // The network plugin that has called this one compares the addresses with its interface.
        (Err(daemon::Error::NotRunning(_) | daemon::Error::Temporary(_)), None) => return Ok(()),
        (response, _) => response,
    };
    check.compare(&checked.map_err(failed("unable to check the container"))?)
}

/// Performs GC. The delegated IPAM plugin runs only after the daemon has said which containers
/// still have an interface, because the plugin must keep their addresses.
fn collect_garbage(request: GcRequest, delegate: Option<Delegate<'_>>) -> Result<(), Error> {
    let collected = daemon::collect_garbage(&request).map_err(failed(NOT_RELEASED))?;
    if !collected.errors.is_empty() {
        let message = format!("{NOT_RELEASED}: {}", collected.errors.join("; "));
        return Err(Error::new(Code::Other, message));
    }

    let Some(Delegate { name, input }) = delegate else {
        return Ok(());
    };
    let input = &with_valid_attachments(input, &[request.keep, collected.spared].concat())?;
    Delegate { name, input }.run("GC").map(drop)
}

fn open(path: &str) -> Result<Netns, Error> {
    let invalid = |why: String| Error::new(Code::InvalidEnvironment, format!("CNI_NETNS: {why}"));
    let netns = Netns::at(Path::new(path))
        .map_err(|error| invalid(format!("error accessing namespace {path:?}: {error}")))?;
    netns.ensure_not_host().map_err(|_| {
        invalid("can not specify host network namespace as network namespace to which container should be added".to_owned())
    })?;
    Ok(netns)
}

/// Returns the conversion of the daemon's errors, which begin with `action`.
fn failed(action: &'static str) -> impl Fn(daemon::Error) -> Error {
    move |error| {
        let code = match error {
            daemon::Error::NotRunning(_) | daemon::Error::Temporary(_) => Code::TryAgainLater,
            daemon::Error::Refused(_) => Code::InvalidConfig,
            daemon::Error::Other(_) => Code::Other,
        };
        match error.to_string() {
            why if why.starts_with(api::v1::policy::NOT_ADMITTED) => Error::new(code, why),
            why => Error::new(code, format!("{action}: {why}")),
        }
    }
}
