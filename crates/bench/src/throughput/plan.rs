//! What was asked for on the command line, and the parts of the race.

use std::path::{Path, PathBuf};

use super::network::{Shape, Underlay};
use super::table::{Column, Ratio};
use crate::options::Options;
use crate::stage::Outcome;

/// One kind of traffic, measured for every contestant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    Tcp,
    Flows,
    Packets,
    Many,
    Relay,
    Trips,
    Wireguard,
    Paths,
    Mixed,
    Overhead,
    Fastdp,
}

/// Who takes part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Contestant {
    Raw,
    /// The kernel's own tunnel, without any daemon.
    Vxlan,
    /// Another binary of Weft, usually an older one.
    BeforePlain,
    BeforeEncrypted,
    WeftPlain,
    WeftEncrypted,
    /// Encrypted, with the one cipher the original knows.
    WeftSecretbox,
    /// Encrypted, by the path that the daemons choose.
    WeftByDefault,
    /// Encrypted, by our WireGuard engine.
    WeftByWireguard,
    /// The same beside somebody's firewall table, so that no frame has a shortcut.
    WeftByWireguardBridged,
    /// Encrypted, by sleeve, and else as those.
    WeftBySleeve,
    /// `weft wg` with the MTU that containers have then.
    WeftWireguardNarrow,
    /// In clear, by the kernel.
    WeftFastdp,
    OriginalPlain,
    OriginalEncrypted,
    /// Interfaces of `weft wg`, and of others' programs that are used alike.
    WeftWireguard,
    WireguardGo,
    Gotatun,
    Boringtun,
    /// Another protocol for the same purpose.
    Nebula,
}

/// The command line.
#[derive(Debug)]
pub(super) struct Plan {
    pub(super) rounds: usize,
    pub(super) seconds: u64,
    pub(super) write: bool,
    /// Missed goals end the command with an error.
    pub(super) check: bool,
    pub(super) parts: Vec<Part>,
    pub(super) underlays: Vec<Underlay>,
    /// Share of a core beside another program, for machines that are not quiet.
    pub(super) weight: u64,
    /// A binary to measure instead of one built from these sources.
    pub(super) weft: Option<PathBuf>,
    /// Another binary to measure beside it.
    pub(super) before: Option<PathBuf>,
}

/// What version 2 of control groups can express.
pub(super) const WEIGHT_MAX: u64 = 100;

impl Plan {
    pub(super) fn read(arguments: &[&str]) -> Outcome<Self> {
        let mut plan = Self {
            rounds: 5,
            seconds: 4,
            write: false,
            check: false,
            parts: Part::ALL.to_vec(),
            underlays: Vec::new(),
            weight: 1,
            weft: None,
            before: None,
        };
        let mut options = Options::of(arguments);
        while let Some(name) = options.next_name() {
            match name {
                "--rounds" => plan.rounds = options.number()?.clamp(1, 100) as usize,
                "--seconds" => plan.seconds = options.number()?.clamp(1, 600),
                "--weight" => plan.weight = options.number()?.clamp(1, WEIGHT_MAX),
                "--write" => plan.write = true,
                "--check" => plan.check = true,
                "--only" => plan.parts = Part::read(options.value()?)?,
                "--underlay" => plan.underlays = Underlay::read(options.value()?)?,
                "--weft" => plan.weft = Some(PathBuf::from(options.value()?)),
                "--before" => plan.before = Some(PathBuf::from(options.value()?)),
                _ => return options.unknown(),
            }
        }
        if plan.underlays.is_empty() {
            // Goals have to be reached in every mode.
            let modes = if plan.check { 2 } else { 1 };
            plan.underlays = Underlay::WITH_GOALS[..modes].to_vec();
        }
        Ok(plan)
    }

    /// The file name of the measured binary.
    pub(super) fn daemon(&self) -> String {
        let name = self.weft.as_deref().and_then(Path::file_name);
        name.map_or_else(|| "weft".into(), |name| name.to_string_lossy().into_owned())
    }
}

impl Part {
    pub(super) const ALL: [Self; 11] = [
        Self::Tcp,
        Self::Flows,
        Self::Packets,
        Self::Many,
        Self::Relay,
        Self::Trips,
        Self::Wireguard,
        Self::Paths,
        Self::Mixed,
        Self::Overhead,
        Self::Fastdp,
    ];

