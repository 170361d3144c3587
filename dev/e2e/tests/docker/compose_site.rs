//! Hosts with a Docker Engine each, for the tests of Compose projects.

use std::path::Path;
use std::rc::Rc;

use lab::docker::{Engine, IMAGE};
use lab::guide::steps;
use lab::host::{Answer, Host, built_weft};
use lab::namespace::next_id;
use lab::polling::wait_until;
use lab::{Lab, PASSWORD};

use super::reader;

pub(super) struct Site {
    pub(super) engines: Vec<Engine>,
    pub(super) hosts: Vec<Rc<Host>>,
    /// The name of each host's Docker driver. All engines of a machine look for plugins in one directory.
    drivers: Vec<String>,
    /// Further flags of each daemon.
    flags: &'static [&'static str],
    pub(super) lab: Lab,
}

/// Returns the lines that put a reader's shell into a project's directory.
pub(super) fn shell_in(host: &Host, project: &str) -> String {
    let directory = host.path(project);
    format!("cd {}; export COMPOSE_PROGRESS=plain", directory.display())
}

/// An Engine that looks for a volume asks every plugin, and waits 15 seconds for one whose daemon was killed.
pub(super) fn remove_sockets_of_ended_tests() {
    for entry in std::fs::read_dir("/run/docker/plugins")
        .into_iter()
        .flatten()
        .flatten()
    {
        let name = entry.file_name().to_string_lossy().into_owned();
        let process = name
            .split_once("wlab")
            .and_then(|(_, rest)| rest.split_once('-'));
        if process.is_some_and(|(pid, _)| !Path::new("/proc").join(pid).exists()) {
            // Another test may have removed it just now.
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

impl Site {
    /// `number` keeps the engines' bridges apart. With `sets_dns`, Weft's DNS server is each engine's default.
    pub(super) fn new(count: u8, number: u8, sets_dns: bool) -> Option<Self> {
        Self::with_program(&built_weft(), count, number, sets_dns)
    }

    /// Like [`new`](Self::new), with another binary of Weft.
    pub(super) fn with_program(
        program: &Path,
        count: u8,
        number: u8,
        sets_dns: bool,
    ) -> Option<Self> {
        Self::start(program, count, number, sets_dns, &[])
    }

    /// Like [`new`](Self::new), with further flags for the daemons.
    pub(super) fn with_flags(
        count: u8,
        number: u8,
        flags: &'static [&'static str],
    ) -> Option<Self> {
        Self::start(&built_weft(), count, number, false, flags)
    }

    fn start(
        program: &Path,
        count: u8,
        number: u8,
        sets_dns: bool,
        flags: &'static [&'static str],
    ) -> Option<Self> {
        let lab = Lab::plain()?;
        remove_sockets_of_ended_tests();
        let hosts = Vec::from_iter((1..=count).map(|index| lab.host(&format!("host{index}"))));
        lab.network(
            "192.168.77",
            &Vec::from_iter(hosts.iter().map(AsRef::as_ref)),
        );

        let (mut engines, mut drivers) = (Vec::new(), Vec::new());
        for (host, number) in hosts.iter().zip(number..) {
            let (bridge, server) = (
                format!("--bip=172.21.{number}.1/24"),
                format!("--dns=172.21.{number}.1"),
            );
            let flags = [bridge.as_str(), server.as_str()];
            let engine = Engine::start_with(host, &flags[..=usize::from(sets_dns)]);
            engine.docker(&["tag", IMAGE, "busybox"]);
            engines.push(engine);

            host.set_program(program);
            host.set_password(Some(PASSWORD));
            drivers.push(format!("weft{}", next_id()));
        }

        let site = Self {
            engines,
            hosts,
            drivers,
            flags,
            lab,
        };
        (0..site.hosts.len()).for_each(|host| site.launch(host));
        for host in &site.hosts {
            host.wait_established(usize::from(count) - 1);
            wait_until("the network weave", || {
                host.shell("docker network inspect weave").code == 0
            });
        }
        Some(site)
    }

    /// Starts Weft on a host.
    pub(super) fn launch(&self, host: usize) {
        let socket = format!("/run/docker/plugins/{}.sock", self.drivers[host]);
        let own = ["--plugin-mesh-socket", &socket, &self.hosts[0].address(0)];
        self.hosts[host].launch(&[self.flags, &own].concat());
    }

    /// Makes a host fall silent, as if it had lost its power.
    pub(super) fn switch_off(&self, host: usize) {
        let drop_all = "add table inet off; add chain inet off in { type filter hook input priority -500; policy drop; }";
        self.hosts[host].shell(&format!("nft '{drop_all}'")).ok();
        self.hosts[host].kill_everything();

        // The other Engines would wait for its driver whenever they look for a volume.
        lab::dockerd::remove_plugin_sockets(&self.drivers[host]);
    }

    /// Writes a project's file on all hosts.
    pub(super) fn write_project(&self, project: &str, file: &str) {
        lab::require::program("docker-compose");
        for host in &self.hosts {
            std::fs::create_dir_all(host.path(project)).expect("the directory is writable");
            std::fs::write(host.path(project).join("compose.yaml"), file)
                .expect("the directory is writable");
        }
    }

    /// Commits a project's file to a new repository, and gives each host a clone of that.
    pub(super) fn clone_project(&self, project: &str, file: &str) {
        lab::require::program("git");
        self.write_project(project, file);
        let origin = self.lab.directory().join("origin.git");
        let origin = origin.display();
        let clone = format!("git clone -q -c user.name=lab -c user.email=lab@example.com {origin}");

        for (index, host) in self.hosts.iter().enumerate() {
            let directory = host.path(project);
            let script = match index {
                0 => format!(
                    "git init -q --bare {origin}; mv compose.yaml ..; {clone} .; mv ../compose.yaml .; git add .; git commit -qm first; git push -q"
                ),
                _ => format!("rm compose.yaml; {clone} ."),
            };
            host.shell(&format!("cd {}; {script}", directory.display()))
                .ok();
        }
    }

    /// Runs Compose through a host's proxy.
    pub(super) fn compose(&self, host: usize, project: &str, arguments: &str) -> Answer {
        let file = self.hosts[host].path(project).join("compose.yaml");
        let proxy = self.engines[host].proxy_url();
        self.hosts[host].shell(&format!(
            "DOCKER_HOST={proxy} docker-compose -f {} {arguments}",
            file.display()
        ))
    }

    /// Replaces the addresses, paths and names of the guides with those of this site.
    pub(super) fn translate(&self, host: usize, text: &str) -> String {
        let path = |part| self.hosts[host].path(part).display().to_string();
        let named = format!("weft-{}", self.drivers[host]);
        let mut text = reader::translate(&self.hosts[host], text);
        for (number, other) in (1..).zip(&self.hosts) {
            // Only Docker commands are sent by ssh, and all engines have their sockets on this machine.
            let client = format!("docker -H {}", Engine::url_on(other));
            text = text
                .replace(&format!("192.0.2.{number}"), &other.address(0))
                .replace(&format!("ssh host{number} docker"), &client);
        }

        text.replace("/var/run/weave", &path("run"))
            .replace("/run/weft-directory", &path("run-directory"))
            .replace("/etc/weft", &path("state"))
            .replace("weavemesh", &self.drivers[host])
            .replace(
                "-d weft --ipam-driver weft",
                &format!("-d {named} --ipam-driver {named}"),
            )
    }

    /// Runs the commands of a part of a guide, each after the lines of `prelude`.
    pub(super) fn follow(&self, part: &str, prelude: impl Fn(&Host) -> String) {
        lab::require::program("script");
        for step in steps(&reader::for_lab(part)) {
            let host = &self.hosts[step.host];
            let line = self
                .translate(step.host, step.command)
                .replace("docker compose", "docker-compose");
            let expected = self.translate(step.host, &step.expected);
            reader::run(host, &prelude(host), &line, &expected);
        }
    }
}
