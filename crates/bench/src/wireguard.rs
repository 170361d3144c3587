//! `cargo xtask tunnels`: what interfaces of `weft wg` bear: many peers, many allowed addresses, small packets, strangers
//! who flood them, and hours of new keys.
//!
//! ```text
//!   stranger ── veth 192.168.89.0/24 ── two ── veth 192.168.88.0/24 ── one
//!                                    10.9.1.2 ═════ WireGuard ═════ 10.9.1.1
//! ```

use std::ffi::OsString;
use std::fmt::Write as _;
use std::fs;
use std::process::{Command, ExitCode, Stdio};
use std::thread;
use std::time::Duration;

use crate::bench::{Bench, summary};
use crate::findings::{Finding, anonymous_mb, cpu_seconds, finding, resident_mb, table};
use crate::options::exit_code;
use crate::race::document;
use crate::stage::{Outcome, Stage, finish_started, run, start, wait_for};
use crate::stopwatch::Stopwatch;
use lab::setup;

const STAGE: &str = "wefttunnels";
/// Environment variable with the path of another program of this kind, whose memory is compared, and which is the
/// second end of a long run.
const OTHER: &str = "WEFT_PEER_WIREGUARD_GO";
const LIMIT: Duration = Duration::from_secs(90);
const PEERS: usize = 1000;
const ALLOWED_IPS: u32 = 10_000;
/// Rounds in which few and many allowed addresses are compared: single streams differ by a fifth from one to the next.
const ROUNDS: usize = 15;
/// Datagrams per second, and the length of each, bytes.
const RATE: &str = "37000";
const DATAGRAM_BYTES: &str = "1350";
/// What strangers are called who send beginnings of handshakes, who they are, and for how many seconds: the crowd
/// until each of them has had its turn.
const STRANGERS: [(&str, &str, &str); 3] = [
    ("ignorant", "one who does not know its key", "30"),
    ("one", "one address", "30"),
    ("crowd", "a million addresses", "100"),
];
/// Messages per second that a flood has to reach to count.
const FLOOD_RATE: f64 = 100_000.0;
/// Cores that a flood may cost: handshakes have one thread, and taking datagrams from the kernel is little beside it.
const FLOOD_CORES: f64 = 1.25;
/// How often an end forgets its keys in the long run.
const NEW_KEYS_EVERY: Duration = Duration::from_secs(5);
/// How long after an answer the handshake may be shown. The thread that notes it, and that wipes keys, gives way to packets
/// and to other programs. Shorter than any timer that would begin a handshake by itself.
const SHOWN_WITHIN: Duration = Duration::from_secs(4);

/// What was asked for on the command line.
struct Plan {
    minutes: u64,
    bench: Bench,
}

/// Runs the measurement and prints the table.
pub(crate) fn run_tunnels(arguments: &[&str]) -> ExitCode {
    let done = read(arguments).and_then(|plan| measure(&plan));
    exit_code("the measurement failed", done)
}

