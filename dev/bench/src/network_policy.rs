//! `cargo xtask bench policy`: the daemon's compiler and loader on a synthetic cluster, without an API server.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;

use clap::Args;
use lab::Outcome;
use lab::namespace::Namespace;
use lab::polling::Stopwatch;
use lab::setup::{self, Program};
use lab::testbed::Testbed;
use linux::netfilter::policy_tables::PolicyTables;
use policy::object::{PodObject, PolicyObject};
use policy::{Compiler, Interface, Labels, Pod, Policy, Ruleset, Settings};
use serde_json::{from_value, json};

use crate::filtering::{TURN, pour};
use crate::frame::{Benchmark, between};
use crate::machine;
use crate::table::{Column, Comparison, Ratio, Table};

const PODS: u32 = 10_000;
const LOCAL_PODS: u32 = 110;
const NAMESPACES: u32 = 100;
/// The number of applications in a namespace. Each has one policy.
const APPS: u32 = 10;
const TURNS_PER_ROUND: u64 = 20;

const SHAPES: [&str; 2] = ["its application's pods", "every pod of its namespace"];
const TIMES: &[Column] = &[
    Column::new("Rules", 0),
    Column::new("Set elements", 0),
    Column::new("Compile and load, ms", 0),
    Column::new("A remote pod changes, ms", 1),
    Column::new("A local pod starts, ms", 1),
];
const NODES: [&str; 3] = ["`EXPECT_NPC=0`", "no policies", "1,000 policies"];
const THROUGHPUT: &[Column] = &[Column::new("Gbit/s", 2).ratio(Ratio::Times("the throughput"))];
const COMPARISONS: [Comparison; 2] = [
    Comparison {
        words: "With policies to without",
        weft: NODES[2],
        other: NODES[1],
    },
    Comparison {
        words: "With policies to no tables",
        weft: NODES[2],
        other: NODES[0],
    },
];

#[derive(Args)]
pub(crate) struct Options {
    /// Rounds; the tables show their median
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = between(1, 100))]
    rounds: u64,
}

/// The objects as the watches deliver them.
struct Cluster {
    pods: Vec<(String, Option<Arc<Pod>>)>,
    policies: Vec<(String, Option<Arc<Policy>>)>,
}

fn address(pod: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(0x0a20_0001 + pod)
}

/// The first pods are the local ones, so each namespace has one or two of them.
fn pod(number: u32, app: u32) -> Outcome<(String, Option<Arc<Pod>>)> {
    let (namespace, name) = (format!("ns{}", number % NAMESPACES), format!("pod{number}"));
    let labels = json!({"app": format!("app{app}"), "version": "1", "pod-template-hash": name});
    let object: PodObject = from_value(json!({
        "metadata": {"namespace": namespace, "name": name, "uid": name, "labels": labels},
        "spec": {"nodeName": if number <= LOCAL_PODS { "own" } else { "other" }},
        "status": {"podIP": address(number)},
    }))
    .map_err(|error| error.to_string())?;
    Ok((format!("{namespace}/{name}"), object.pod().map(Arc::new)))
}

fn interfaces(count: u32) -> BTreeMap<String, Interface> {
    let interface = |number: u32| Interface {
        pod: None,
        port: format!("port{number}"),
        mac: format!("02:00:00:00:00:{:02x}", number + 1).parse().ok(),
        addresses: format!("{}/12", address(number))
            .parse()
            .into_iter()
            .collect(),
    };
    (0..count)
        .map(|number| (number.to_string(), interface(number)))
        .collect()
}

impl Cluster {
    /// Each policy admits one application of its own namespace and one of ten namespaces, on two ports, and lets its pods
    /// reach those ten namespaces and DNS.
    fn new(selects_all: bool) -> Outcome<Self> {
        let policy = |number: u32| {
            let (namespace, app) = (number % NAMESPACES, number / NAMESPACES);
            let selector = |app: u32| json!({"matchLabels": {"app": format!("app{}", app % APPS)}});
            let team = json!({"matchLabels": {"team": format!("team{}", namespace / 10)}});
            let from = json!([{"podSelector": selector(app + 1)}, {"namespaceSelector": team, "podSelector": selector(app)}]);
            let spec = json!({
                "podSelector": if selects_all { json!({}) } else { selector(app) },
                "ingress": [{"from": from, "ports": [{"port": 8080}, {"port": 9000, "endPort": 9100}]}],
                "egress": [{"to": [{"namespaceSelector": team}]}, {"ports": [{"port": 53, "protocol": "UDP"}]}],
            });
            let metadata =
                json!({"namespace": format!("ns{namespace}"), "name": format!("app{app}")});
            let object: PolicyObject = from_value(json!({"metadata": metadata, "spec": spec}))
                .map_err(|error| error.to_string())?;
            Ok((
                format!("ns{namespace}/app{app}"),
                Some(Arc::new(object.policy())),
            ))
        };
        Ok(Self {
            pods: (0..PODS)
                .map(|number| pod(number, number / NAMESPACES % APPS))
                .collect::<Outcome<_>>()?,
            policies: (0..NAMESPACES * APPS).map(policy).collect::<Outcome<_>>()?,
        })
    }