    /// Parts separated by commas, in the order of the race.
    fn read(words: &str) -> Outcome<Vec<Self>> {
        let mut parts = Vec::new();
        for word in words.split(',') {
            let part = Self::ALL.into_iter().find(|part| part.word() == word);
            parts.push(part.ok_or_else(|| {
                let known = Self::ALL.map(Self::word).join(", ");
                format!("no part is called {word}; there are {known}")
            })?);
        }
        parts.sort_unstable();
        parts.dedup();
        Ok(parts)
    }

    /// Its name on the command line.
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Flows => "flows",
            Self::Packets => "packets",
            Self::Many => "many",
            Self::Relay => "relay",
            Self::Trips => "trips",
            Self::Wireguard => "wireguard",
            Self::Paths => "paths",
            Self::Mixed => "mixed",
            Self::Overhead => "overhead",
            Self::Fastdp => "fastdp",
        }
    }

    pub(super) const fn title(self) -> &'static str {
        match self {
            Self::Tcp => "TCP between two hosts",
            Self::Flows => "1,000 small UDP flows",
            Self::Packets => "64-byte packets",
            Self::Many => "Many to one: eight peers send to a ninth",
            Self::Relay => "A relay in the middle",
            Self::Trips => "Round trips",
            Self::Wireguard => "WireGuard in user space",
            Self::Paths => "The encrypted paths between Wefts",
            Self::Mixed => "To a Weft and to an original at once",
            Self::Overhead => "What a packet costs besides its cipher",
            Self::Fastdp => "In clear, by the kernel",
        }
    }

    pub(super) const fn shape(self) -> Shape {
        match self {
            Self::Tcp
            | Self::Flows
            | Self::Packets
            | Self::Trips
            | Self::Wireguard
            | Self::Paths
            | Self::Overhead
            | Self::Fastdp => Shape::Pair,
            Self::Many => Shape::Star,
            Self::Relay => Shape::Line,
            Self::Mixed => Shape::Mixed,
        }
    }

    /// Whether what stands for this part serves the other too.
    pub(super) fn shares_stage_with(self, other: Self) -> bool {
        self.shape() == other.shape() && self.contestants() == other.contestants()
    }

    /// Ciphers are told apart where streams keep a core busy with them. Nine plain daemons beside nine
    /// encrypted ones would take the measurement's own time.
    pub(super) const fn contestants(self) -> &'static [Contestant] {
        match self {
            Self::Tcp | Self::Relay => &[
                Contestant::Raw,
                Contestant::BeforePlain,
                Contestant::WeftPlain,
                Contestant::BeforeEncrypted,
                Contestant::WeftEncrypted,
                Contestant::WeftSecretbox,
                Contestant::OriginalPlain,
                Contestant::OriginalEncrypted,
            ],
            Self::Flows | Self::Packets => &[
                Contestant::Raw,
                Contestant::BeforePlain,
                Contestant::WeftPlain,
                Contestant::BeforeEncrypted,
                Contestant::WeftEncrypted,
                Contestant::OriginalPlain,
                Contestant::OriginalEncrypted,
            ],
            Self::Many => &[
                Contestant::Raw,
                Contestant::BeforeEncrypted,
                Contestant::WeftEncrypted,
                Contestant::WeftSecretbox,
                Contestant::OriginalEncrypted,
            ],
            Self::Trips => &[
                Contestant::Raw,
                Contestant::Vxlan,
                Contestant::BeforeEncrypted,
                Contestant::WeftEncrypted,
                Contestant::OriginalEncrypted,
            ],
            Self::Wireguard => &[
                Contestant::Raw,
                Contestant::WeftWireguard,
                Contestant::WeftSecretbox,
                Contestant::WireguardGo,
                Contestant::Gotatun,
                Contestant::Boringtun,
                Contestant::Nebula,
            ],
            Self::Paths => &[
                Contestant::Raw,
                Contestant::WeftByDefault,
                Contestant::WeftBySleeve,
                Contestant::WeftByWireguard,
                Contestant::WeftByWireguardBridged,
                Contestant::WeftWireguardNarrow,
                Contestant::OriginalEncrypted,
            ],
            Self::Mixed => &[
                Contestant::WeftByDefault,
                Contestant::WeftByWireguard,
                Contestant::OriginalEncrypted,
            ],
            Self::Fastdp => &[Contestant::Raw, Contestant::Vxlan, Contestant::WeftFastdp],
            Self::Overhead => &[
                Contestant::WeftEncrypted,
                Contestant::WeftSecretbox,
                Contestant::WeftWireguard,
            ],
        }
    }

    pub(super) const fn columns(self) -> &'static [Column] {
        match self {
            Self::Fastdp => &[
                ONE_STREAM,
                FOUR_STREAMS,
                CPU_PACED,
                CPU_OF_VXLAN,
                TRIP,
                LOST_STEADY,
                LOST_HALF,
            ],
            Self::Paths => &[
                IN_TURNS,
                OF_ALONE,
                ONE_STREAM,
                FOUR_STREAMS,
                CPU_PER_GBIT,
                CPU_FOUR,
                TRIP,
                COUNTED,
            ],
            Self::Tcp | Self::Wireguard => &[
                ONE_STREAM,
                FOUR_STREAMS,
                CPU_PER_GBIT,
                CPU_FOUR,
                TRIP,
                COUNTED,
            ],
            Self::Flows => &[DELIVERED, GOODPUT, LOST, FLOWS, CPU_PER_MILLION, COUNTED],
            Self::Packets => &[DELIVERED, OFFERED, LOST, CPU_PER_MILLION, COUNTED],
            Self::Mixed => &[TO_A, TO_C, TO_A_AT_ONCE, TO_C_AT_ONCE],
            Self::Many => &[EIGHT_STREAMS, CPU_PER_GBIT, COUNTED],
            Self::Relay => &[ONE_STREAM, CPU_PER_GBIT, TRIP, COUNTED],
            Self::Trips => &[TRIP, SLOW_TRIP, CPU_PER_TRIP, COUNTED],
            Self::Overhead => &[PACKET_RATE, CIPHER, REST, COUNTED],
        }
    }

    /// What is done, for the reader of the table.
    pub(super) const fn about(self) -> &'static str {
        match self {
            Self::Tcp => {
                "One TCP stream, then four at once, from a container on one host to a container on \
                 the other. Round trips are those of 64 bytes over TCP, one after the other; the \
                 median of two seconds."
            }
            Self::Flows => {
                "1,000 source ports send 200 bytes in turn, at a rate that is the same for all, found before \
                 the first round by raising it: the highest at which Weft loses less than 1 %, or the \
                 first at which the original loses more than 25 % (both encrypted), whichever is higher."
            }
            Self::Packets => {
                "One UDP flow with 64 bytes in each datagram, for each path at the offered rate at \
                 which most arrives, found before the first round by raising it. The sender shares its \
                 host's core with the daemon and uses one system call per datagram, so the raw row is \
                 the limit of the sender and the receiver."
            }
            Self::Many => {
                "Eight hosts on one switch send one TCP stream each, all at once, to one container on \
                 a ninth. The eight share a core; the ninth has one of its own."
            }
            Self::Relay => {
                "A and C have no path between them but through B, which does not forward IP (in the \
                 raw row it does): one TCP stream from a container on A to one on C. B has a core of \
                 its own; A and C share the other."
            }
            Self::Trips => {
                "64 bytes over TCP to a container on the other host and back, one after the other, for \
                 two seconds in each round. Each end, its daemon and its interrupts have a core: the two \
                 ends wait for each other, so what counts is how often a core falls asleep and a program \
                 has to be woken, not how much work there is."
            }
            Self::Wireguard => {
                "One TCP stream, then four at once, and round trips, from one host to another through WireGuard \
                 interfaces that are served by programs, each as it is started by `wg-quick`. Nebula has a protocol of its \
                 own. The sleeve is there for comparison: its streams begin and end in containers behind a bridge."
            }
            Self::Fastdp => {
                "One TCP stream, four, a paced one, round trips and datagrams, from a container on one host to one on the other, \
                 by Weft's fast datapath (`docs/fastdp.md`), and by a VXLAN device and a bridge alone, as other container \
                 networks have them. The paced streams take turns of 0.1 s, and their CPU time is all that the machine \
                 does meanwhile, daemons and interrupts included."
            }
            Self::Paths => {
                "One TCP stream, four, and round trips between containers on two hosts with a passphrase: by the path that the \
                 daemons choose (`docs/encrypted-paths.md`), and by each when it is asked for; WireGuard is our engine. Here \
                 Wefts are launched without `--no-fastdp`, so containers have the usual MTU of 1376, and shortcuts past the bridge \
                 (`docs/fastdp.md`); for the row without them the hosts have a firewall table of somebody else's. `weft wg` has no bridge and no VXLAN, and that MTU too. \
                 For the first two columns the Wefts take turns of 0.1 s, each until its last byte has arrived: that tells a few hundredths, \
                 which the goals near 1 need and the other columns do not."
            }
            Self::Mixed => {
                "B sends one TCP stream to A, then one to C, then both at once; all have a passphrase. C is an original, and is reached by sleeve. \
                 A and B are Wefts, launched as for the encrypted paths; in the last row they are originals too. B has a core of its own. A and C share \
                 the other, so what C does is lost to A. What C gets is bounded by C."
            }
            Self::Overhead => {
                "One TCP stream, whose packets fill the tunnel's MTU, while `perf` samples both cores by the clock. The \
                 cipher's share is that of its functions, sealing and opening together; all else is the rest of our code, \
                 the kernel's work for it, and both ends of the stream."
            }
        }
    }
}

