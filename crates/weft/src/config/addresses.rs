//! Converts the IPAM flags to their configuration (docs/protocol/ipam.md 1 and 4), and checks the range against the routes of
//! this host.

use std::time::Duration;

use anyhow::Context;
use daemon::base::config::IpamOptions;
use daemon::state::reset::{has_state, remembered_bridge};
use ipam::Init;
use ipam::address::Subnet;
use linux::network::overlap;
use wire::{IPV6_MTU_MIN_BYTES, IpFamilies, PeerName};

use crate::base::error::Failure;
use crate::base::variables::state_dir;
use crate::cli::args::DaemonArgs;
use crate::cli::args::daemon::{AddressFlags, DEFAULT_RANGE};

/// The shortest absence after which a peer's ranges may be taken over. A reboot must not count as one.
const RECLAIM_MIN: Duration = Duration::from_secs(10);

/// Returns the IPAM configuration, or `None` if IPAM is off.
pub(crate) fn options(flags: &AddressFlags) -> Result<Option<IpamOptions>, Failure> {
    let fatal = |message: String| Failure::exit(1, message);
    let default_subnet = unless_empty(&flags.ipalloc_default_subnet);
    let init = unless_empty(&flags.ipalloc_init);
    let range = flags.ipalloc_range.as_deref().unwrap_or(DEFAULT_RANGE);
    if range.is_empty() {
        let dependent_flags = [
            (init, "--ipalloc-init"),
            (default_subnet, "--ipalloc-default-subnet"),
        ];
        if let Some((_, flag)) = dependent_flags.iter().find(|(value, _)| value.is_some()) {
            return Err(fatal(format!("{flag} specified without --ipalloc-range.")));
        }
        return Ok(None);
    }

    let subnet = |text: &str| {
        if text.parse::<std::net::Ipv4Addr>().is_ok() {
            // Weave Net's message comes first.
            let message = format!(
                "invalid CIDR address: {text} has no prefix length; add one, as in {text}/16"
            );
            return Err(fatal(message));
        }
        text.parse::<Subnet>()
            .map_err(|error| fatal(error.to_string()))
    };
    let universe = subnet(range)?;
    let default_subnet = default_subnet.map_or(Ok(universe), subnet)?;
    if !default_subnet.range().overlaps(universe.range()) {
        return Err(fatal(format!(
            "IP address allocation default subnet {default_subnet} \
             does not overlap with allocation range {universe}"
        )));
    }

    let init = init_mode(init.unwrap_or("consensus"))
        .map_err(|error| fatal(format!("Unable to parse --ipalloc-init: {error}")))?;

    let reclaim_after = flags.reclaim_after.as_deref();
    let reclaim_after = reclaim_after
        .filter(|text| !matches!(*text, "" | "0" | "never"))
        .map(|text| super::duration_of(text, RECLAIM_MIN))
        .transpose()
        .map_err(|error| fatal(format!("invalid --reclaim-after: {error}")))?;

    Ok(Some(IpamOptions {
        universe,
        default_subnet,
        init,
        reclaim_after,
    }))
}

/// Returns the address families of containers, whose interfaces have this MTU.
pub(crate) fn families(args: &DaemonArgs, mtu_bytes: u32) -> Result<IpFamilies, Failure> {
    let is_only = args.addresses.ipv6_only;
    let prefix = unless_empty(&args.addresses.ipv6_prefix)
        .map(str::parse)
        .transpose();
    let mistake = match prefix {
        Err(error) => format!("invalid --ipv6-prefix: {error}"),
        Ok(None) if is_only => "--ipv6-only needs --ipv6-prefix".to_owned(),
        Ok(None) => return Ok(IpFamilies::Ipv4),
        Ok(Some(_)) if mtu_bytes < IPV6_MTU_MIN_BYTES => format!(
            "--ipv6-prefix needs an --mtu of at least {IPV6_MTU_MIN_BYTES}, not {mtu_bytes}; Weft splits packets for narrower paths itself"
        ),
        Ok(Some(_)) if is_only && !args.names.no_dns => {
            "--ipv6-only is for Kubernetes, and needs --no-dns: Weft's DNS server always gives A records".to_owned()
        }
        Ok(Some(prefix)) if is_only => return Ok(IpFamilies::Ipv6Only(prefix)),
        Ok(Some(prefix)) => return Ok(IpFamilies::DualStack(prefix)),
    };
    Err(Failure::exit(1, mistake))
}

