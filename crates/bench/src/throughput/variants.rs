//! How each contestant is brought up on its hosts.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use lab::weaver::{self, Launch, Setting, VARIABLE as ORIGINAL};

use super::network::{
    Lane, Network, Shape, Underlay, VXLAN_BYTES, container_address, tunnel_address,
};
use super::plan::Contestant;
use crate::race::meter::Meter;
use crate::stage::{Outcome, Stage, run, wait_for};

/// Environment variable with the ciphers a Weft offers for the sleeve.
const SLEEVE_CIPHER: &str = "WEFT_SLEEVE_CIPHER";

const PASSWORD: &str = "race-password-with-enough-letters";
const LIMIT: Duration = Duration::from_secs(60);

/// By how much the usual MTU of a container, 1376, is smaller than that of the usual cable, bytes.
const USUAL_ROOM_BYTES: u32 = 124;
/// By how much the MTU of an interface of WireGuard is smaller than that of the cable, bytes: over IPv6.
const WIREGUARD_BYTES: u32 = 80;
/// By how much that of Nebula's is unless it is told otherwise.
const NEBULA_BYTES: u32 = 200;

/// The binaries of Weft that take part.
pub(super) struct Binaries {
    pub(super) weft: PathBuf,
    /// The one it is compared with, if any.
    pub(super) before: Option<PathBuf>,
}

/// Where the contestants meet.
#[derive(Clone, Copy)]
pub(super) struct Ground<'a> {
    pub(super) stage: &'a Stage,
    pub(super) meter: &'a Meter,
    pub(super) shape: Shape,
    pub(super) underlay: Underlay,
}

/// Sets up every contestant that can take part.
pub(super) fn lanes(
    ground: Ground<'_>,
    binaries: &Binaries,
    contestants: &[Contestant],
) -> Outcome<Vec<Lane>> {
    let weaver = weaver::path();
    if weaver.is_none() && contestants.iter().any(|c| c.is_original()) {
        println!("NOT IN THE RACE: the original router; set {ORIGINAL} to its weaver");
    }
    let mut lanes = Vec::new();
    for &contestant in contestants {
        let network = Network {
            stage: ground.stage,
            meter: ground.meter,
            contestant,
            shape: ground.shape,
            underlay: ground.underlay,
        };
        let lane = match contestant {
            Contestant::Raw => Some(raw(&network)?),
            Contestant::Vxlan => Some(vxlan(&network)?),
            Contestant::BeforePlain | Contestant::BeforeEncrypted => {
                let before = binaries.before.as_deref();
                before.map(|before| weft(&network, before)).transpose()?
            }
            Contestant::WeftPlain
            | Contestant::WeftEncrypted
            | Contestant::WeftSecretbox
            | Contestant::WeftByDefault
            | Contestant::WeftByWireguard
            | Contestant::WeftByWireguardBridged
            | Contestant::WeftBySleeve
            | Contestant::WeftFastdp => Some(weft(&network, &binaries.weft)?),
            Contestant::OriginalPlain | Contestant::OriginalEncrypted => {
                let weaver = weaver.as_deref();
                weaver
                    .map(|weaver| original(&network, weaver))
                    .transpose()?
            }
            Contestant::WeftWireguard | Contestant::WeftWireguardNarrow => {
                let program = [binaries.weft.as_os_str(), "wg".as_ref()];
                Some(wireguard(&network, &program)?)
            }
            Contestant::WireguardGo => foreign(&network, "WEFT_PEER_WIREGUARD_GO")?,
            Contestant::Gotatun if ground.underlay == Underlay::Jumbo => {
                println!("NOT IN THE RACE: GotaTun 0.10 carries no packets of that size");
                None
            }
            Contestant::Gotatun => foreign(&network, "WEFT_PEER_GOTATUN")?,
            Contestant::Boringtun => foreign(&network, "WEFT_PEER_BORINGTUN")?,
            Contestant::Nebula => nebula(&network)?,
        };
        lanes.extend(lane);
    }
    Ok(lanes)
}

fn raw(network: &Network<'_>) -> Outcome<Lane> {
    network.lay()?;
    network.forward()?;
    open(network, network.host_lane())
}

fn vxlan(network: &Network<'_>) -> Outcome<Lane> {
    network.lay()?;
    network.lay_vxlan()?;
    open(network, network.container_lane())
}

