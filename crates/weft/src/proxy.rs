//! Verbs that make Docker clients talk to the proxy: env, config (docs/protocol/cli-api.md 2).

use serde_json::json;

use crate::args::EnvArgs;
use crate::client::Client;
use crate::error::{Failure, Outcome};
use crate::variables;

/// Where Docker clients look for the engine.
const HOST: &str = "DOCKER_HOST";
/// Where they looked before; empty for the usual place.
const HOST_BEFORE: &str = "ORIG_DOCKER_HOST";

/// Prints a command for the shell. Nothing where no daemon runs: scripts of old rely on that.
pub(crate) fn env(client: &Client, args: &EnvArgs) -> Outcome {
    let host = variables::read(HOST).unwrap_or_default();
    if args.restore {
        return match std::env::var(HOST_BEFORE) {
            Ok(before) => client.say(
                &json!({ "docker_host": before }),
                &format!("{HOST}={before}\n"),
            ),
            Err(_) => Err(Failure::exit(
                1,
                format!("Nothing to restore: {HOST_BEFORE} is not set in this shell"),
            )),
        };
    }
    let Some(address) = address(client, &host)? else {
        return client.say(&json!({ "docker_host": null }), "");
    };
    let before = if host == address {
        String::new()
    } else {
        format!(" {HOST_BEFORE}={host}")
    };
    let text = format!("export {HOST}={address}{before}\n");
    client.say(&json!({ "docker_host": address }), &text)
}

/// Prints a flag of Docker clients.
pub(crate) fn config(client: &Client) -> Outcome {
    let host = variables::read(HOST).unwrap_or_default();
    match address(client, &host)? {
        Some(address) => client.say(
            &json!({ "docker_host": address }),
            &format!("-H={address}\n"),
        ),
        None if client.json => Err(Failure::exit(1, "the Docker proxy is not running")),
        None => Err(Failure::exit(1, "")),
    }
}

/// Where this client finds the proxy; `None` if there is none.
fn address(client: &Client, host: &str) -> Result<Option<String>, Failure> {
    let addresses = client.get_if_there("/proxyaddrs")?.unwrap_or_default();
    Ok(addresses.lines().next().map(|first| reachable(first, host)))
}

/// All addresses of a host are reached by the one that it is called by.
fn reachable(address: &str, host: &str) -> String {
    let Some(port) = address.strip_prefix("tcp://0.0.0.0:") else {
        return address.to_owned();
    };
    let own = host
        .strip_prefix("tcp://")
        .and_then(|host| host.rsplit_once(':'));
    let own = own.map_or("127.0.0.1", |(own, _)| own);
    format!("tcp://{own}:{port}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_uses_the_address_it_knows_the_host_by() {
        let all = "tcp://0.0.0.0:12375";
        assert_eq!(
            reachable(all, "tcp://10.0.0.1:2375"),
            "tcp://10.0.0.1:12375"
        );
        assert_eq!(reachable(all, ""), "tcp://127.0.0.1:12375");
        assert_eq!(reachable("unix:///a", "tcp://10.0.0.1:2375"), "unix:///a");
    }
}
