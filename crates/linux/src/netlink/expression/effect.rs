//! Works out what a rule can do to all packets that `br_netfilter` shows it between two addresses of one subnet.
//!
//! Only the interfaces and the prefix of those packets are known. A condition on anything else may or may not hold,
//! and an expression that is not known to be a condition counts as an action.

use std::net::IpAddr;

use wire::Cidr;

use super::*;

/// The packets that a bridge carries within a subnet, at one hook.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Bridged<'a> {
    /// The bridge's name and interface index.
    pub(crate) bridge: (&'a str, u32),
    pub(crate) subnet: Cidr,
    /// `NF_INET_*`.
    pub(crate) hook: i32,
}

/// What a rule does to those packets.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// None of them matches.
    None,
    /// It may drop, change, log or count one.
    Acts,
    /// It only decides which rule comes next: for all of them, or perhaps for some.
    Steers { way: Way, is_certain: bool },
}

/// A verdict that leaves a packet as it is.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Way {
    Accept,
    Return,
    Jump(String),
    Goto(String),
}

/// A byte of which only some bits are known.
#[derive(Debug, Clone, Copy, Default)]
struct Bits {
    value: u8,
    known: u8,
}

/// The register that was written last, and its content.
type Loaded = (u32, Vec<Bits>);

/// What one expression does.
enum Step {
    /// It fills a register, perhaps with an unknown value.
    Load(Option<Loaded>),
    /// It ends the rule unless a condition holds. `None` means that this depends on the packet.
    Test(Option<bool>),
    Steer(Way),
    Act,
}

/// The matches of iptables that only test the packet.
const PLAIN_MATCHES: [&str; 15] = [
    "addrtype",
    "connmark",
    "conntrack",
    "hl",
    "icmp",
    "icmp6",
    "iprange",
    "limit",
    "mark",
    "multiport",
    "physdev",
    "set",
    "state",
    "tcp",
    "udp",
];

impl Bridged<'_> {
    /// Returns the effect of the rule with this list of expressions.
    pub(crate) fn effect_of(&self, list: &[u8]) -> Effect {
        let mut loaded = None;
        let mut is_certain = true;
        for (name, data) in steps(list) {
            match self.step(&name, data, loaded.as_ref()) {
                Step::Load(next) => {
                    // A load that fails ends the rule.
                    is_certain &= next.is_some();
                    loaded = next;
                }
                Step::Test(Some(false)) => return Effect::None,
                Step::Test(holds) => is_certain &= holds.is_some(),
                Step::Steer(way) => return Effect::Steers { way, is_certain },
                Step::Act => return Effect::Acts,
            }
        }
        // A rule without a verdict is there to count.
        Effect::Acts
    }

    fn step(&self, name: &str, data: &[u8], loaded: Option<&Loaded>) -> Step {
        let register = number(data, FIRST_REGISTER);
        let load = |bits: Option<Vec<Bits>>| Step::Load(register.zip(bits));
        let input = loaded.filter(|(own, _)| Some(*own) == register);
        let input = input.map(|(_, bits)| bits.as_slice());

        match name {
            "counter" => Step::Test(Some(true)),
            "cmp" => Step::Test(input.and_then(|input| compared(data, input))),
            "range" | "limit" => Step::Test(None),
            "lookup" if find(data, LOOKUP_DESTINATION).is_none() => Step::Test(None),
            "match" => iptables_match(data),
            "bitwise" => {
                let output = input.and_then(|input| masked(data, input));
                Step::Load(number(data, BITWISE_DESTINATION).zip(output))
            }
            "immediate" if register == Some(VERDICT_REGISTER) => {
                way(data).map_or(Step::Act, Step::Steer)
            }
            // Without that register, these store a value.
            _ if register.is_none() => Step::Act,
            "meta" => load(self.meta(data)),
            "payload" => load(self.payload(data)),
            "fib" => load(destination_type(data)),
            "ct" | "exthdr" | "immediate" => load(None),
            _ => Step::Act,
        }
    }

    fn meta(&self, data: &[u8]) -> Option<Vec<Bits>> {
        let (name, index) = self.bridge;
        let mut name = name.as_bytes().to_vec();
        name.resize(libc::IFNAMSIZ, 0);

        let has_input = self.hook != libc::NF_INET_POST_ROUTING;
        let has_output = self.hook != libc::NF_INET_PRE_ROUTING;
        Some(match number(data, KEY)? {
            META_INPUT_NAME if has_input => exactly(&name),
            META_OUTPUT_NAME if has_output => exactly(&name),
            META_INPUT_INDEX if has_input => exactly(&index.to_ne_bytes()),
            META_OUTPUT_INDEX if has_output => exactly(&index.to_ne_bytes()),
            META_IP_VERSION if self.subnet.is_ipv6() => exactly(&[NFPROTO_IPV6]),
            META_IP_VERSION => exactly(&[NFPROTO_IPV4]),
            _ => return None,
        })
    }

    fn payload(&self, data: &[u8]) -> Option<Vec<Bits>> {
        if number(data, PAYLOAD_HEADER)? != NETWORK_HEADER {
            return None;
        }

        // The header ends with the source and the destination.
        let (before, address) = match self.subnet.address() {
            IpAddr::V4(address) => (12, address.octets().to_vec()),
            IpAddr::V6(address) => (8, address.octets().to_vec()),
        };
        let mask = (!u128::MAX.unbounded_shr(self.subnet.prefix_len().into())).to_be_bytes();
        let address = address.into_iter().zip(mask);
        let address = Vec::from_iter(address.map(|(value, known)| Bits { value, known }));
        let header = [vec![Bits::default(); before], address.clone(), address].concat();

        let rest = header.get(number(data, PAYLOAD_OFFSET)? as usize..)?;
        Some(rest.get(..number(data, PAYLOAD_LENGTH)? as usize)?.to_vec())
    }
}

