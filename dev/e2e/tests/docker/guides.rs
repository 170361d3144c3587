//! Runs the commands of the README and the guides as they are written, on two hosts with a Docker Engine each.

use std::rc::Rc;

use lab::docker::{Engine, IMAGE};
use lab::guide::{Clipboard, blocks, section, steps};
use lab::host::Host;
use lab::namespace::next_id;
use lab::{Lab, PASSWORD};

use super::compose_site::shell_in;
use super::reader;
use crate::policy::containers::site::{Outside, PUBLIC};

/// The address of Docker's bridge in the guides.
const DNS_SERVER: &str = "172.17.0.1";

/// Two hosts, and the shell that a reader has open on each.
struct Site {
    /// The `cd` and `eval` commands so far, whose effect the next command must see.
    shells: [String; 2],
    /// The name of each host's Docker driver. All engines of a machine look for plugins in one directory.
    drivers: [String; 2],
    engines: [Engine; 2],
    hosts: [Rc<Host>; 2],
    outside: Option<Outside>,
    lab: Lab,
}

impl Site {
    fn new(number: u8) -> Option<Self> {
        Self::with_outside(number, false)
    }

    /// With `has_outside`, the hosts get a default gateway that serves the names under `example.com`.
    fn with_outside(number: u8, has_outside: bool) -> Option<Self> {
        let lab = Lab::plain()?;
        lab::require::program("script");
        let hosts = ["host1", "host2"].map(|name| lab.host(name));
        let both = hosts.each_ref().map(AsRef::as_ref);
        let outside = has_outside.then(|| Outside::new(&lab, &both));
        if !has_outside {
            lab.network("192.168.77", &both);
        }
        let engines = [0, 1].map(|n| Engine::start(&hosts[usize::from(n)], number + n));
        for engine in &engines {
            engine.docker(&["tag", IMAGE, "busybox"]);
        }
        Some(Self {
            shells: Default::default(),
            drivers: [0, 1].map(|_| format!("weft{}", next_id())),
            engines,
            hosts,
            outside,
            lab,
        })
    }

    fn launched(number: u8) -> Option<Self> {
        Self::new(number).map(Self::launch)
    }

    fn launch(self) -> Self {
        let site = self;
        let resolver = site
            .outside
            .as_ref()
            .map(|outside| outside.resolv_conf.as_str());
        for (host, driver) in site.hosts.iter().zip(&site.drivers) {
            let socket = format!("/run/docker/plugins/{driver}.sock");
            host.set_password(Some(PASSWORD));
            let first = site.hosts[0].address(0);
            host.launch(
                &[
                    &["--plugin-mesh-socket", &socket, &first],
                    resolver.as_slice(),
                ]
                .concat(),
            );
        }
        site.hosts[1].wait_established(1);
        site.hosts.iter().for_each(|host| {
            lab::polling::wait_until("the network weave", || {
                host.shell("docker network inspect weave").code == 0
            });
        });
        site
    }

    /// Writes a file as `shop/compose.yaml` on both hosts, and enters that directory. It may use Redis.
    fn write_project(&mut self, file: &str) {
        lab::require::programs(&["docker-compose"]);
        reader::import_redis(&self.engines, self.lab.directory());
        for (host, shell) in self.hosts.iter().zip(&mut self.shells) {
            let project = host.path("shop");
            std::fs::create_dir(&project).expect("the directory is writable");
            let mut file = file.to_owned();
            if file.contains(DNS_SERVER) {
                file = file.replace(DNS_SERVER, &host.weft(&["docker-bridge-ip"]).ok());
            }
            std::fs::write(project.join("compose.yaml"), file).expect("the directory is writable");
            *shell = shell_in(host, "shop");
        }
    }

    /// Replaces the addresses, paths and names of the guides with those of this site.
    fn translate(&self, host: usize, text: &str) -> String {
        let settings = |host: usize| self.hosts[host].path("state").display().to_string();
        let named = format!("weft-{}", self.drivers[host]);
        // The hosts share a file system.
        reader::translate(&self.hosts[host], text)
            .replace("/etc/weft", &settings(host))
            .replace("192.0.2.1", &self.hosts[0].address(0))
            .replace("192.0.2.2", &self.hosts[1].address(0))
            .replace("203.0.113.7", PUBLIC)
            .replace("weavemesh", &self.drivers[host])
            .replace(
                "-d weft --ipam-driver weft",
                &format!("-d {named} --ipam-driver {named}"),
            )
    }