impl Contestant {
    #[cfg(test)]
    const ALL: [Self; 20] = [
        Self::WeftByDefault,
        Self::WeftBySleeve,
        Self::WeftByWireguardBridged,
        Self::WeftByWireguard,
        Self::WeftWireguardNarrow,
        Self::Raw,
        Self::Vxlan,
        Self::BeforePlain,
        Self::BeforeEncrypted,
        Self::WeftPlain,
        Self::WeftEncrypted,
        Self::WeftSecretbox,
        Self::WeftFastdp,
        Self::OriginalPlain,
        Self::OriginalEncrypted,
        Self::WeftWireguard,
        Self::WireguardGo,
        Self::Gotatun,
        Self::Boringtun,
        Self::Nebula,
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Raw => "raw veth",
            Self::Vxlan => "kernel VXLAN",
            Self::BeforePlain => "weft before plain",
            Self::BeforeEncrypted => "weft before encrypted",
            Self::WeftPlain => "weft sleeve plain",
            Self::WeftEncrypted => "weft sleeve encrypted",
            Self::WeftSecretbox => "weft sleeve secretbox",
            Self::WeftByDefault => "weft default path",
            Self::WeftByWireguard => "weft by wireguard",
            Self::WeftByWireguardBridged => "weft by wireguard, no shortcuts",
            Self::WeftBySleeve => "weft by sleeve",
            Self::WeftWireguardNarrow => "weft wg, same MTU",
            Self::WeftFastdp => "weft fast datapath",
            Self::OriginalPlain => "original plain",
            Self::OriginalEncrypted => "original encrypted",
            Self::WeftWireguard => "weft wg",
            Self::WireguardGo => "wireguard-go",
            Self::Gotatun => "gotatun",
            Self::Boringtun => "boringtun",
            Self::Nebula => "nebula",
        }
    }

    /// What the names of its namespaces begin with.
    pub(super) const fn tag(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::Vxlan => "vx",
            Self::BeforePlain => "bp",
            Self::BeforeEncrypted => "be",
            Self::WeftPlain => "wp",
            Self::WeftEncrypted => "we",
            Self::WeftSecretbox => "ws",
            Self::WeftByDefault => "wd",
            Self::WeftByWireguard => "ww",
            Self::WeftByWireguardBridged => "wb",
            Self::WeftBySleeve => "wv",
            Self::WeftWireguardNarrow => "wn",
            Self::WeftFastdp => "wf",
            Self::OriginalPlain => "op",
            Self::OriginalEncrypted => "oe",
            Self::WeftWireguard => "wt",
            Self::WireguardGo => "go",
            Self::Gotatun => "gt",
            Self::Boringtun => "bt",
            Self::Nebula => "nb",
        }
    }

    pub(super) const fn is_original(self) -> bool {
        matches!(self, Self::OriginalPlain | Self::OriginalEncrypted)
    }

    pub(super) const fn is_encrypted(self) -> bool {
        self.sleeve_cipher().is_some() || matches!(self, Self::OriginalEncrypted)
    }

    /// Whether its daemons are launched as users do: with the kernel's programs, and the MTU that goes with them.
    pub(super) fn is_launched_as_usual(self) -> bool {
        Part::Paths.contestants().contains(&self)
    }

    /// The path that its daemons are asked for.
    pub(super) fn encrypted_path(self) -> Option<&'static str> {
        if matches!(self, Self::WeftByWireguard | Self::WeftByWireguardBridged) {
            return Some("wireguard");
        }
        let by_sleeve = [Self::WeftEncrypted, Self::WeftSecretbox, Self::WeftBySleeve];
        by_sleeve.contains(&self).then_some("sleeve")
    }

    /// The ciphers its daemons are told to offer, whatever the user's own environment says.
    pub(super) const fn sleeve_cipher(self) -> Option<&'static str> {
        match self {
            Self::BeforeEncrypted
            | Self::WeftEncrypted
            | Self::WeftByDefault
            | Self::WeftBySleeve
            | Self::WeftByWireguardBridged
            | Self::WeftByWireguard => Some("auto"),
            Self::WeftSecretbox => Some("secretbox"),
            Self::Raw
            | Self::Vxlan
            | Self::BeforePlain
            | Self::WeftPlain
            | Self::WeftFastdp
            | Self::OriginalPlain
            | Self::OriginalEncrypted
            | Self::WeftWireguard
            | Self::WeftWireguardNarrow
            | Self::WireguardGo
            | Self::Gotatun
            | Self::Boringtun
            | Self::Nebula => None,
        }
    }
}

