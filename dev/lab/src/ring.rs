//! Weave Net and Weft peers that share an IPAM ring, driven through the HTTP API that both have
//! (docs/protocol/ipam.md 11).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::rc::Rc;

use crate::Lab;
use crate::control::{Said, request};
use crate::host::Host;
use crate::namespace::Namespace;
use crate::polling::wait_for;
use crate::weave::{WeavePeer, find_weaver};

/// One peer of a ring.
pub struct Member {
    host: Rc<Host>,
    router: Option<WeavePeer>,
    arguments: Vec<String>,
}

/// A running network whose peers share out addresses. No peer has a container.
pub struct Ring {
    /// The peers, in the order of their letters.
    pub members: Vec<Member>,
    /// Dropped last: it ends what runs on its hosts.
    pub lab: Lab,
}

impl Member {
    /// Starts (again) its daemon.
    pub fn launch(&self) {
        let arguments: Vec<&str> = self.arguments.iter().map(String::as_str).collect();
        match &self.router {
            Some(router) => router.launch(&arguments),
            None => self.host.launch(&arguments),
        }
    }

    /// Stops its daemon gracefully.
    pub fn stop(&self) {
        match &self.router {
            Some(router) => router.stop(),
            None => drop(self.host.weft(&["stop"]).ok()),
        }
    }

    /// Kills every process on its host.
    pub fn kill(&self) {
        self.host.kill_everything();
    }

    /// Where it runs.
    pub fn host(&self) -> &Rc<Host> {
        &self.host
    }

    /// The name other peers know it by.
    pub fn name(&self) -> String {
        self.host.peer_name()
    }

    /// Sends one HTTP request to its daemon.
    pub fn ask(&self, method: &str, path: &str) -> Result<Said, String> {
        self.host.namespace.within(|| request(method, path))
    }

    /// Asks for an address until there is one.
    pub fn allocate(&self, ident: &str) -> String {
        wait_for(&format!("an address on {}", self.host.name()), || {
            let response = self.ask("POST", &format!("/ip/{ident}?wait=true"))?;
            match response.status {
                200 if response.body != "cancelled" => Ok(response.body),
                _ => Err(format!("{response:?}\n{}", self.story())),
            }
        })
    }

    /// Returns the output of `status ipam`.
    pub fn shares(&self) -> String {
        let answer = self.ask("GET", "/status/ipam");
        answer.map_or_else(|error| error, |response| response.body)
    }

    /// How many addresses each peer owns, by name, as this peer sees it.
    pub fn owners(&self) -> BTreeMap<String, u64> {
        let shares = self.shares();
        let lines = shares.lines().filter_map(|line| {
            let name = line.split('(').next()?.to_owned();
            let count = line.split(')').nth(1)?.split_whitespace().next()?;
            Some((name, count.parse().ok()?))
        });
        lines.collect()
    }

    /// Returns the end of its log, for the message of a failed test.
    pub fn story(&self) -> String {
        let log = match &self.router {
            Some(router) => router.log(),
            None => self.host.story(),
        };
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(60)..].join("\n")
    }

    /// Fails the test if its daemon ended or panicked.
    pub fn assert_healthy(&self) {
        let story = self.story();
        assert!(!story.contains("panic"), "{story}");
        if let Some(router) = &self.router {
            assert!(router.is_running(), "an original ended:\n{story}");
        }
    }
}

impl Ring {
    /// Creates one host for each letter (`O` for Weave Net, `W` for Weft) on one network, without starting the daemons.
    /// Each is given the first as its peer. Returns `None` if the test is skipped.
    fn prepare(kinds: &str, range: &str, roles: &[&str]) -> Option<Self> {
        let binary = if kinds.contains('O') {
            Some(find_weaver()?)
        } else {
            None
        };

        let lab = Lab::plain()?;
        let named = |(index, letter): (usize, char)| {
            lab.host(&format!("{}{}", letter.to_ascii_lowercase(), index + 1))
        };
        let hosts: Vec<_> = kinds.chars().enumerate().map(named).collect();
        let all: Vec<&Host> = hosts.iter().map(AsRef::as_ref).collect();
        lab.network("192.168.77", &all);

        let first = hosts[0].address(0);
        let mut members = Vec::new();
        for (index, (host, kind)) in hosts.iter().zip(kinds.chars()).enumerate() {
            let router = (kind == 'O').then(|| new_router(host, binary.as_ref(), index + 1));

            let mut arguments = vec!["--ipalloc-range".to_owned(), range.to_owned()];
            arguments.extend(["--ipalloc-init".to_owned(), roles[index].to_owned()]);
            if index > 0 {
                arguments.push(first.clone());
            }

            members.push(Member {
                host: Rc::clone(host),
                router,
                arguments,
            });
        }
        Some(Self { members, lab })
    }

    /// As `prepare`, with all daemons started in the order of the letters and connected.
    pub fn start(kinds: &str, range: &str, roles: &[&str]) -> Option<Self> {
        let ring = Self::prepare(kinds, range, roles)?;
        ring.members.iter().for_each(Member::launch);
        ring.wait_connected();
        Some(ring)
    }

    /// Waits until everybody has a connection to everybody.
    pub fn wait_connected(&self) {
        for member in &self.members {
            let wanted = self.members.len() - 1;
            wait_for(&format!("connections of {}", member.host.name()), || {
                let response = member.ask("GET", "/status/connections")?;
                let established = |line: &&str| line.contains(" established ");
                if response.body.lines().filter(established).count() == wanted {
                    Ok(())
                } else {
                    Err(format!("{}{}", response.body, member.story()))
                }
            });
        }
    }

    /// Waits until all members agree on who owns how much.
    pub fn wait_agreed(&self) -> BTreeMap<String, u64> {
        wait_for("one view of the ring", || {
            let views: Vec<_> = self.members.iter().map(Member::owners).collect();
            let same = views
                .iter()
                .all(|view| *view == views[0] && !view.is_empty());
            if same {
                Ok(views[0].clone())
            } else {
                let stories = self.members.iter().map(Member::story);
                Err(format!("{views:#?}\n{}", stories.collect::<String>()))
            }
        })
    }

    /// Fails the test if a daemon ended or panicked.
    pub fn assert_healthy(&self) {
        self.members.iter().for_each(Member::assert_healthy);
    }
}

/// Runs `clients` concurrent clients on every member, each of which allocates `each` addresses. Returns all addresses.
pub fn allocate_everywhere(members: &[Member], clients: usize, each: usize) -> Vec<String> {
    let namespaces: Vec<&Namespace> = members
        .iter()
        .map(|member| &member.host.namespace)
        .collect();
    std::thread::scope(|scope| {
        let client = |member: usize, number: usize| {
            let allocate = |index: usize| {
                let path = format!("/ip/c{member}-{number}-{index}?wait=true");
                let response = request("POST", &path).expect("the daemon answers");
                assert_eq!(response.status, 200, "{response:?}");
                response.body
            };
            (0..each).map(allocate).collect::<Vec<_>>()
        };

        let mut running = Vec::new();
        for (member, namespace) in namespaces.iter().enumerate() {
            for number in 0..clients {
                running.push(scope.spawn(move || namespace.within(|| client(member, number))));
            }
        }

        let results = running.into_iter().map(|thread| thread.join());
        results
            .flat_map(|addresses| addresses.expect("no panic"))
            .collect()
    })
}

fn new_router(host: &Rc<Host>, binary: Option<&PathBuf>, number: usize) -> WeavePeer {
    let binary = binary.expect("looked for").clone();
    WeavePeer::new(Rc::clone(host), binary, number, None)
}