    /// The hosts share a machine ID, a host name and the directory of Docker's plugins.
    fn with_names(&self, host: usize, command: &str) -> String {
        let name = self.hosts[host].peer_name();
        let flags = format!(
            "--name {name} --nickname host{} --plugin-mesh-socket /run/docker/plugins/{}.sock",
            host + 1,
            self.drivers[host]
        );
        command
            .replace("weft init", &format!("weft init {flags}"))
            .replace("weft join", &format!("weft join {flags}"))
    }

    fn follow(&mut self, page: &str) {
        let clipboard = Clipboard::default();
        for step in steps(&reader::for_lab(page)) {
            let (host, command) = (step.host, step.command);
            let line = clipboard.paste(&self.translate(host, command));
            let mut line = self
                .with_names(host, &line)
                .replace("docker compose", "docker-compose");
            if command.contains("--follow") {
                // The reader ends it with Ctrl-C.
                line = format!("timeout --foreground 3 {line} || test $? = 124");
            }

            let expected = self.translate(host, &step.expected);
            let answer = reader::run(&self.hosts[host], &self.shells[host], &line, &expected);
            clipboard.copy(&answer);

            if command.starts_with("eval ") || command.starts_with("cd ") {
                self.shells[host] = format!("{}\n{line}", self.shells[host]);
            }
        }
    }
}

#[test]
#[ignore = "needs root and Docker"]
fn the_readme_works_on_two_fresh_hosts() {
    let Some(mut site) = Site::new(200) else {
        return;
    };
    let readme = include_str!("../../../../README.md");
    let compose = section(readme, "A Compose application on both");
    site.follow(&readme.replace(compose, ""));

    // `compose_guide` runs these.
    assert!(include_str!("../../../../docs/compose.md").contains(blocks(compose, "console")[0]));
}

#[test]
#[ignore = "needs root, Docker, Compose and Redis"]
fn getting_started_works_on_two_fresh_hosts() {
    let Some(mut site) = Site::new(202) else {
        return;
    };
    let page = include_str!("../../../../docs/getting-started.md");
    site.write_project(blocks(page, "yaml")[0]);
    site.follow(page);

    for (host, engine) in site.hosts.iter().zip(&site.engines) {
        engine.docker(&["network", "rm", "docker_gwbridge"]);
        assert_eq!(engine.docker(&["ps", "-aq"]), "");
        assert_ne!(host.shell("ip link show weave").code, 0);
        assert!(!host.path("shop/.weft").exists());
    }
}

#[test]
#[ignore = "needs root and Docker"]
fn the_guides_to_docker_dns_addresses_and_security_work() {
    let Some(mut site) = Site::launched(204) else {
        return;
    };
    site.follow(include_str!("../../../../docs/docker.md"));
    site.follow(include_str!("../../../../docs/docker-proxy.md"));
    site.follow(include_str!("../../../../docs/dns.md"));
    site.follow(include_str!("../../../../docs/addresses.md"));
    site.follow(include_str!("../../../../docs/security.md"));
    assert!(
        site.hosts[0]
            .weft(&["status"])
            .ok()
            .contains("Encryption: enabled")
    );
}

/// `kubernetes/ipv6.rs` runs the sections about Kubernetes.
#[test]
#[ignore = "needs root and Docker"]
fn the_guide_to_ipv6_works() {
    let Some(mut site) = Site::launched(208) else {
        return;
    };
    site.follow(include_str!("../../../../docs/ipv6.md"));
}

#[test]
#[ignore = "needs root, Docker, Compose and Redis"]
fn the_guides_to_policy_and_flows_work() {
    let Some(mut site) = Site::with_outside(216, true).map(Site::launch) else {
        return;
    };
    let outside = &site.outside.as_ref().expect("it was asked for").host;
    std::fs::write(outside.directory().join("index.html"), "hello")
        .expect("the directory is writable");
    let mut server = outside.namespace.entered("busybox");
    server
        .args(["httpd", "-f", "-p", &format!("{PUBLIC}:80"), "-h"])
        .arg(outside.directory());
    let _server = lab::program::Running::start(&mut server).expect("it starts");
    let page = include_str!("../../../../docs/container-policy.md");
    site.write_project(blocks(page, "yaml")[0]);
    site.follow(page);
    site.follow(include_str!("../../../../docs/flows.md"));
}