/// A row of Weft and the row it stands beside.
#[derive(Debug, Clone, Copy)]
pub(super) struct Comparison {
    /// What is compared, for the reader.
    pub(super) words: &'static str,
    pub(super) weft: Contestant,
    pub(super) other: Contestant,
}

impl Comparison {
    pub(super) const ALL: [Self; 17] = [
        Self::PLAIN,
        Self::ENCRYPTED,
        Self::SECRETBOX,
        Self::BEFORE_PLAIN,
        Self::BEFORE,
        Self::VXLAN,
        Self::WIREGUARD_GO,
        Self::GOTATUN,
        Self::BORINGTUN,
        Self::NEBULA,
        Self::SLEEVE,
        Self::FASTDP,
        Self::PATH_TO_ORIGINAL,
        Self::PATH_TO_ALONE,
        Self::DEFAULT_TO_ORIGINAL,
        Self::DEFAULT_TO_SLEEVE,
        Self::DEFAULT_TO_WIREGUARD,
    ];

    pub(super) const PATH_TO_ORIGINAL: Self = Self {
        words: "Weft by WireGuard to the encrypted original",
        weft: Contestant::WeftByWireguard,
        other: Contestant::OriginalEncrypted,
    };

    pub(super) const PATH_TO_ALONE: Self = Self {
        words: "Weft by WireGuard to `weft wg` alone",
        weft: Contestant::WeftByWireguard,
        other: Contestant::WeftWireguardNarrow,
    };

