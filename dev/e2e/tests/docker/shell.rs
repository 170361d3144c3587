//! An operator's shell on a host with Docker Engine, the proxy and the network driver.

use std::rc::Rc;

use lab::Lab;
use lab::docker::Engine;
use lab::host::{Answer, Host, built_weft};
use lab::namespace::next_id;
use lab::polling::wait_for;

/// Its scripts can use the image `box`, which sleeps, the directory `$DIR`, the driver name `$DRIVER`, and these commands:
///
/// * `px`: `docker` through the proxy;
/// * `weave`: the binary under that name;
/// * `launch`: `weft launch` with the driver, and without encryption unless `WEAVE_PASSWORD` is set;
/// * `network`: `docker network create` with the driver;
/// * `addresses CONTAINER`: the addresses on its Weft interfaces.
pub(crate) struct Shell {
    pub(crate) engine: Engine,
    pub(crate) host: Rc<Host>,
    /// All engines of a machine look for plugins in one directory, so each host's driver has its own name.
    driver: String,
}

impl Shell {
    pub(crate) fn new(host: Rc<Host>, engine_flags: &[&str]) -> Self {
        let engine = Engine::start_with(&host, engine_flags);
        engine.image("box", &[r#"CMD ["sleep","100000"]"#]);
        std::os::unix::fs::symlink(built_weft(), host.path("weave"))
            .expect("the directory is writable");
        Self {
            engine,
            host,
            driver: format!("weft{}", next_id()),
        }
    }

    pub(crate) fn launched(lab: &Lab) -> Self {
        let shell = Self::new(lab.host("a"), &[]);
        shell.run("launch");
        shell
    }

    pub(crate) fn try_run(&self, script: &str) -> Answer {
        let (directory, driver) = (self.host.directory().display(), &self.driver);
        let (proxy, name) = (self.engine.proxy_url(), self.host.peer_name());
        self.host.shell(&format!(
            r#"DIR={directory} DRIVER={driver}; cd $DIR
            px() {{ docker -H {proxy} "$@"; }}
            weave() {{ $DIR/weave "$@"; }}
            launch() {{ weft launch --name {name} --plugin-mesh-socket /run/docker/plugins/$DRIVER.sock \
                $([ -n "${{WEAVE_PASSWORD-}}" ] || echo --no-encryption) "$@"; }}
            network() {{ timeout 60 docker network create -d $DRIVER --ipam-driver $DRIVER "$@"; }}
            addresses() {{ docker exec $1 ip -4 -o address | awk '$2 ~ /^ethwe/ {{ print $4 }}'; }}
            {script}"#
        ))
    }

    /// Runs a script that must succeed, and returns its output with single spaces.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> String {
        let answer = self.try_run(script);
        assert_eq!(answer.code, 0, "{script}: {answer:?}\n{}", self.host.log());
        single_spaced(&answer.out)
    }

    /// Runs a script that must fail with this text in its error.
    #[track_caller]
    pub(crate) fn fails(&self, script: &str, text: &str) {
        let answer = self.try_run(script);
        assert!(
            answer.code != 0 && answer.err.contains(text),
            "{script}: {answer:?}"
        );
    }

    /// Repeats a script until it succeeds with this output.
    pub(crate) fn wait(&self, script: &str, expected: &str) {
        wait_for(&format!("{script} to print {expected:?}"), || {
            let answer = self.try_run(script);
            let is_right = answer.code == 0 && single_spaced(&answer.out) == expected;
            is_right.ok_or_else(|| format!("{answer:?}\n{}", self.host.log()))
        });
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        self.engine.remove_containers();
        // The daemon is killed, and so cannot remove them.
        lab::dockerd::remove_plugin_sockets(&self.driver);
    }
}

fn single_spaced(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}