fn weft(network: &Network<'_>, weft: &Path) -> Outcome<Lane> {
    network.lay()?;
    for host in network
        .hosts()
        .filter(|host| network.shape.has_original_at(*host))
    {
        let weaver =
            weaver::path().ok_or_else(|| format!("set {ORIGINAL} to the original's weaver"))?;
        start_original(network, &weaver, host)?;
    }
    for host in network.own_hosts() {
        let mut launch = network.stage.weft(&network.host(host), weft, &["launch"]);
        // All hosts are one machine and would derive the same name from it.
        launch.args(["--name", &peer_name(host)]);
        launch.args(network.shape.dials(host));
        if network.contestant == Contestant::WeftFastdp {
            let mtu = network.underlay.mtu() - VXLAN_BYTES;
            launch.arg(format!("--mtu={mtu}"));
        } else if network.contestant.is_launched_as_usual() {
            let mtu = network.underlay.mtu() - USUAL_ROOM_BYTES;
            launch.arg(format!("--mtu={mtu}"));
            launch.env("WEFT_WIREGUARD", "userspace");
        } else {
            // As the original is run: containers learn what the path carries, whatever it is.
            launch.env("WEAVE_NO_FASTDP", "1");
        }
        if network.contestant.is_encrypted() {
            launch.env("WEAVE_PASSWORD", PASSWORD);
        }
        launch.args(
            network
                .contestant
                .encrypted_path()
                .map(|path| format!("--encrypted-path={path}")),
        );
        if let Some(cipher) = network.contestant.sleeve_cipher() {
            launch.env(SLEEVE_CIPHER, cipher);
        }
        if network.contestant == Contestant::WeftByWireguardBridged {
            network.shell(host, "nft add table bridge theirs")?;
        }
        run(&mut network.pinned(host, &launch))?;
    }
    for host in network.own_hosts() {
        let container = network.stage.full(&network.container(host));
        let address = format!("{}/24", container_address(host));
        let arguments = ["attach", address.as_str(), "--netns", &container];
        run(&mut network.stage.weft(&network.host(host), weft, &arguments))?;
    }
    await_paths(network, weft)?;
    open(network, network.container_lane())
}

/// Returns when each Weft has all its connections, by their first choice, and knows their MTU.
fn await_paths(network: &Network<'_>, weft: &Path) -> Outcome<()> {
    let first = if network.underlay.mtu() > 1500 {
        "mtu=8"
    } else {
        "mtu=1"
    };
    for host in network.own_hosts() {
        wait_for("the path MTU to be known", LIMIT, || {
            let host_name = network.host(host);
            let arguments = ["status", "connections"];
            let status = run(&mut network.stage.weft(&host_name, weft, &arguments))?;
            let known = |line: &&str| {
                line.contains(" established ")
                    && line.contains(first)
                    && !line.contains("-not-established")
            };
            let enough = network.shape.neighbours(host);
            if status.lines().filter(known).count() >= enough {
                Ok(())
            } else {
                Err(status)
            }
        })?;
    }
    Ok(())
}

fn original(network: &Network<'_>, weaver: &Path) -> Outcome<Lane> {
    network.lay()?;
    for host in network.hosts() {
        start_original(network, weaver, host)?;
    }
    open(network, network.container_lane())
}

/// Somebody else's program for WireGuard, if the variable names it.
fn foreign(network: &Network<'_>, variable: &str) -> Outcome<Option<Lane>> {
    let program = named(network, variable);
    program
        .map(|program| wireguard(network, &[&program]))
        .transpose()
}

/// The program that the variable names.
fn named(network: &Network<'_>, variable: &str) -> Option<OsString> {
    let program = std::env::var_os(variable);
    if program.is_none() {
        let name = network.contestant.name();
        println!("NOT IN THE RACE: {name}; set {variable} to its program");
    }
    program
}

/// Hosts that know where the other is, with keys that one authority signed. `nebula-cert` stands beside `nebula`.
fn nebula(network: &Network<'_>) -> Outcome<Option<Lane>> {
    let Some(program) = named(network, "WEFT_PEER_NEBULA") else {
        return Ok(None);
    };
    network.lay()?;
    let directory = network.stage.directory().join("nebula");
    let error = |error: std::io::Error| format!("{}: {error}", directory.display());
    std::fs::create_dir_all(&directory).map_err(error)?;
    let certify = |words: &[&str]| {
        let certify = Path::new(&program).with_file_name("nebula-cert");
        run(Command::new(certify).current_dir(&directory).args(words))
    };
    certify(&["ca", "-name", "race"])?;
    let places: String = network
        .hosts()
        .map(|host| {
            let (inside, outside) = (tunnel_address(host), network.shape.address(host));
            format!("  \"{inside}\": [\"{outside}:4242\"]\n")
        })
        .collect();
    for host in network.hosts() {
        let name = format!("host{host}");
        let address = format!("{}/24", tunnel_address(host));
        certify(&["sign", "-name", &name, "-networks", &address])?;
        let settings = directory.join(format!("{name}.yml"));
        let path = directory.display();
        let mtu = network.underlay.mtu() - NEBULA_BYTES;
        let text = format!(
            "pki:\n  ca: {path}/ca.crt\n  cert: {path}/{name}.crt\n  key: {path}/{name}.key\n\
             static_host_map:\n{places}lighthouse:\n  am_lighthouse: false\n\
             listen:\n  host: 0.0.0.0\n  port: 4242\ntun:\n  dev: nebula1\n  mtu: {mtu}\n\
             firewall:\n  outbound: [{{port: any, proto: any, host: any}}]\n  \
             inbound: [{{port: any, proto: any, host: any}}]\n"
        );
        std::fs::write(&settings, text).map_err(error)?;
        let log = std::fs::File::create(directory.join(format!("{name}.log"))).map_err(error)?;
        let mut serve = network.stage.command(&network.host(host), &program);
        let serve = serve.arg("-config").arg(&settings);
        let mut serve = network.pinned(host, serve);
        let copy = log.try_clone().map_err(error)?;
        // Ended with its namespace, when the stage is taken down.
        serve.stdin(Stdio::null()).stdout(copy).stderr(log);
        serve.spawn().map(drop).map_err(error)?;
    }
    open(network, network.tunnel_lane()).map(Some)
}

