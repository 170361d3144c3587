//! The firewall of a host that runs Docker Engine: NAT, connection tracking, and `br_netfilter`.

use std::fs;

use lab::Outcome;
use lab::host::Host;

use super::plan::Variant;

/// The rules that Docker Engine installs for its default bridge, as `iptables-restore` takes them.
const DOCKER_RULES: &str = "\
*nat
:DOCKER - [0:0]
-A PREROUTING -m addrtype --dst-type LOCAL -j DOCKER
-A OUTPUT ! -d 127.0.0.0/8 -m addrtype --dst-type LOCAL -j DOCKER
-A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
-A DOCKER -i docker0 -j RETURN
COMMIT
*filter
:FORWARD DROP [0:0]
:DOCKER - [0:0]
:DOCKER-USER - [0:0]
-A FORWARD -j DOCKER-USER
-A FORWARD -o docker0 -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -o docker0 -j DOCKER
-A FORWARD -i docker0 -j ACCEPT
-A DOCKER-USER -j RETURN
COMMIT
";

/// Installs the rules on a host, and makes bridged packets pass them.
pub(super) fn install(host: &Host, variant: Variant) -> Outcome<()> {
    let file = host.path("docker.rules");
    fs::create_dir_all(host.directory())
        .and_then(|()| fs::write(&file, DOCKER_RULES))
        .map_err(|error| format!("{}: {error}", file.display()))?;
    let namespace = &host.namespace;
    namespace.try_run("iptables-restore", &[&file.to_string_lossy()])?;
    // Weft and Weave Net add such a rule for their bridge themselves.
    if variant == Variant::Vxlan {
        let rule = [
            "-A", "FORWARD", "-i", "weave", "-o", "weave", "-j", "ACCEPT",
        ];
        namespace.try_run("iptables", &rule)?;
    }
    let enable = "echo 1 > /proc/sys/net/bridge/bridge-nf-call-iptables";
    let enabled = namespace.try_run("sh", &["-c", enable]);
    enabled
        .map(drop)
        .map_err(|error| format!("{error}; please run `modprobe br_netfilter`"))
}