    fn compiler(&self) -> Outcome<Compiler> {
        let mut compiler = Compiler::new(Settings {
            counts_flows: false,
            families: Default::default(),
            node: "own".to_owned(),
            bridge: "weave".to_owned(),
            range: "10.32.0.0/12".parse().map_err(|_| "an invalid range")?,
            allows_multicast: true,
            exemptions: Vec::new(),
        });
        for number in 0..NAMESPACES {
            let labels = Labels::from([("team".to_owned(), format!("team{}", number / 10))]);
            compiler.set_namespace(&format!("ns{number}"), Some(labels));
        }
        self.pods
            .iter()
            .for_each(|(key, pod)| compiler.set_pod(key, pod.clone()));
        self.policies
            .iter()
            .for_each(|(key, policy)| compiler.set_policy(key, policy.clone()));
        Ok(compiler)
    }

    /// Loads the rules into the calling thread's namespace, changes them twice, and returns a row of [`TIMES`].
    fn time(&self) -> Outcome<Vec<f64>> {
        let mut tables = PolicyTables::open().map_err(|error| error.to_string())?;
        let mut load =
            |compiler: &mut Compiler, count, since: Stopwatch| -> Outcome<(Ruleset, f64)> {
                let compiled = compiler.compile(&interfaces(count), true);
                tables
                    .load(&compiled.ruleset)
                    .map_err(|error| error.to_string())?;
                let time = since.elapsed().as_secs_f64() * 1e3;
                compiled
                    .problems
                    .is_empty()
                    .then_some((compiled.ruleset, time))
                    .ok_or_else(|| "a limit is exceeded".to_owned())
            };
        let since = Stopwatch::start();
        let mut compiler = self.compiler()?;
        let (ruleset, full) = load(&mut compiler, LOCAL_PODS, since)?;
        let ((key, relabelled), since) = (pod(5000, 1)?, Stopwatch::start());
        compiler.set_pod(&key, relabelled);
        let (_, remote) = load(&mut compiler, LOCAL_PODS, since)?;
        let (_, local) = load(&mut compiler, LOCAL_PODS + 1, Stopwatch::start())?;
        Ok(vec![
            ruleset.rule_count() as f64,
            ruleset.element_count() as f64,
            full,
            remote,
            local,
        ])
    }
}

impl Benchmark for Options {
    const TESTBED: &str = "weft_policy";
    const PROGRAMS: &[&[Program]] = &[setup::FOR_DEMO];
    const RUNS_WEFT: bool = false;

    fn measure(&self, testbed: &Testbed) -> Outcome<()> {
        let (clusters, mut times) = (
            [Cluster::new(false)?, Cluster::new(true)?],
            Table::new(TIMES, &SHAPES),
        );
        for _ in 0..self.rounds {
            for (row, cluster) in clusters.iter().enumerate() {
                times.add(row, testbed.namespace("load")?.within(|| cluster.time())?);
            }
        }
        let empty = Cluster {
            policies: Vec::new(),
            ..Cluster::new(false)?
        };
        let nodes = [None, Some(&empty), Some(&clusters[1])]
            .into_iter()
            .enumerate();
        let mut nodes = nodes
            .map(|(row, cluster)| connect(testbed, row, cluster))
            .collect::<Outcome<Vec<_>>>()?;
        let mut throughput = Table::new(THROUGHPUT, &NODES);
        for _ in 0..self.rounds * TURNS_PER_ROUND {
            for (row, (stream, _)) in nodes.iter_mut().enumerate() {
                throughput.add(row, vec![pour(stream).map_err(|error| error.to_string())?]);
            }
        }
        println!(
            "## Network policy\n\n{PODS} pods, {} policies and {LOCAL_PODS} local pods. Medians of {} rounds (lowest–highest), {}.\n\n{}\n\
             One TCP connection between two local pods, with connection tracking, in alternating turns of {TURN:?}.\n\n{}",
            NAMESPACES * APPS,
            self.rounds,
            machine::describe(),
            times.render("each policy selects", &[]),
            throughput.render("node", &COMPARISONS),
        );
        Ok(())
    }
}

/// Builds a node with two pods, and returns a connection between them with the namespaces that it needs.
fn connect(
    testbed: &Testbed,
    row: usize,
    cluster: Option<&Cluster>,
) -> Outcome<(TcpStream, Vec<Namespace>)> {
    let node = testbed.namespace(&format!("node{row}"))?;
    node.try_ip(&[
        "link",
        "add",
        "weave",
        "up",
        "type",
        "bridge",
        "nf_call_iptables",
        "1",
    ])?;
    // kube-proxy has every node track connections.
    node.try_run("nft", &["table ip proxy { chain forward { type filter hook forward priority 0; ct state invalid drop; }; }"])?;
    let mut all = Vec::new();
    for number in 0..2 {
        let pod = testbed.namespace(&format!("pod{row}{number}"))?;
        let add = format!(
            "ip link add port{number} up master weave type veth peer eth0 address 02:00:00:00:00:0{} netns {name}
            ip -n {name} address add {}/12 dev eth0; ip -n {name} link set eth0 up",
            number + 1,
            address(number),
            name = pod.name()
        );
        node.try_run("sh", &["-ec", &add])?;
        all.push(pod);
    }
    if let Some(cluster) = cluster {
        node.within(|| cluster.time())?;
    }
    let to = (address(1), 8080);
    let connected = all[1]
        .within(|| TcpListener::bind(to))
        .and_then(|listener| {
            std::thread::spawn(move || {
                io::copy(
                    &mut io::BufReader::with_capacity(1 << 18, listener.accept()?.0),
                    &mut io::sink(),
                )
            });
            all[0].within(|| TcpStream::connect(to))
        });
    all.push(node);
    Ok((connected.map_err(|error| error.to_string())?, all))
}