/// Hosts with a WireGuard interface each, which a program serves that takes the interface's name.
fn wireguard(network: &Network<'_>, program: &[&OsStr]) -> Outcome<Lane> {
    network.lay()?;
    let keys = [(); 2].map(|()| run(Command::new("wg").arg("genkey")));
    let [one, two] = keys;
    let keys = [one?, two?];
    for host in network.hosts() {
        // The sockets of all interfaces of a machine are in one directory.
        let name = format!("race{}{host}", network.contestant.tag());
        let mut serve = network.stage.command(&network.host(host), "env");
        serve.args(program).arg(&name);
        // Some want to become the user who called `sudo`, and fail without one.
        serve.env("WG_SUDO", "true");
        let mut serve = network.pinned(host, &serve);
        // It goes on in the background, and may keep what it was given to write to.
        serve.stdout(Stdio::null()).stderr(Stdio::null());
        let served = serve.status().map_err(|error| format!("{name}: {error}"))?;
        if !served.success() {
            return Err(format!(
                "{} does not serve {name}",
                network.contestant.name()
            ));
        }
        let is_narrow = network.contestant == Contestant::WeftWireguardNarrow;
        let overhead_bytes = if is_narrow {
            USUAL_ROOM_BYTES
        } else {
            WIREGUARD_BYTES
        };
        let other = 3 - host;
        let configure = format!(
            "peer=$(echo \"$THEIRS\" | wg pubkey) && echo \"$OURS\" | wg set {name} private-key /dev/stdin \
             listen-port 51820 peer $peer allowed-ips 10.9.0.0/24 endpoint {}:51820 && \
             ip address add {}/24 dev {name} && ip link set {name} mtu {} up",
            network.shape.address(other),
            tunnel_address(host),
            network.underlay.mtu() - overhead_bytes
        );
        let mut shell = network.stage.command(&network.host(host), "sh");
        let shell = shell.args(["-c", &configure]);
        run(shell
            .env("OURS", keys[host - 1].trim())
            .env("THEIRS", keys[other - 1].trim()))?;
    }
    open(network, network.tunnel_lane())
}

fn peer_name(host: usize) -> String {
    format!("00:00:00:00:00:{host:02x}")
}

/// The lane, once every sender has an answer from the receiver.
fn open(network: &Network<'_>, lane: Lane) -> Outcome<Lane> {
    for from in &lane.from {
        wait_for(&format!("an answer through {}", lane.name), LIMIT, || {
            let mut ping = network.stage.command(&from.space, "ping");
            run(ping.args(["-n", "-c", "1", "-W", "1", &lane.to.address]))
        })?;
    }
    Ok(lane)
}

/// Starts it, and plugs the container in.
fn start_original(network: &Network<'_>, weaver: &Path, number: usize) -> Outcome<()> {
    let host = network.host(number);
    let dials = network.shape.dials(number);
    let dials: Vec<&str> = dials.iter().map(AsRef::as_ref).collect();
    let launch = Launch {
        program: weaver,
        netns: &network.stage.full(&host),
        directory: &network.stage.directory().join(&host),
        name: &peer_name(number),
        nickname: &host,
        password: network.contestant.is_encrypted().then_some(PASSWORD),
        setting: Setting::Alone,
        arguments: &dials,
    };
    launch.spawn_by(|command| network.pinned(number, &command))?;
    let [netns, container] =
        [network.host(number), network.container(number)].map(|space| network.stage.full(&space));
    weaver::plug(
        &netns,
        &container,
        &format!("{}/24", container_address(number)),
    )
}