fn unless_empty(text: &Option<String>) -> Option<&str> {
    text.as_deref().filter(|text| !text.is_empty())
}

fn init_mode(text: &str) -> Result<Init, String> {
    let (mode, parameter) = match text.split_once('=') {
        Some((mode, parameter)) => (mode, Some(parameter)),
        None => (text, None),
    };
    match (mode, parameter) {
        ("consensus", None) => Ok(Init::Consensus(None)),
        ("consensus", Some(count)) => match count.parse::<usize>() {
            Ok(count) => Ok(Init::Consensus((count > 0).then_some(count))),
            Err(_) => Err(format!(
                "bad consensus parameter: strconv.Atoi: parsing {count:?}: invalid syntax"
            )),
        },
        ("seed", None | Some("")) => Err("seed mode requires peer name list".to_owned()),
        ("seed", Some(names)) => seeds(names).map(Init::Seed),
        ("observer", None) => Ok(Init::Observer),
        ("observer", Some(_)) => Err("observer mode takes no parameter".to_owned()),
        _ => Err(format!("unknown mode: {mode}")),
    }
}

fn seeds(names: &str) -> Result<Vec<PeerName>, String> {
    let parsed: Result<Vec<PeerName>, _> = names.split(',').map(str::parse).collect();
    let mut seeds =
        parsed.map_err(|error| format!("bad seed parameter: error parsing peer names: {error}"))?;
    seeds.sort_unstable();
    seeds.dedup();
    Ok(seeds)
}

