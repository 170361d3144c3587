//! IPsec security associations and policies by XFRM netlink, for the one mode that Weft uses: ESP transport over IPv4.
//!
//! Layouts: `linux/xfrm.h`. Weft recognises its own by their request id, which also binds a policy to its associations.

use std::io;
use std::net::Ipv4Addr;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use netlink_sys::protocols::NETLINK_XFRM;
use zeroize::Zeroizing;

use super::generic::find;
use super::raw::{self, head, record};

const REQUEST_ID: [u8; 4] = u32::from_be_bytes(*b"weft").to_ne_bytes();
const INET: [u8; 2] = (libc::AF_INET as u16).to_ne_bytes();
const ESP: u8 = 50;
const UDP: u8 = 17;
/// Limits of bytes and packets, soft and hard: none.
const UNLIMITED: [u8; 32] = [0xff; 32];
const EXTENDED_SEQUENCE_NUMBERS: u8 = 128;
const REPLAY_WINDOW_PACKETS: u32 = 256;
const ICV_BITS: u32 = 128;

// Messages.
const NEW_ASSOCIATION: u16 = 16;
const DELETE_ASSOCIATION: u16 = 17;
const GET_ASSOCIATION: u16 = 18;
const NEW_POLICY: u16 = 19;
const DELETE_POLICY: u16 = 20;
const GET_POLICY: u16 = 21;
// Attributes.
const TEMPLATE: u16 = 5;
const AEAD: u16 = 18;
const MARK: u16 = 21;
const REPLAY_STATE: u16 = 23;
/// The mark and mask of Weave Net's policies (docs/protocol/fastdp.md 4.4).
const WEAVE_MARK: u32 = 0x2_0000;

/// An IPsec security association (SA), which protects one direction between two hosts.
pub struct Association<'k> {
    /// The address of the host that encrypts and sends.
    pub from: Ipv4Addr,
    /// The address of the host that receives and decrypts.
    pub to: Ipv4Addr,
    /// Security parameters index, chosen by the receiver.
    pub spi: u32,
    /// The 32-byte AES-256-GCM key, followed by the 4-byte salt (RFC 4106, 8.1).
    pub key: &'k [u8; 36],
}

/// Whether an IPsec policy applies to incoming or to outgoing packets.
#[derive(Clone, Copy)]
pub(crate) enum Direction {
    In = 0,
    Out = 1,
}

/// A handle of a security association or policy in the kernel, kept as the netlink message that deletes it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct XfrmHandle {
    kind: u16,
    id: Vec<u8>,
}

impl XfrmHandle {
    /// Returns the handle for a `struct xfrm_usersa_info`, if it is Weft's.
    fn association(state: &[u8]) -> Option<Self> {
        (state.get(208..212)? == REQUEST_ID).then(|| Self {
            kind: DELETE_ASSOCIATION,
            id: [&state[56..76], &INET, &[ESP, 0]].concat(),
        })
    }

    /// Returns the handle for a `struct xfrm_userpolicy_info` and its template, if it is Weft's.
    fn policy(policy: &[u8]) -> Option<Self> {
        let template = policy.get(168..)?.strip_prefix(&head(TEMPLATE, 64)[..])?;
        (template.get(44..48)? == REQUEST_ID).then(|| Self {
            kind: DELETE_POLICY,
            id: record(64, &[(0, &policy[..56]), (60, &[policy[160]])]).to_vec(),
        })
    }

    /// Deletes the security association or policy from the kernel. It is not an error if it is already gone.
    pub(crate) fn remove(&self) -> io::Result<()> {
        match exchange(self.kind, NLM_F_ACK, &self.id, |_| {}) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH)) => {
                Ok(())
            }
            done => done,
        }
    }
}

