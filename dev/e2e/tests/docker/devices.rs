//! A laptop and a phone are WireGuard clients of one host.
//!
//! ```text
//!   laptop ─┬─ 192.168.78.0/24 ── host1: near ══ Weft ══ host2: web, db (shop); secret (other)
//!   phone ──┘
//! ```

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::rc::Rc;

use lab::health_conditions::wait_trouble;
use lab::host::Host;
use lab::namespace::next_id;
use lab::polling::{wait_for, wait_until};

use super::access::{PORT, Server, Stage, ask, connect, inside, netns_of};
use super::compose_site::Site;
use crate::addresses::ipv6::PREFIX;

const GUIDE: &str = include_str!("../../../../docs/clients.md");
const CREATE: &str = "docker network create -d weft --ipam-driver weft";
const ENDPOINT: &str = "--endpoint 192.168.78.1:51999";

/// A device whose tunnel is up.
struct Device {
    host: Rc<Host>,
    dns: String,
}

#[test]
#[ignore = "needs root, Docker and wireguard-go"]
fn a_wireguard_client_reaches_the_containers_of_its_networks_and_nothing_else() {
    let Some(site) = Site::with_flags(2, 248, &["--policy", "--flows", PREFIX]) else {
        return;
    };
    let [client, phone] = ["laptop", "phone"].map(|name| site.lab.host(name));
    site.lab
        .network("192.168.78", &[&site.hosts[0], &client, &phone]);
    site.follow(GUIDE, |_| String::new());
    let stage = Stage { site, client };

    stage.on(1, &format!("{CREATE} shop; {CREATE} other")).ok();
    stage.on(0, &format!("{CREATE} shop")).ok();
    let web = stage.serve(1, "blue", "shop");
    let near = stage.serve(0, "near", "shop");
    let secret = stage.serve(1, "secret", "other");
    let db = stage.serve(
        1,
        "db",
        "name=shop,driver-opt=weft.ingress=client/anna:7000",
    );

    let file = stage
        .on(
            0,
            &format!("weft client add anna --network shop {ENDPOINT}"),
        )
        .ok();
    let anna = Device::start(&stage.client, &file, "wireguard-go");
    let file = wait_for("the other host's network", || {
        let add = format!("weft client add ben --network other --network shop --qr {ENDPOINT}");
        let answer = stage.on(0, &add);
        (answer.code == 0)
            .then(|| scan(&phone, &answer.out))
            .ok_or(answer.err)
    });
    let ben = Device::start(&phone, &file, "weft wg");

    let own = anna.wait_for(&web);
    assert_eq!(
        [anna.wait_for(&near), anna.wait_for(&db)],
        [own.as_str(); 2]
    );
    assert_ne!(ben.wait_for(&web), own);
    ben.wait_for(&secret);
    assert!(!ben.reaches(&db.address) && !anna.reaches(&secret.address));

    check_names(&anna, &web, &secret);
    check_others_are_out_of_reach(&stage, &anna, &web, &own);
    check_reports(&stage, &own);
    check_refusals(&stage);
    check_namesake(&stage, &web, &db);

    let unplug = "ip -o link show master weave | grep client:anna | cut -d' ' -f2 | cut -d@ -f1 | xargs ip link delete";
    let stream = anna.connect(&db);
    for command in [unplug, "weft reload", "weft restart"] {
        stage.on(0, command).ok();
        assert_eq!(anna.wait_for(&db), own, "{command}");
        assert_eq!(ask(&stream), format!("db {own}"), "{command}");
    }
    wait_for("one endpoint for each client", || {
        let listed = stage.on(0, "weft ps").ok();
        (listed.matches("client:").count() == 2).ok_or(listed)
    });
    check_removal(&stage, &anna, &ben, &web);
}