/// Looks for routes of this host that overlap the range. For the default range that is an error, which suggests a free range.
/// For a range that the user chose, this returns a warning.
pub(crate) fn check_routes(
    flags: &AddressFlags,
    options: &IpamOptions,
    bridge: &str,
) -> Result<Option<String>, Failure> {
    let universe = options.universe;
    let range = universe.cidr(universe.base()).into();
    let mut routes = overlap::routes_overlapping(range, bridge).context("reading routes")?;
    if !routes.is_empty() && has_state(&state_dir()) {
        // After a change of the bridge, the daemon removes the former one with its routes.
        let former = remembered_bridge(&state_dir());
        routes.retain(|route| route.interface.as_ref() != Some(&former));
    }
    let Some(first) = routes.first() else {
        return Ok(None);
    };

    let more = match routes.len() - 1 {
        0 => String::new(),
        more => format!(" (and {more} more)"),
    };
    if flags.ipalloc_range.is_some() {
        return Ok(Some(format!(
            "WARNING: Specified --ipalloc-range {universe} overlaps with existing route on host: \
             {first}{more}.\nContainers may be unable to reach hosts on that route."
        )));
    }

    let free = overlap::free_range(universe.prefix_len(), bridge)
        .ok()
        .flatten();
    let advice = match free {
        Some(free) => format!("--ipalloc-range={free}, which is free here"),
        None => "an --ipalloc-range of your own".to_owned(),
    };
    Err(Failure::exit(
        1,
        format!(
            "ERROR: Default --ipalloc-range {universe} overlaps with existing route on host.\n\
             The route is {first}{more}. Launch with {advice}, on all hosts; \
             or with {universe} if that is what you want."
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::argv0::CalledAs;
    use crate::cli::args::Verb;
    use crate::cli::args::parse::{Invocation, parse};

    fn flags(words: &[&str]) -> AddressFlags {
        let words = [&["daemon"], words].concat();
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        match parse(CalledAs::Weave, &words, &|_| None) {
            Ok(Invocation {
                verb: Verb::Daemon(args),
                ..
            }) => args.addresses,
            Ok(_) => panic!("another verb"),
            Err(wrong) => panic!("{:?}", wrong.mistake),
        }
    }

    fn accepted(words: &[&str]) -> Option<IpamOptions> {
        options(&flags(words)).expect("valid")
    }

    fn refusal(words: &[&str]) -> String {
        match options(&flags(words)).err() {
            Some(Failure::Exit { message, code: 1 }) => message,
            Some(other) => format!("other failure: {other}"),
            None => "accepted".to_owned(),
        }
    }

    #[test]
    fn the_default_is_the_standard_range_with_consensus() {
        let options = accepted(&[]).expect("on");
        assert_eq!(options.universe.to_string(), DEFAULT_RANGE);
        assert_eq!(options.default_subnet, options.universe);
        assert_eq!(options.init, Init::Consensus(None));
        assert_eq!(options.reclaim_after, None);
    }

    #[test]
    fn an_empty_range_switches_allocation_off_and_the_old_name_still_works() {
        assert!(accepted(&["--ipalloc-range="]).is_none());
        assert!(accepted(&["--iprange="]).is_none());
        let options = accepted(&["--iprange", "10.2.0.0/16"]).expect("on");
        assert_eq!(options.universe.to_string(), "10.2.0.0/16");
    }

    #[test]
    fn init_modes_are_weave_nets() {
        let init = |text: &str| accepted(&["--ipalloc-init", text]).expect("on").init;
        assert_eq!(init("consensus"), Init::Consensus(None));
        assert_eq!(init("consensus=3"), Init::Consensus(Some(3)));
        assert_eq!(init("consensus=0"), Init::Consensus(None));
        assert_eq!(init("observer"), Init::Observer);
        let names = [1, 2].map(PeerName::from_u64).to_vec();
        assert_eq!(init("seed=::2,::1,00:00:00:00:00:02"), Init::Seed(names));
    }

    #[test]
    fn errors_have_weave_nets_texts() {
        let cases: [(&[&str], &str); 13] = [
            (
                &["--ipalloc-init=foo"],
                "Unable to parse --ipalloc-init: unknown mode: foo",
            ),
            (
                &["--ipalloc-init=seed"],
                "Unable to parse --ipalloc-init: seed mode requires peer name list",
            ),
            (
                &["--ipalloc-init=seed=a,b"],
                "Unable to parse --ipalloc-init: bad seed parameter: error parsing peer names: \
                 invalid peer name format: \"a\"",
            ),
            (
                &["--ipalloc-init=observer=1"],
                "Unable to parse --ipalloc-init: observer mode takes no parameter",
            ),
            (
                &["--ipalloc-init=consensus=x"],
                "Unable to parse --ipalloc-init: bad consensus parameter: strconv.Atoi: \
                 parsing \"x\": invalid syntax",
            ),
            (
                &["--ipalloc-range=", "--ipalloc-init=observer"],
                "--ipalloc-init specified without --ipalloc-range.",
            ),
            (
                &["--ipalloc-range=", "--ipalloc-default-subnet=10.2.0.0/16"],
                "--ipalloc-default-subnet specified without --ipalloc-range.",
            ),
            (
                &["--ipalloc-default-subnet=10.2.0.0/16"],
                "IP address allocation default subnet 10.2.0.0/16 does not overlap with \
                 allocation range 10.32.0.0/12",
            ),
            (
                &["--ipalloc-range=10.2.0.1/16"],
                "invalid subnet - bits after network prefix are not all zero: 10.2.0.1/16",
            ),
            (
                &["--ipalloc-range=10.2.0.1/31"],
                "invalid subnet - smaller than minimum size 4: 10.2.0.1/31",
            ),
            (&["--ipalloc-range=bogus"], "invalid CIDR address: bogus"),
            (
                &["--ipalloc-range=fe80::/64"],
                "invalid Non-IPv4 address not supported: fe80::/64",
            ),
            (
                &["--reclaim-after=5"],
                "invalid --reclaim-after: \"5\": give a duration such as 10m, 12h or 7d",
            ),
        ];
        for (words, expected) in cases {
            assert_eq!(refusal(words), expected, "{words:?}");
        }
    }

    #[test]
    fn reclaim_after_accepts_any_duration_unit() {
        let after = |text: &str| {
            let options = accepted(&["--reclaim-after", text]).expect("on");
            options.reclaim_after.map(|after| after.as_secs())
        };
        assert_eq!(after("90s"), Some(90));
        assert_eq!(after("10m"), Some(600));
        assert_eq!(after("12h"), Some(43_200));
        assert_eq!(after("7d"), Some(604_800));
        assert_eq!(after("0"), None);
        assert!(refusal(&["--reclaim-after=1s"]).ends_with("shorter than 10s"));
        assert!(refusal(&["--reclaim-after=1µ"]).contains("give a duration"));
    }
}