/// No packet is for this host, because those go to the bridge's own MAC address, and are not bridged.
fn destination_type(data: &[u8]) -> Option<Vec<Bits>> {
    let is_asked = number(data, FIB_RESULT)? == FIB_ADDRESS_TYPE
        && number(data, FIB_FLAGS)? == FIB_BY_DESTINATION;
    let unicast = u32::from(libc::RTN_UNICAST).to_ne_bytes();
    is_asked.then(|| exactly(&unicast))
}

fn iptables_match(data: &[u8]) -> Step {
    // `struct xt_addrtype_info_v1` for `--dst-type LOCAL`: no source type, and no flags.
    let to_local = [0, 1_u16 << libc::RTN_LOCAL, 0, 0].map(u16::to_ne_bytes);
    let is_to_local = number(data, XT_REVISION) == Some(1)
        && find(data, XT_INFO) == Some(to_local.as_flattened());

    match string(data, XT_NAME).unwrap_or_default().as_str() {
        "comment" => Step::Test(Some(true)),
        "addrtype" if is_to_local => Step::Test(Some(false)),
        name if PLAIN_MATCHES.contains(&name) => Step::Test(None),
        _ => Step::Act,
    }
}

/// Where a rule that translates destinations leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Address(IpAddr),
    /// A range, or the result of a map.
    Anywhere,
}

/// Returns the target of the rule with this list of expressions, if it changes the destination address.
pub(crate) fn dnat_target(list: &[u8], is_ipv6: bool) -> Option<Target> {
    let (name, data) = steps(list).find(|(name, _)| name == "nat" || name == "target")?;
    let address = if name == "nat" {
        let register = number(data, NAT_ADDRESS)?;
        if number(data, NAT_TYPE)? != NAT_DESTINATION {
            return None;
        }
        let is_single = number(data, NAT_LAST_ADDRESS).is_none_or(|last| last == register);
        let constant = steps(list).find(|(name, data)| {
            name == "immediate" && number(data, FIRST_REGISTER) == Some(register)
        });
        let bytes = constant.and_then(|(_, data)| value(data, IMMEDIATE_DATA));
        bytes.filter(|_| is_single)
    } else if matches!(string(data, XT_NAME)?.as_str(), "DNAT" | "NETMAP") {
        iptables_target(data, is_ipv6)
    } else {
        return None;
    };

    let address = address.and_then(|bytes| {
        let ipv4 = <[u8; 4]>::try_from(&bytes[..]).map(IpAddr::from);
        ipv4.or_else(|_| <[u8; 16]>::try_from(&bytes[..]).map(IpAddr::from))
            .ok()
    });
    Some(address.map_or(Target::Anywhere, Target::Address))
}

/// Returns the only address in a `struct nf_nat_range`, which has flags, and then the first and the last address.
fn iptables_target(data: &[u8], is_ipv6: bool) -> Option<Vec<u8>> {
    let range = find(data, XT_INFO).filter(|_| number(data, XT_REVISION) >= Some(1))?;
    let length = if is_ipv6 { 16 } else { 4 };
    let (first, last) = (range.get(4..4 + length)?, range.get(20..20 + length)?);
    (first == last).then(|| first.to_vec())
}