impl Association<'_> {
    /// Installs the association in the kernel (docs/protocol/fastdp.md 4.4).
    pub(crate) fn add(&self) -> io::Result<XfrmHandle> {
        let state = self.state();
        let key_bits = 8 * self.key.len() as u32;
        let cipher = record(
            108,
            &[
                (0, b"rfc4106(gcm(aes))"),
                (64, &key_bits.to_ne_bytes()),
                (68, &ICV_BITS.to_ne_bytes()),
                (72, self.key),
            ],
        );
        let [words, window] =
            [REPLAY_WINDOW_PACKETS / 32, REPLAY_WINDOW_PACKETS].map(u32::to_ne_bytes);
        let replay = record(24, &[(0, &words), (20, &window)]);
        let parts = [
            &state[..],
            &head(AEAD, 108),
            &cipher,
            &head(REPLAY_STATE, 24),
            &replay,
        ];
        exchange(
            NEW_ASSOCIATION,
            NLM_F_ACK,
            &Zeroizing::new(parts.concat()),
            |_| {},
        )?;
        Ok(XfrmHandle::association(&state).expect("it is ours"))
    }

    /// Returns the handles that the association and [its policy](Self::add_policy) have once they are installed.
    pub(crate) fn handles(&self, direction: Direction, udp_port: u16) -> [XfrmHandle; 2] {
        let policy = XfrmHandle::policy(&self.policy(direction, udp_port));
        [XfrmHandle::association(&self.state()), policy].map(|object| object.expect("it is ours"))
    }

    /// `struct xfrm_usersa_info`.
    fn state(&self) -> Vec<u8> {
        let state = record(
            224,
            &[
                (56, &self.id()),
                (80, &self.from.octets()),
                (96, &UNLIMITED),
                (208, &REQUEST_ID),
                (212, &INET),
                (216, &[EXTENDED_SEQUENCE_NUMBERS]),
            ],
        );
        state.to_vec()
    }

    /// Installs the IPsec policy that requires this association for UDP datagrams to `udp_port`, to or from the other
    /// host.
    pub(crate) fn add_policy(&self, direction: Direction, udp_port: u16) -> io::Result<XfrmHandle> {
        let body = self.policy(direction, udp_port);
        exchange(NEW_POLICY, NLM_F_ACK, &body, |_| {})?;
        Ok(XfrmHandle::policy(&body).expect("it is ours"))
    }

    /// `struct xfrm_userpolicy_info`, and its template.
    fn policy(&self, direction: Direction, udp_port: u16) -> Vec<u8> {
        let (address_at, prefix_at, other) = match direction {
            Direction::Out => (0, 42, self.to),
            Direction::In => (16, 43, self.from),
        };
        let policy = record(
            168,
            &[
                (address_at, &other.octets()),
                (32, &udp_port.to_be_bytes()),
                (34, &u16::MAX.to_be_bytes()),
                (40, &INET),
                (prefix_at, &[32]),
                (44, &[UDP]),
                (56, &UNLIMITED),
                (160, &[direction as u8]),
            ],
        );
        let any_algorithm = [0xff; 12];
        let template = record(
            64,
            &[
                (0, &self.id()),
                (24, &INET),
                (28, &self.from.octets()),
                (44, &REQUEST_ID),
                (52, &any_algorithm),
            ],
        );
        [&policy[..], &head(TEMPLATE, 64), &template].concat()
    }

    /// `struct xfrm_id`.
    fn id(&self) -> Vec<u8> {
        [
            &self.to.octets()[..],
            &[0; 12],
            &self.spi.to_be_bytes(),
            &[ESP],
        ]
        .concat()
    }
}

/// Lists Weft's security associations and policies in the network namespace of the calling thread.
pub(crate) fn weft_handles() -> io::Result<Vec<XfrmHandle>> {
    let mut all = Vec::new();
    exchange(GET_ASSOCIATION, NLM_F_DUMP, &[], |state| {
        all.extend(XfrmHandle::association(state));
    })?;
    exchange(GET_POLICY, NLM_F_DUMP, &[], |policy| {
        all.extend(XfrmHandle::policy(policy))
    })?;
    Ok(all)
}

/// Lists Weave Net's security associations, and then its policies. The policies are recognised by their mark. An
/// association counts if it is ESP in transport mode without a request id, between two hosts that such a policy covers.
pub(crate) fn weave_handles() -> io::Result<Vec<XfrmHandle>> {
    let (mut policies, mut pairs, mut all) = (Vec::new(), Vec::new(), Vec::new());
    let mark = [WEAVE_MARK; 2].map(u32::to_ne_bytes).concat();
    exchange(GET_POLICY, NLM_F_DUMP, &[], |policy| {
        if policy.get(168..).and_then(|all| find(all, MARK)) == Some(&mark) {
            let id = record(64, &[(0, &policy[..56]), (60, &[policy[160]])]);
            policies.push(XfrmHandle {
                kind: DELETE_POLICY,
                id: [&id[..], &head(MARK, 8), &mark].concat(),
            });
            pairs.extend(
                [[0..4, 16..20], [16..20, 0..4]].map(|ends| ends.map(|end| policy[end].to_vec())),
            );
        }
    })?;
    exchange(GET_ASSOCIATION, NLM_F_DUMP, &[], |state| {
        // No request id, transport mode.
        let is_alike =
            state.get(208..215) == Some(&[&[0; 4], &INET[..], &[0]].concat()) && state[76] == ESP;
        if is_alike && pairs.contains(&[56..60, 80..84].map(|end| state[end].to_vec())) {
            all.push(XfrmHandle {
                kind: DELETE_ASSOCIATION,
                id: [&state[56..76], &INET, &[ESP, 0]].concat(),
            });
        }
    })?;
    all.append(&mut policies);
    Ok(all)
}

fn exchange(kind: u16, flags: u16, body: &[u8], each: impl FnMut(&[u8])) -> io::Result<()> {
    raw::exchange((NETLINK_XFRM, kind), flags, body, each)
}