fn read(arguments: &[&str]) -> Outcome<Plan> {
    let mut minutes = 0;
    let bench = Bench::read(arguments, |name, options| {
        match name {
            "--minutes" => minutes = options.number()?.clamp(1, 10_000),
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    Ok(Plan { minutes, bench })
}

/// Whether everything that was to be checked is well.
fn measure(plan: &Plan) -> Outcome<bool> {
    let missing = setup::ensure(setup::FOR_RACE);
    if !missing.is_empty() {
        return Err(format!("please install: {}", missing.join(" ")));
    }
    let weft = vec![plan.bench.weft()?.into_os_string(), "wg".into()];
    let stage = Stage::new(STAGE)?;
    stage.add("one")?;
    stage.add("two")?;
    let near = ("one", "eth0", "192.168.88.1/24");
    stage.cable(near, ("two", "eth0", "192.168.88.2/24"))?;
    if plan.minutes > 0 {
        let other = std::env::var_os(OTHER).map(|program| vec![program]);
        let programs = [&weft[..], other.as_ref().unwrap_or(&weft)];
        let pair = Pair::start(&stage, programs, ("long", 1))?;
        let findings = pair.endure(plan.minutes, other.is_some())?;
        let (text, reached) = report("long", &findings);
        return plan.bench.finish("tunnels-long", &text, reached);
    }
    let pair = Pair::start(&stage, [&weft; 2], ("weft", 1))?;
    let mut findings = vec![pair.lose()?];
    findings.push(pair.compare_memory()?);
    findings.extend(pair.look_up()?);
    // Memory that the others have freed would be used again, and not be seen to grow.
    let pair = Pair::start(&stage, [&weft; 2], ("fresh", 3))?;
    findings.extend(pair.know_many()?);
    findings.extend(pair.bear_strangers(&weft)?);
    let (text, reached) = report("", &findings);
    plan.bench.finish("tunnels", &text, reached)
}

/// Text for the document, and whether the goals were reached.
fn report(kind: &str, findings: &[Finding]) -> (String, bool) {
    let (title, option) = match kind {
        "long" => ("New keys all the time", " --minutes N"),
        _ => ("What an interface of WireGuard bears", ""),
    };
    let (table, is_reached) = table(findings);
    let text = format!(
        "## {title}\n\nWritten by `cargo xtask tunnels{option} --write`: two interfaces on one machine, {}.\n\n{table}",
        document::machine(),
    );
    (text, is_reached)
}

/// Two interfaces that know each other.
struct Pair<'s> {
    stage: &'s Stage,
    /// Of the hosts `one` and `two`.
    names: [String; 2],
    /// What they are called by others.
    keys: [String; 2],
    /// Of their addresses: `10.9.N.1` and `10.9.N.2`.
    net: u8,
}

const HOSTS: [&str; 2] = ["one", "two"];

impl<'s> Pair<'s> {
    /// The program of each end takes the name of an interface; all names begin with `prefix`.
    fn start(
        stage: &'s Stage,
        programs: [&[OsString]; 2],
        (prefix, net): (&str, u8),
    ) -> Outcome<Self> {
        let secrets = [genkey()?, genkey()?];
        let public = |secret: &String| {
            let mut shell = Command::new("sh");
            run(shell
                .args(["-c", "echo \"$KEY\" | wg pubkey"])
                .env("KEY", secret))
        };
        let keys = [public(&secrets[0])?, public(&secrets[1])?];
        let pair = Self {
            stage,
            names: [1, 2].map(|number| format!("{prefix}tunnel{number}")),
            keys: keys.map(|key| key.trim().to_owned()),
            net,
        };
        for (at, secret) in secrets.iter().enumerate() {
            let (host, name) = (HOSTS[at], &pair.names[at]);
            serve(stage, host, programs[at], name)?;
            let port = 51_820 + u16::from(net);
            let script = format!(
                "echo \"$KEY\" | wg set {name} private-key /dev/stdin listen-port {port} peer {} \
                 allowed-ips 10.9.{net}.0/24 endpoint 192.168.88.{}:{port} && \
                 ip address add 10.9.{net}.{}/24 dev {name} && ip link set {name} up",
                pair.keys[1 - at],
                2 - at,
                at + 1,
            );
            let mut shell = stage.command(host, "sh");
            run(shell.args(["-c", &script]).env("KEY", secret))?;
        }
        pair.answer()?;
        Ok(pair)
    }

    fn address(&self, end: usize) -> String {
        format!("10.9.{}.{}", self.net, end + 1)
    }

    /// Seconds until there is an answer.
    fn answer(&self) -> Outcome<f64> {
        let time = Stopwatch::start();
        wait_for("an answer through WireGuard", LIMIT, || {
            let mut ping = self.stage.command("one", "ping");
            run(ping.args(["-n", "-c", "1", "-W", "1", &self.address(1)]))
        })?;
        Ok(time.elapsed().as_secs_f64())
    }

    fn resident_mb(&self, end: usize) -> Outcome<f64> {
        resident_mb(self.pid(end)?)
    }

    /// The process that serves an end.
    fn pid(&self, end: usize) -> Outcome<u32> {
        let mut pids = self.stage.pids(HOSTS[end]).into_iter();
        let serves = |pid: &u32| {
            let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            let mut words = words.split(|byte| *byte == 0);
            words.any(|word| word == self.names[end].as_bytes())
        };
        Ok(pids.find(serves).ok_or("nobody serves the interface")?)
    }

    /// Gbit/s of one TCP stream.
    fn stream(&self, seconds: u64) -> Outcome<f64> {
        let address = self.address(1);
        let server = start(self.stage.command("two", "iperf3").args(["-s", "-1"]))?;
        let said = wait_for("iperf3", LIMIT, || {
            let mut client = self.stage.command("one", "iperf3");
            run(client.args(["-f", "m", "-c", &address, "-t", &seconds.to_string()]))
        })?;
        finish_started(server, "iperf3")?;
        let line = said.lines().find(|line| line.ends_with("receiver"));
        let rate = line.and_then(|line| line.split(" Mbits/sec").next()?.split(' ').next_back());
        let rate: Option<f64> = rate.and_then(|rate| rate.parse().ok());
        rate.map(|rate| rate / 1000.0)
            .ok_or_else(|| format!("iperf3 told no rate: {said}"))
    }

    /// Datagrams at a steady rate.
    fn lose(&self) -> Outcome<Finding> {
        let address = self.address(1);
        let count = start(&mut self.stage.traffic("two", &["count", &address]))?;
        let load = ["datagrams", &address, "1", DATAGRAM_BYTES, RATE, "10000"];
        let sent = run(&mut self.stage.traffic("one", &load))?;
        let heard = finish_started(count, "the receiver of datagrams")?;
        let first = |said: &str| {
            said.split(' ')
                .next()
                .and_then(|word| word.parse::<f64>().ok())
        };
        let (sent, heard) = first(&sent).zip(first(&heard)).ok_or("no numbers")?;
        let what = format!("{RATE} datagrams of {DATAGRAM_BYTES} bytes per second: lost");
        Ok(finding(what, (1.0 - heard / sent) * 100.0, 1.0, "%"))
    }

    /// Gives an end what `wg addconf` takes; how long that took, seconds.
    fn configure(&self, end: usize, text: &str) -> Outcome<f64> {
        let file = self.stage.directory().join("configuration");
        fs::write(&file, text).map_err(|error| format!("{}: {error}", file.display()))?;
        let mut wg = self.stage.command(HOSTS[end], "wg");
        let time = Stopwatch::start();
        run(wg.args(["addconf", &self.names[end]]).arg(file))?;
        Ok(time.elapsed().as_secs_f64())
    }

    /// Both ends have many allowed addresses, and then few again.
    fn look_up(&self) -> Outcome<Vec<Finding>> {
        let mut many = String::new();
        for number in 0..ALLOWED_IPS {
            let [_, _, high, low] = number.to_be_bytes();
            let _ = writeln!(many, "AllowedIPs = 10.20.{high}.{low}/32");
        }
        let mut ratios = Vec::new();
        for round in 0..ROUNDS {
            let mut rates = [0.0; 2];
            // Each goes first in every other round.
            for turn in [round % 2, (round + 1) % 2] {
                let others = ["", &many][turn];
                for end in [0, 1] {
                    let (key, net) = (&self.keys[1 - end], self.net);
                    let peer = format!("[Peer]\nPublicKey = {key}\nAllowedIPs = 10.9.{net}.0/24\n");
                    self.configure(end, &(peer + others))?;
                }
                rates[turn] = self.stream(3)?;
            }
            println!("few and many allowed addresses: {rates:.2?} Gbit/s");
            ratios.push(1.0 - rates[1] / rates[0]);
        }
        let (_, slower, _) = summary(ratios.into_iter());
        let what = format!("{ALLOWED_IPS} allowed addresses: a stream slower by");
        Ok(vec![finding(what, slower.max(0.0) * 100.0, 10.0, "%")])
    }

    fn compare_memory(&self) -> Outcome<Finding> {
        self.stream(5)?;
        let ours = self.resident_mb(1)?;
        let what = format!("memory after streams ({ours:.1} MB), share of wireguard-go's");
        let Some(program) = std::env::var_os(OTHER) else {
            println!("NOT COMPARED: the memory of wireguard-go; set {OTHER} to its program");
            return Ok(finding(what, f64::INFINITY, 10.0, "%"));
        };
        let other = Pair::start(self.stage, [std::slice::from_ref(&program); 2], ("go", 2))?;
        other.stream(5)?;
        let theirs = other.resident_mb(1)?;
        println!("memory after streams: {ours:.1} MB, wireguard-go {theirs:.1} MB");
        Ok(finding(what, ours / theirs * 100.0, 10.0, "%"))
    }

    /// A thousand more peers.
    fn know_many(&self) -> Outcome<Vec<Finding>> {
        let mut many = String::new();
        for number in 0..PEERS {
            // Any 32 bytes are a public key.
            let (high, low) = (number / 250, number % 250);
            let _ = write!(
                many,
                "[Peer]\nPublicKey = {}\nAllowedIPs = 10.30.{high}.{low}/32\n",
                genkey()?
            );
        }
        let before = self.resident_mb(1)?;
        let seconds = self.configure(1, &many)?;
        let each = (self.resident_mb(1)? - before) * 1024.0 / PEERS as f64;
        Ok(vec![
            finding(format!("{PEERS} peers configured after"), seconds, 1.0, "s"),
            finding("memory of a peer".to_owned(), each, 10.0, "KB"),
        ])
    }

    /// A peer that has no keys yet connects while strangers begin handshakes.
    fn bear_strangers(&self, program: &[OsString]) -> Outcome<Vec<Finding>> {
        let stage = self.stage;
        stage.add("stranger")?;
        let near = ("stranger", "eth0", "192.168.89.1/24");
        stage.cable(near, ("two", "eth1", "192.168.89.2/24"))?;
        let crowd = "10.64.0.0/12";
        stage.ip("stranger", &["route", "add", "local", crowd, "dev", "lo"])?;
        stage.ip("two", &["route", "add", crowd, "via", "192.168.89.1"])?;
        serve(stage, "stranger", program, "weftstranger")?;
        let script = format!(
            "wg genkey | wg set weftstranger private-key /dev/stdin peer {} endpoint 127.0.0.1:7200 \
             persistent-keepalive 1 && ip link set weftstranger up",
            self.keys[1]
        );
        run(stage.command("stranger", "sh").args(["-c", &script]))?;
        let before = self.resident_mb(1)?;
        let mut findings = Vec::new();
        let to = format!("192.168.89.2:{}", 51_820 + u16::from(self.net));
        let (pid, mut slowest, mut cores) = (self.pid(1)?, f64::INFINITY, 0.0_f64);
        for (kind, who, seconds) in STRANGERS {
            let (time, spent) = (Stopwatch::start(), cpu_seconds(pid)?);
            let flood = ["strangers", &to, kind, seconds];
            let mut flood = start(&mut stage.traffic("stranger", &flood))?;
            thread::sleep(Duration::from_secs(7));
            for end in [0, 1] {
                self.forget(end)?;
            }
            let connected = self.answer()?;
            self.lose_sight()?;
            let unknown = self.answer()?;
            if !matches!(flood.try_wait(), Ok(None)) {
                return Err(format!(
                    "a peer did not connect until the flood of {who} ended"
                ));
            }
            let rate = finish_started(flood, "the strangers")?;
            cores = cores.max((cpu_seconds(pid)? - spent) / time.elapsed().as_secs_f64());
            slowest = slowest.min(rate.trim().parse().unwrap_or(0.0));
            let what = format!(
                "{} handshakes per second begun by {who}: a peer connects after",
                rate.trim()
            );
            findings.push(finding(what, connected, 20.0, "s"));
            let what = "and one whose address is not known, after".to_owned();
            findings.push(finding(what, unknown, 60.0, "s"));
        }
        let what = format!("the slowest flood stayed below {FLOOD_RATE} per second by");
        findings.push(finding(what, (FLOOD_RATE - slowest).max(0.0), 0.0, "/s"));
        findings.push(finding(
            "CPU of the costliest".to_owned(),
            cores,
            FLOOD_CORES,
            "cores",
        ));
        let more = self.resident_mb(1)? - before;
        findings.push(finding("memory all that cost".to_owned(), more, 10.0, "MB"));
        Ok(findings)
    }

    /// The second end no longer knows where the first is, so keeps no room for it; the first has neither keys nor a cookie.
    fn lose_sight(&self) -> Outcome<()> {
        self.meet_anew(0, false)?;
        self.meet_anew(1, false)?;
        // It looks once a second where its peers are.
        thread::sleep(Duration::from_secs(2));
        self.meet_anew(0, true)
    }

    /// An end forgets the other, keys and all, and is told of it again: also where it is, or not.
    fn meet_anew(&self, end: usize, is_placed: bool) -> Outcome<()> {
        let (name, key, net) = (&self.names[end], &self.keys[1 - end], self.net);
        let set = format!("wg set {name} peer {key}");
        let mut script = format!("{set} remove && {set} allowed-ips 10.9.{net}.0/24");
        if is_placed {
            let port = 51_820 + u16::from(net);
            let _ = write!(script, " endpoint 192.168.88.{}:{port}", 2 - end);
        }
        run(self.stage.command(HOSTS[end], "sh").args(["-c", &script])).map(drop)
    }

    /// An end that is Weft forgets all keys; wireguard-go keeps them while its link is down.
    fn forget(&self, end: usize) -> Outcome<()> {
        let name = &self.names[end];
        self.stage.ip(HOSTS[end], &["link", "set", name, "down"])?;
        thread::sleep(Duration::from_millis(100));
        self.stage.ip(HOSTS[end], &["link", "set", name, "up"])
    }

    /// When the first end last shook hands, as `wg` prints it: in whole seconds.
    fn latest_handshake(&self) -> Outcome<String> {
        let mut wg = self.stage.command("one", "wg");
        run(wg.args(["show", &self.names[0], "latest-handshakes"]))
    }

    /// Whether that is no longer `old`, in time. Says so unless it is at once.
    fn shows_new_handshake(&self, old: &str, occasion: &str) -> Outcome<bool> {
        if self.latest_handshake()? != old {
            return Ok(true);
        }
        let time = Stopwatch::start();
        let shown = wait_for("a new handshake", SHOWN_WITHIN, || {
            let is_new = self.latest_handshake()? != old;
            is_new.then_some(()).ok_or_else(|| old.to_owned())
        });
        let is_shown = shown.is_ok();
        let what = if is_shown { "the" } else { "no new" };
        let after = time.elapsed();
        println!("{occasion}: {what} handshake was shown after {after:.2?}");
        Ok(is_shown)
    }

    /// Streams both ways for long, while the ends lose their keys in turn. `is_mixed`: the second is wireguard-go.
    fn endure(&self, minutes: u64, is_mixed: bool) -> Outcome<Vec<Finding>> {
        // Buffers take memory when they are first filled.
        self.stream(2)?;
        // Nobody reads what it says until it ends, and what waits for that is less than an hour's.
        let silent = ["-s", "-1", "--logfile", "/dev/null"];
        let server = start(self.stage.command("two", "iperf3").args(silent))?;
        thread::sleep(Duration::from_secs(1));
        let seconds = (minutes * 60).to_string();
        let address = self.address(1);
        let mut client = self.stage.command("one", "iperf3");
        client.args(["-c", &address, "--bidir", "-b", "20M", "-t", &seconds]);
        let log = fs::File::create(self.stage.directory().join("iperf3"));
        client.stdout(log.map_err(|error| error.to_string())?);
        client.stderr(Stdio::piped());
        let mut client = client.spawn().map_err(|error| error.to_string())?;
        thread::sleep(Duration::from_secs(20));
        let pids = [self.pid(0)?, self.pid(1)?];
        let memory = || Outcome::Ok([anonymous_mb(pids[0])?, anonymous_mb(pids[1])?]);
        let before = memory()?;
        let mut after = before;
        let (mut keys, mut longest, mut missing) = (0, 0.0_f64, 0_u32);
        while client
            .try_wait()
            .map_err(|error| error.to_string())?
            .is_none()
        {
            thread::sleep(NEW_KEYS_EVERY);
            after = memory()?;
            let old = self.latest_handshake()?;
            let loss = if keys % 2 == 0 {
                self.forget(0)?;
                "the first end was set down"
            } else {
                self.meet_anew(1, true)?;
                "the second end forgot its peer"
            };
            longest = longest.max(self.answer()?);
            keys += 1;
            if !self.shows_new_handshake(&old, &format!("loss {keys}, {loss}"))? {
                missing += 1;
            }
        }
        finish_started(client, "iperf3")?;
        finish_started(server, "iperf3")?;
        let more = [0, 1].map(|end| after[end] - before[end]);
        let (more, with) = if is_mixed {
            (more[0], " with wireguard-go")
        } else {
            (more[0].max(more[1]), "")
        };
        let what = format!("{minutes} minutes{with}, keys lost {keys} times");
        Ok(vec![
            finding(
                format!("{what}: longest wait for an answer"),
                longest,
                20.0,
                "s",
            ),
            finding(format!("{what}: more memory"), more, 1.0, "MB"),
            finding(
                format!("{what}: no new handshake"),
                f64::from(missing),
                0.0,
                "times",
            ),
        ])
    }
}

fn genkey() -> Outcome<String> {
    let key = run(Command::new("wg").arg("genkey"))?;
    Ok(key.trim().to_owned())
}

/// Starts a program that serves an interface and goes on in the background.
fn serve(stage: &Stage, host: &str, program: &[OsString], name: &str) -> Outcome<()> {
    let mut serve = stage.command(host, "env");
    serve.args(program).arg(name);
    // It may keep what it was given to write to.
    serve.stdout(Stdio::null()).stderr(Stdio::null());
    let served = serve.status().map_err(|error| format!("{name}: {error}"))?;
    let failed = || format!("{} does not serve {name}", program[0].display());
    served.success().then_some(()).ok_or_else(failed)
}
