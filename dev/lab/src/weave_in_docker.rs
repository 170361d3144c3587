//! Weave Net as users run it, in Docker containers. Without its binaries, a stand-in uses a database that Weave Net wrote.

use std::path::Path;

use crate::PASSWORD;
use crate::docker::IMAGE;

/// The range of the stand-in's ring, and the address that its host has.
pub const RANGE: &str = "10.40.0.0/16";
/// See [`RANGE`].
pub const EXPOSED: &str = "10.40.0.1/16";
/// The database that Weave Net wrote as the first of two peers.
pub const DATABASE: &[u8] = include_bytes!("../../../crates/wire/testdata/weavedata.db");

/// What runs in the container `weave`.
#[derive(Debug, Clone, Copy)]
pub enum Router<'a> {
    /// Weave Net's router and its wait program.
    Real(&'a Path, &'a Path),
    /// A process that only has the router's name, with a bridge and this database.
    StandIn(&'a Path),
}

/// Returns a script that launches Weave Net on a host with Docker, with the lab's passphrase and these flags.
/// The script keeps its files in `directory`.
pub fn launch(router: Router<'_>, directory: &Path, flags: &str) -> String {
    let variables = match router {
        Router::Real(program, wait) => format!("ROUTER={program:?} WAIT={wait:?}"),
        Router::StandIn(database) => format!("DATABASE={database:?} EXPOSED={EXPOSED}"),
    };
    let script = include_str!("contained.sh");
    format!(
        "{variables} HERE={directory:?} IMAGE={IMAGE}\nexport WEAVE_PASSWORD={PASSWORD}\nset -- {flags}\n{script}"
    )
}

/// Returns a script that starts a container as Weave Net's proxy does, attaches it with this address, and prints its id.
pub fn start_beside_stand_in(name: &str, address: &str) -> String {
    format!(
        r#"w=$(docker inspect -f '{{{{range .Mounts}}}}{{{{if eq .Destination "/w"}}}}{{{{.Source}}}}{{{{end}}}}{{{{end}}}}' weave)
        docker run -d --name {name} -h {name}.weave.local --stop-timeout 0 -v "$w:/w:ro" --entrypoint /w/w {IMAGE} sleep 100000
        pid=$(docker inspect -f '{{{{.State.Pid}}}}' {name})
        ip link add vethwepl$pid up master weave mtu 1376 type veth peer name ethwe mtu 1376 netns $pid
        nsenter -t $pid -n sh -c 'ip address add {address} dev ethwe && ip link set ethwe up'
        "#
    )
}