/// Returns the name and the attributes of each expression in a list.
fn steps(list: &[u8]) -> impl Iterator<Item = (String, &[u8])> {
    attributes(list).map(|(_, all)| {
        let name = string(all, EXPRESSION_NAME).unwrap_or_default();
        (name, find(all, EXPRESSION_DATA).unwrap_or_default())
    })
}

fn exactly(bytes: &[u8]) -> Vec<Bits> {
    Vec::from_iter(bytes.iter().map(|&value| Bits { value, known: !0 }))
}

/// Returns whether a `cmp` holds, if the known bits decide that.
fn compared(data: &[u8], input: &[Bits]) -> Option<bool> {
    let holds_if_equal = match number(data, CMP_OPERATOR)? {
        EQUAL => true,
        NOT_EQUAL => false,
        _ => return None,
    };
    let wanted = value(data, CMP_DATA)?;
    let input = input.get(..wanted.len())?;

    let mut pairs = input.iter().zip(wanted);
    if pairs.any(|(bits, byte)| (bits.value ^ byte) & bits.known != 0) {
        return Some(!holds_if_equal);
    }
    let is_known = input.iter().all(|bits| bits.known == !0);
    is_known.then_some(holds_if_equal)
}

/// Returns the result of a `bitwise`. A shift has no mask.
fn masked(data: &[u8], input: &[Bits]) -> Option<Vec<Bits>> {
    let (mask, flips) = (value(data, BITWISE_MASK)?, value(data, BITWISE_XOR)?);
    let apply = |((bits, mask), flips): ((&Bits, u8), u8)| Bits {
        value: (bits.value & mask) ^ flips,
        known: bits.known | !mask,
    };
    Some(input.iter().zip(mask).zip(flips).map(apply).collect())
}

fn way(data: &[u8]) -> Option<Way> {
    let all = find(find(data, IMMEDIATE_DATA)?, DATA_VERDICT)?;
    Some(match number(all, VERDICT_CODE)?.cast_signed() {
        libc::NF_ACCEPT => Way::Accept,
        libc::NFT_RETURN => Way::Return,
        libc::NFT_JUMP => Way::Jump(string(all, VERDICT_CHAIN)?),
        libc::NFT_GOTO => Way::Goto(string(all, VERDICT_CHAIN)?),
        _ => return None,
    })
}

/// `NFTA_MATCH_*` and `NFTA_TARGET_*`.
const XT_NAME: u16 = 1;
const XT_REVISION: u16 = 2;
const XT_INFO: u16 = 3;
/// `NFTA_NAT_REG_ADDR_MAX`.
const NAT_LAST_ADDRESS: u16 = 4;
/// `NFT_META_OIF`.
const META_OUTPUT_INDEX: u32 = 5;

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use proptest::prelude::*;

    use super::*;

    fn effect(subnet: Cidr, matches: &[Match<'_>], action: Action) -> Effect {
        let packets = Bridged {
            bridge: ("weave", 7),
            subnet,
            hook: libc::NF_INET_FORWARD,
        };
        packets.effect_of(&encode_rule(1, matches, action)[4..])
    }

    fn subnet() -> impl Strategy<Value = Cidr> {
        // Few different addresses, so that subnets often overlap.
        (0..64_u32, 0..=8_u8).prop_map(|(bits, length)| {
            let cidr = Cidr::new(Ipv4Addr::from(bits << 26).into(), length);
            cidr.expect("the length fits").network()
        })
    }

    proptest! {
        #[test]
        fn a_rule_for_a_destination_matches_no_some_or_all_packets(own in subnet(), theirs in subnet()) {
            let wanted = match own.overlaps(&theirs) {
                false => Effect::None,
                true => Effect::Steers { way: Way::Accept, is_certain: theirs.prefix_len() <= own.prefix_len() },
            };
            prop_assert_eq!(effect(own, &[Match::Destination(theirs)], Action::Accept), wanted);
        }

        #[test]
        fn a_damaged_rule_is_read_without_a_panic(own in subnet(), at: prop::sample::Index, byte: u8) {
            let dnat = Action::Dnat(Ipv4Addr::LOCALHOST, Some(1));
            let mut rule = encode_rule(1, &[Match::Destination(own), Match::InputIndex(7)], dnat)[4..].to_vec();
            *at.get_mut(&mut rule) = byte;
            dnat_target(&rule, false);
            let effect = Bridged { bridge: ("weave", 7), subnet: own, hook: libc::NF_INET_FORWARD }.effect_of(&rule);
            prop_assert!(matches!(effect, Effect::None | Effect::Acts));
        }
    }
}
