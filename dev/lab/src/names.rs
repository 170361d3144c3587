//! DNS in the lab: clients, and upstream resolvers.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::Lab;
use crate::host::{Container, Host};
use crate::namespace::{Namespace, run, text};
use crate::polling::wait_for;

/// Gives a host an address in the network, and returns the address of its DNS server.
pub fn expose(host: &Host) -> String {
    host.weft(&["expose"]).ok();
    server(host)
}

/// Waits for the address of the DNS server that a host's containers use.
pub fn server(host: &Host) -> String {
    wait_for("names to be answered where containers are", || {
        let answer = host.weft(&["dns-args"]);
        let address = answer.out.split_whitespace().next();
        let address = address.and_then(|word| word.strip_prefix("--dns="));
        address.map(str::to_owned).ok_or(answer.err)
    })
}

/// Gives a container a name for all of its addresses.
pub fn name(container: &Container, name: &str) {
    container.weft("dns-add", &["-h", name]).ok();
}

/// Returns what `dig` prints for a query. With `+short`, the lines are sorted.
pub fn dig(from: &Namespace, server: &str, words: &[&str]) -> String {
    let server = format!("@{server}");
    let output = run(from
        .command("dig")
        .args([&server, "+tries=1", "+time=10"])
        .args(words));

    let mut lines: Vec<String> = text(&output.stdout).lines().map(str::to_owned).collect();
    if words.contains(&"+short") {
        lines.sort();
    }
    lines.join("\n")
}

/// Returns the answer records of a query, sorted.
pub fn short(from: &Namespace, server: &str, words: &[&str]) -> Vec<String> {
    let answer = dig(from, server, &[words, &["+short"]].concat());
    answer.lines().map(str::to_owned).collect()
}

/// Returns the response code and the numbers of answer and authority records, such as `NOERROR 1 0`.
pub fn status(from: &Namespace, server: &str, words: &[&str]) -> String {
    let answer = dig(from, server, words);
    let after = |mark: &str| {
        let rest = answer.split(mark).nth(1)?;
        rest.split([',', '\n']).next()
    };
    let parts = ["status: ", "ANSWER: ", "AUTHORITY: "].map(after);
    let [Some(status), Some(answers), Some(authority)] = parts else {
        return answer;
    };
    format!("{status} {answers} {authority}")
}

/// Waits until a query has these answers.
pub fn wait_answer(from: &Namespace, server: &str, words: &[&str], wanted: &[&str]) {
    wait_for(&format!("{wanted:?} as answer to {words:?}"), || {
        let answers = short(from, server, words);
        if answers == wanted {
            Ok(())
        } else {
            Err(format!("{answers:?}"))
        }
    });
}

/// Returns a command that runs inside a namespace, with this text as its `resolv.conf` and DNS as its only source of names.
pub fn resolving(lab: &Lab, from: &Namespace, resolv_conf: &str, program: &str) -> Command {
    let directory = lab.directory();
    let file = |name: &str, text: &str| -> PathBuf {
        let path = directory.join(format!("{}-{name}", from.name()));
        fs::write(&path, text).expect("the lab's directory is writable");
        path
    };

    let script = "mount --bind \"$1\" /etc/resolv.conf && mount --bind \"$2\" /etc/nsswitch.conf \
                  && shift 2 && exec \"$@\"";
    let mut command = from.entered("unshare");
    command
        .args(["--mount", "sh", "-c", script, "sh"])
        .arg(file("resolv.conf", resolv_conf))
        .arg(file("nsswitch.conf", "hosts: dns\n"))
        .arg(program);
    command
}

/// The addresses that the C library finds for a name, sorted and each once.
pub fn getent(lab: &Lab, from: &Namespace, resolv_conf: &str, name: &str) -> Vec<String> {
    let output = run(resolving(lab, from, resolv_conf, "getent").args(["ahosts", name]));
    let printed = text(&output.stdout);
    let addresses = printed.lines().filter_map(|line| line.split(' ').next());
    let mut addresses: Vec<String> = addresses.map(str::to_owned).collect();
    addresses.sort();
    addresses.dedup();
    addresses
}

/// An upstream resolver (dnsmasq), which ends when this value is dropped.
pub struct Resolver {
    process: Child,
    log: PathBuf,
}

impl Resolver {
    /// Starts a resolver at this address inside a namespace. `options` tell dnsmasq what to answer.
    pub fn start(lab: &Lab, namespace: &Namespace, address: &str, options: &[&str]) -> Self {
        let log = lab
            .directory()
            .join(format!("{}-{address}.log", namespace.name()));
        let process = namespace
            .entered("dnsmasq")
            .args([
                "--no-daemon",
                "--no-resolv",
                "--no-hosts",
                "--bind-interfaces",
            ])
            .args(["--conf-file=/dev/null", "--user=root", "--cache-size=0"])
            .args(["--log-queries", "--log-facility"])
            .arg(&log)
            .arg(format!("--listen-address={address}"))
            .args(options)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("dnsmasq starts");
        let resolver = Self { process, log };

        wait_for(&format!("the resolver at {address}"), || {
            let answer = dig(namespace, address, &["+time=1", "probe.invalid"]);
            if answer.contains("status: ") {
                Ok(())
            } else {
                Err(answer + &resolver.log())
            }
        });
        resolver
    }

    /// Returns its query log.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Resolver {
    fn drop(&mut self) {
        // Both fail only when it has ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Writes a `resolv.conf` with the upstream resolvers for a daemon.
pub fn write_list(path: &Path, servers: &[&str]) {
    let lines = servers
        .iter()
        .map(|server| format!("nameserver {server}\n"));
    fs::write(path, lines.collect::<String>()).expect("the lab's directory is writable");
}