    pub(super) const DEFAULT_TO_ORIGINAL: Self = Self {
        words: "The default path to the encrypted original",
        weft: Contestant::WeftByDefault,
        other: Contestant::OriginalEncrypted,
    };

    pub(super) const DEFAULT_TO_SLEEVE: Self = Self {
        words: "The default path to sleeve",
        weft: Contestant::WeftByDefault,
        other: Contestant::WeftBySleeve,
    };

    pub(super) const DEFAULT_TO_WIREGUARD: Self = Self {
        words: "The default path to WireGuard",
        weft: Contestant::WeftByDefault,
        other: Contestant::WeftByWireguard,
    };

    pub(super) const FASTDP: Self = Self {
        words: "Weft's fast datapath to the kernel's VXLAN",
        weft: Contestant::WeftFastdp,
        other: Contestant::Vxlan,
    };

    pub(super) const WIREGUARD_GO: Self = Self {
        words: "`weft wg` to wireguard-go",
        weft: Contestant::WeftWireguard,
        other: Contestant::WireguardGo,
    };

    pub(super) const GOTATUN: Self = Self {
        words: "`weft wg` to GotaTun",
        weft: Contestant::WeftWireguard,
        other: Contestant::Gotatun,
    };

    pub(super) const BORINGTUN: Self = Self {
        words: "`weft wg` to BoringTun",
        weft: Contestant::WeftWireguard,
        other: Contestant::Boringtun,
    };

    pub(super) const NEBULA: Self = Self {
        words: "`weft wg` to Nebula",
        weft: Contestant::WeftWireguard,
        other: Contestant::Nebula,
    };

    pub(super) const SLEEVE: Self = Self {
        words: "`weft wg` to the sleeve with secretbox",
        weft: Contestant::WeftWireguard,
        other: Contestant::WeftSecretbox,
    };

    pub(super) const PLAIN: Self = Self {
        words: "Weft's sleeve to the original's, plain",
        weft: Contestant::WeftPlain,
        other: Contestant::OriginalPlain,
    };

    pub(super) const ENCRYPTED: Self = Self {
        words: "Weft's sleeve to the original's, encrypted",
        weft: Contestant::WeftEncrypted,
        other: Contestant::OriginalEncrypted,
    };