impl Device {
    /// Brings the tunnel up with `wg-quick` and this program, and leaves the machine's resolver alone.
    fn start(host: &Rc<Host>, file: &str, program: &str) -> Self {
        let (dns, others): (Vec<_>, Vec<_>) =
            file.lines().partition(|line| line.starts_with("DNS"));
        let path = host.path(&format!("wg{}.conf", next_id()));
        std::fs::write(&path, others.join("\n") + "\n").expect("the directory is writable");

        // Without these functions, `wg-quick` would prefer the kernel's WireGuard.
        let script = format!(
            r#"ip() {{ [[ $* != *'type wireguard'* ]] && command ip "$@" || {{ [[ $* == *'type wireguard'* ]] && setsid {program} "$3"; }}; }}
            export -f ip; wg-quick up {} </dev/null >{} 2>&1"#,
            path.display(),
            host.path("wg.log").display()
        );
        let file = host.path("up.bash");
        std::fs::write(&file, script).expect("the directory is writable");
        host.shell(&format!(
            "bash {} || ! cat {}",
            file.display(),
            host.path("wg.log").display()
        ))
        .ok();
        let dns = dns[0].split([' ', ',']).nth(2).expect("it has an address");
        Self {
            host: Rc::clone(host),
            dns: dns.to_owned(),
        }
    }

    /// Waits for a server's greeting, and returns the address that it sees.
    fn wait_for(&self, server: &Server) -> String {
        wait_for(&server.address, || {
            let stream = connect(&netns_of(&self.host), &format!("{}:{PORT}", server.address));
            let greeting = stream.map_or_default(|stream| ask(&stream));
            Some(greeting.split_once(' ').ok_or("no greeting")?.1.to_owned())
                .ok_or_else(String::new)
        })
    }

    fn connect(&self, server: &Server) -> TcpStream {
        let server = format!("{}:{PORT}", server.address);
        wait_for(&server, || {
            connect(&netns_of(&self.host), &server).ok_or_else(String::new)
        })
    }

    fn reaches(&self, address: &str) -> bool {
        connect(&netns_of(&self.host), &format!("{address}:{PORT}")).is_some()
    }

    fn look_up(&self, query: &str) -> String {
        let dig = format!("dig +short @{} {query}", self.dns);
        self.host.shell(&dig).ok().trim().to_owned()
    }
}

/// Reads a QR code as a terminal shows it.
fn scan(host: &Host, drawing: &str) -> String {
    const SCALE: usize = 4;
    let lines = drawing
        .lines()
        .map(|line| line.replace("\x1b[30;107m", "").replace("\x1b[0m", ""));
    let mut rows = Vec::new();
    for line in lines {
        for dark in ["█▀", "█▄"] {
            let pixels = line
                .chars()
                .flat_map(|cell| [if dark.contains(cell) { 0_u8 } else { 255 }; SCALE]);
            rows.extend(std::iter::repeat_n(Vec::from_iter(pixels), SCALE));
        }
    }
    let path = host.path("code.pgm");
    let header = format!("P5 {} {} 255\n", rows[0].len(), rows.len());
    std::fs::write(&path, [header.into_bytes(), rows.concat()].concat()).expect("it is written");
    host.shell(&format!("zbarimg --raw --nodbus -q {}", path.display()))
        .ok()
}

fn check_names(anna: &Device, web: &Server, secret: &Server) {
    for query in ["blue", "blue.shop", "+tcp blue.shop.weave.local"] {
        assert_eq!(anna.look_up(query), web.address, "{query}");
    }
    let reverse = format!("-x {}", secret.address);
    for query in [
        "secret.other.weave.local",
        "anna.shop.weave.local",
        "AAAA blue.shop",
        "AAAA blue.shop.weave.local",
        &reverse,
    ] {
        assert_eq!(anna.look_up(query), "", "{query}");
    }
}

/// Each host has an address in the network, and a server there.
fn check_others_are_out_of_reach(stage: &Stage, anna: &Device, web: &Server, own: &str) {
    let subnet = own.rsplit_once('.').expect("an address").0;
    let subnet = subnet.rsplit_once('.').expect("an address").0;
    for (index, host) in stage.site.hosts.iter().enumerate() {
        let _server = inside(&netns_of(host), || TcpListener::bind(("0.0.0.0", PORT)));
        let listed = stage.on(index, "ip -4 -brief address show weave").ok();
        let addresses = listed
            .split([' ', '/'])
            .filter(|word| word.starts_with(subnet));
        let addresses = Vec::from_iter(addresses);
        assert!(
            addresses
                .iter()
                .any(|one| connect(&web.netns, &format!("{one}:{PORT}")).is_some()),
            "{listed}"
        );
        assert!(!addresses.iter().any(|one| anna.reaches(one)));
        let explained = stage.on(0, &format!("weft explain anna {}", addresses[0]));
        assert_ne!(explained.code, 0, "{explained:?}");
    }

    let _server = inside(&netns_of(&anna.host), || {
        TcpListener::bind(("0.0.0.0", PORT))
    });
    assert!(connect(&web.netns, &format!("{own}:{PORT}")).is_none());
}