    pub(super) const SECRETBOX: Self = Self {
        words: "Weft's sleeve to the original's, encrypted, with the original's cipher",
        weft: Contestant::WeftSecretbox,
        other: Contestant::OriginalEncrypted,
    };

    pub(super) const BEFORE_PLAIN: Self = Self {
        words: "Weft to the Weft before, plain",
        weft: Contestant::WeftPlain,
        other: Contestant::BeforePlain,
    };

    pub(super) const BEFORE: Self = Self {
        words: "Weft to the Weft before, encrypted",
        weft: Contestant::WeftEncrypted,
        other: Contestant::BeforeEncrypted,
    };

    pub(super) const VXLAN: Self = Self {
        words: "Weft's sleeve, encrypted, to the kernel's VXLAN in clear",
        weft: Contestant::WeftEncrypted,
        other: Contestant::Vxlan,
    };
}

/// Of `tcp` and `relay`; the goals name them.
pub(super) const ONE_STREAM: Column = Column::new("1 stream, Gbit/s", 2)
    .of_raw()
    .ratio(Ratio::Times("the throughput with one stream"));
pub(super) const CPU_PER_GBIT: Column =
    Column::new("CPU-s per Gbit", 3).ratio(Ratio::Of("the CPU time per gigabit"));
pub(super) const TRIP: Column = Column::new("round trip, µs", 0).ratio(Ratio::Of("the round trip"));

/// Of `trips` alone.
const SLOW_TRIP: Column = Column::new("99th percentile, µs", 0);
const CPU_PER_TRIP: Column =
    Column::new("CPU-s per million trips", 0).ratio(Ratio::Of("the CPU time per trip"));

/// Of `tcp` alone; the goals name them.
pub(super) const FOUR_STREAMS: Column = Column::new("4 streams, Gbit/s", 2)
    .of_raw()
    .ratio(Ratio::Times("the throughput with four"));
pub(super) const CPU_FOUR: Column = Column::new("CPU-s per Gbit, 4 streams", 3)
    .ratio(Ratio::Of("the CPU time per gigabit with four"));

const EIGHT_STREAMS: Column = Column::new("8 streams, Gbit/s", 2)
    .of_raw()
    .ratio(Ratio::Times("the throughput"));
const DELIVERED: Column =
    Column::new("delivered, 1,000/s", 1).ratio(Ratio::Times("the packets delivered"));
const OFFERED: Column = Column::new("offered, 1,000/s", 1);
const GOODPUT: Column = Column::new("goodput, Mbit/s", 1);
const LOST: Column = Column::new("lost, %", 1);
const FLOWS: Column = Column::new("flows seen", 0);
const CPU_PER_MILLION: Column =
    Column::new("CPU-s per million delivered", 2).ratio(Ratio::Of("the CPU time per packet"));
/// Of `overhead` alone; the goals name them.
pub(super) const PACKET_RATE: Column = Column::new("1 stream, 1,000 packets/s", 0);
pub(super) const CIPHER: Column = Column::new("cipher, CPU ns per packet", 0);
pub(super) const REST: Column = Column::new("all else, CPU ns per packet", 0)
    .ratio(Ratio::Of("the CPU time per packet besides the cipher"));

/// Of `paths` alone.
const IN_TURNS: Column = Column::new("1 stream in turns, Gbit/s", 2);
pub(super) const OF_ALONE: Column = Column::new("of `weft wg`'s in that round", 3);

/// Of `mixed` alone.
const TO_A: Column = Column::new("to A, Gbit/s", 2).ratio(Ratio::Times("the throughput to A"));
const TO_C: Column = Column::new("to C, Gbit/s", 2);
pub(super) const TO_A_AT_ONCE: Column =
    Column::new("both: to A", 2).ratio(Ratio::Times("that to A beside C"));
const TO_C_AT_ONCE: Column = Column::new("both: to C", 2);

/// Of `fastdp` alone.
const CPU_PACED: Column = Column::new("CPU-s per Gbit, paced", 4);
pub(super) const CPU_OF_VXLAN: Column = Column::new("of kernel VXLAN's in that round", 3);
pub(super) const LOST_STEADY: Column = Column::new("lost at 37,000/s, %", 2);
pub(super) const LOST_HALF: Column = Column::new("lost at half of raw, %", 2);

const COUNTED: Column = Column::new("counted CPU of all", 2);

#[cfg(test)]
mod tests;