fn check_reports(stage: &Stage, own: &str) {
    stage
        .on(
            0,
            "weft publish 443 db.shop:7000; weft publish 444 blue.shop:7001; weft expose shop",
        )
        .ok();
    for (command, words) in [
        ("client list", own),
        ("status --wide", "LAST HANDSHAKE"),
        ("status --wide", "Exposed networks: shop"),
        ("flows", "client/anna.shop"),
        ("explain anna db.shop --port 7000", "its last handshake was"),
        ("explain anna db.shop --port 7000 && echo passed", "passed"),
        ("explain ben blue.shop --port 7000 && echo passed", "passed"),
        ("explain anna secret.other", "out of its reach"),
        (
            "doctor",
            "the port 444/tcp leads to blue.shop:7001, but nothing listens",
        ),
        (
            "explain 2001:db8::9 443",
            "its rules do not admit 2001:db8::9",
        ),
        ("explain ben db.shop --port 7000", "STOP     policy"),
        (
            "explain host1 blue.shop --port 7000 && echo passed",
            "passed",
        ),
        ("explain internet 443", "its rules do not admit internet"),
    ] {
        wait_for(command, || {
            let answer = stage.on(0, &format!("weft {command}"));
            answer.out.contains(words).ok_or(format!("{answer:?}"))
        });
    }
    stage
        .on(0, "weft unpublish 443; weft unpublish 444; weft hide shop")
        .ok();

    // Ben is the first host's only member of `other`, and his rules do not grow with the addresses of other clients.
    assert!(!stage.on(1, "weft status").ok().contains("network-conflict"));
    let rules = stage.on(0, "nft list table bridge weft_policy").ok();
    let is_shared = |rule: &&str| rule.contains("saddr") && rule.contains(&format!("{own},"));
    assert_eq!(rules.lines().find(is_shared), None);
}

/// A container that has a client's name does not get its rules.
fn check_namesake(stage: &Stage, web: &Server, db: &Server) {
    let namesake = stage.serve(1, "anna", "name=shop");
    let reaches =
        |server: &Server| connect(&namesake.netns, &format!("{}:{PORT}", server.address)).is_some();
    wait_until("it to be connected", || reaches(web));
    wait_for("its name", || {
        let explained = stage.on(1, "weft explain anna.shop db.shop --port 7000");
        explained
            .out
            .contains("STOP     policy")
            .ok_or(format!("{explained:?}"))
    });
    assert!(!reaches(db));
    stage.on(1, "docker rm -f anna").ok();
}

fn check_refusals(stage: &Stage) {
    for (command, words) in [
        ("add carl --network sho", "did you mean shop?"),
        (
            "add carl --network shop --public-key abc",
            "invalid public key",
        ),
        ("add carl", "needs --network"),
        ("remove anna --qr", "only add takes flags"),
    ] {
        let answer = stage.on(0, &format!("weft client {command}"));
        assert!(
            answer.code != 0 && answer.err.contains(words),
            "{command}: {answer:?}"
        );
    }
}

fn check_removal(stage: &Stage, anna: &Device, ben: &Device, web: &Server) {
    let [mut ended, kept] = [anna, ben].map(|device| device.connect(web));
    stage.on(0, "weft client remove anna").ok();
    ended
        .set_read_timeout(Some(std::time::Duration::from_secs(1)))
        .expect("it is open");
    writeln!(ended).expect("it is buffered");
    assert!(ended.peek(&mut [0]).is_err() && !anna.reaches(&web.address));
    assert!(ask(&kept).starts_with("blue "));

    stage
        .on(1, "docker rm -f secret; docker network rm other")
        .ok();
    let said = wait_trouble(&stage.site.hosts[0], "access-cut-off");
    assert!(said.contains("no host has a network other"), "{said}");
    ben.wait_for(web);

    stage.on(0, "weft client remove ben").ok();
    wait_until("a host without a trace of its clients", || {
        let left = stage.on(0, "ss -Huln sport = 51999; weft ps; ps -To comm -p $(ss -Htlnp sport = 6783 | grep -o 'pid=[0-9]*' | head -1 | cut -c5-)").ok();
        !["51999", "client:", "wg-in"]
            .iter()
            .any(|trace| left.contains(trace))
    });
}
