//! Parses DNS queries and writes our own responses (RFC 1035, and EDNS of RFC 6891). Only this module and its
//! submodules use the `domain` crate.

mod lookup;
mod relay;
pub mod screen;

use std::net::{Ipv4Addr, Ipv6Addr};

use domain::base::iana::{ExtendedErrorCode, Opcode, OptRcode, OptionCode, Rcode, Rtype};
use domain::base::message_builder::{AdditionalBuilder, AnswerBuilder, AuthorityBuilder};
use domain::base::name::{Name, ToLabelIter};
use domain::base::record::ComposeRecord;
use domain::base::{Message, MessageBuilder, ParsedName, Question, StaticCompressor, Ttl};
use domain::rdata::{A, Aaaa, Ptr, Soa};

use crate::Hostname;
use crate::key::NameKey;
pub(crate) use lookup::txt_query;
pub use lookup::{Lookup, LookupError};
pub(crate) use relay::{ResponseKind, classify, is_response_to, relay};

/// Header of a message, bytes.
pub(crate) const HEADER_BYTES: usize = 12;
/// The largest UDP response to a client without EDNS, in bytes (RFC 1035, 4.2.1).
pub(crate) const NO_EDNS_BYTES_MAX: usize = 512;
/// The largest UDP response that we send, or accept for our own queries, in bytes. Larger ones are fragmented, and one
/// lost fragment loses the whole response.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 4096;
/// The EDNS UDP payload size that our responses advertise, in bytes: the largest query that clients may send us. It is
/// ample for any query, and small enough to avoid IP fragmentation.
pub(crate) const EDNS_PAYLOAD_BYTES: u16 = 1232;
/// The largest DNS message in bytes, given the two-byte length prefix on TCP.
pub(crate) const MESSAGE_BYTES_MAX: usize = 65_535;
/// An OPT record without options, bytes.
const OPT_BYTES: usize = 11;
/// The longest text of an Extended DNS Error (RFC 8914) that we send, in bytes.
const REASON_BYTES_MAX: usize = 160;

type Target<'a> = StaticCompressor<&'a mut Vec<u8>>;

/// The transport of a query and its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// UDP, which limits the size of the response.
    Datagram,
    /// TCP.
    Stream,
}

/// The fields of a query's OPT record (RFC 6891).
#[derive(Clone, Copy, Debug)]
struct Edns {
    datagram_bytes: usize,
    version: u8,
    dnssec_ok: bool,
}

/// The query type (QTYPE), grouped as far as the responder distinguishes types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueryType {
    /// A: the IPv4 addresses of a name.
    A,
    /// AAAA: the IPv6 addresses of a name.
    Aaaa,
    /// MX: the mail servers of a name.
    Mx,
    /// PTR: the name of an address.
    Ptr,
    /// SOA: the start of authority of a zone.
    Soa,
    /// NS, DS or DNSKEY, which resolvers ask for but applications do not.
    Delegation,
    /// AXFR or IXFR: a zone transfer.
    Transfer,
    /// Any other type.
    Other,
}

/// A parsed and valid DNS query.
pub(crate) struct Query<'a> {
    message: &'a Message<[u8]>,
    question: Question<ParsedName<&'a [u8]>>,
    edns: Option<Edns>,
}

/// Why a message is not a query that we answer. Most of these get an error response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueryError {
    /// The message is a response, or shorter than a header. Replying could start an endless loop.
    NotAQuery,
    /// The message does not have exactly one readable question (FORMERR).
    Malformed,
    /// The opcode is not QUERY (NOTIMP).
    Unsupported,
    /// The EDNS version is above 0 (BADVERS).
    BadEdnsVersion,
}

/// The response code (RCODE) of a response that we write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseCode {
    /// NOERROR: success, possibly without records.
    NoError,
    /// NXDOMAIN: the name does not exist.
    NxDomain,
    /// FORMERR: the query is malformed.
    FormErr,
    /// SERVFAIL: the query could not be resolved.
    ServFail,
    /// NOTIMP: the operation is not implemented.
    NotImp,
    /// REFUSED: the operation is not allowed for any client.
    Refused,
}

impl ResponseCode {
    const fn code(self) -> Rcode {
        match self {
            Self::NoError => Rcode::NOERROR,
            Self::NxDomain => Rcode::NXDOMAIN,
            Self::FormErr => Rcode::FORMERR,
            Self::ServFail => Rcode::SERVFAIL,
            Self::NotImp => Rcode::NOTIMP,
            Self::Refused => Rcode::REFUSED,
        }
    }
}

impl<'a> Query<'a> {
    /// Parses an untrusted message as a query.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, QueryError> {
        let message = Message::from_slice(bytes).map_err(|_| QueryError::NotAQuery)?;
        if message.header().qr() {
            return Err(QueryError::NotAQuery);
        }
        if message.header().opcode() != Opcode::QUERY {
            return Err(QueryError::Unsupported);
        }

        let question = message.sole_question().map_err(|_| QueryError::Malformed)?;
        let edns = if message.header_counts().arcount() == 0 {
            None
        } else {
            message.opt().map(|opt| Edns {
                datagram_bytes: usize::from(opt.udp_payload_size()),
                version: opt.version(),
                dnssec_ok: opt.dnssec_ok(),
            })
        };

        let query = Self {
            message,
            question,
            edns,
        };
        match edns {
            Some(Edns { version: 1.., .. }) => Err(QueryError::BadEdnsVersion),
            Some(_) | None => Ok(query),
        }
    }

    /// Returns the queried name (QNAME) in the form in which the zone looks names up.
    pub(crate) fn key(&self) -> NameKey {
        NameKey::from_labels(labels(self.question.qname()))
    }

    /// Returns the query type (QTYPE).
    pub(crate) fn query_type(&self) -> QueryType {
        match self.question.qtype() {
            Rtype::A => QueryType::A,
            Rtype::AAAA => QueryType::Aaaa,
            Rtype::MX => QueryType::Mx,
            Rtype::PTR => QueryType::Ptr,
            Rtype::SOA => QueryType::Soa,
            Rtype::NS | Rtype::DS | Rtype::DNSKEY => QueryType::Delegation,
            Rtype::AXFR | Rtype::IXFR => QueryType::Transfer,
            _ => QueryType::Other,
        }
    }

    /// Returns the largest response that the client accepts, in bytes.
    pub(crate) fn response_limit(&self, transport: Transport) -> usize {
        match (transport, self.edns) {
            (Transport::Stream, _) => MESSAGE_BYTES_MAX,
            (Transport::Datagram, None) => NO_EDNS_BYTES_MAX,
            // A size below 512 counts as 512 (RFC 6891, 6.2.3).
            (Transport::Datagram, Some(edns)) => edns.datagram_bytes.max(NO_EDNS_BYTES_MAX),
        }
    }
}

/// Returns the labels of a name, the empty one of the root left out.
fn labels(name: &impl ToLabelIter) -> impl Iterator<Item = &[u8]> {
    let labels = name.iter_labels().map(|label| label.as_slice());
    labels.filter(|label| !label.is_empty())
}

/// A response under construction. It never exceeds the size that the client accepts.
pub(crate) struct Reply<'q, 't> {
    query: &'q Query<'q>,
    answers: AnswerBuilder<Target<'t>>,
    ttl: Ttl,
    /// The size limit, including the room reserved for the OPT record.
    limit: usize,
}

impl<'q, 't> Reply<'q, 't> {
    /// Starts an authoritative NOERROR response in `bytes`, which are overwritten.
    pub(crate) fn begin(
        query: &'q Query<'q>,
        ttl_secs: u32,
        limit: usize,
        bytes: &'t mut Vec<u8>,
    ) -> Self {
        let mut message = begin(bytes);
        let limit = limit.min(MESSAGE_BYTES_MAX);
        message.set_push_limit(exclusive(limit - OPT_BYTES));
        let mut answers = message.start_error(query.message, Rcode::NOERROR);
        let header = answers.header_mut();
        header.set_ra(true);
        header.set_aa(true);
        header.set_cd(query.message.header().cd());
        Self {
            query,
            answers,
            ttl: Ttl::from_secs(ttl_secs),
            limit,
        }
    }

    /// Completes the response with as many A records as fit, and sets the TC bit if some do not.
    pub(crate) fn finish_with_addresses(mut self, addresses: &[Ipv4Addr]) {
        let owner = self.query.question.qname();
        let ttl = self.ttl;
        let mut records = addresses
            .iter()
            .map(|address| (owner, ttl, A::new(*address)));
        let is_whole = records.all(|record| self.answers.push(record).is_ok());
        self.finish(is_whole);
    }

    /// Like [`finish_with_addresses`](Self::finish_with_addresses), with AAAA records.
    pub(crate) fn finish_with_ipv6_addresses(mut self, addresses: &[Ipv6Addr]) {
        let owner = self.query.question.qname();
        let ttl = self.ttl;
        let mut records = addresses
            .iter()
            .map(|address| (owner, ttl, Aaaa::new(*address)));
        let is_whole = records.all(|record| self.answers.push(record).is_ok());
        self.finish(is_whole);
    }

    /// Completes the response with a PTR record.
    pub(crate) fn finish_with_ptr(mut self, name: &Hostname) {
        let owner = self.query.question.qname();
        let name = Ptr::new(wire_name(name));
        let is_whole = self.answers.push((owner, self.ttl, name)).is_ok();
        self.finish(is_whole);
    }

    /// Completes the response with the zone's SOA record.
    pub(crate) fn finish_with_soa(mut self, zone: &ZoneName) {
        let is_whole = self.answers.push(zone.record(self.ttl)).is_ok();
        self.finish(is_whole);
    }

    fn finish(mut self, is_whole: bool) {
        self.answers.header_mut().set_tc(!is_whole);
        let additional = self.answers.additional();
        end(self.query.edns, additional, self.limit, "");
    }

    /// Completes a negative response. The zone's SOA record tells how long it may be cached (RFC 2308).
    pub(crate) fn finish_empty(self, outcome: ResponseCode, zone: &ZoneName) {
        let Self {
            query,
            answers,
            ttl,
            limit,
        } = self;
        let mut authority: AuthorityBuilder<Target<'_>> = answers.authority();
        let header = authority.header_mut();
        header.set_rcode(outcome.code());
        header.set_aa(outcome == ResponseCode::NoError);
        // The response is valid without the SOA record if that does not fit.
        let _ = authority.push(zone.record(ttl));
        end(query.edns, authority.additional(), limit, "");
    }
}

/// The name of a zone in wire form, for its SOA record.
#[derive(Clone, Debug)]
pub(crate) struct ZoneName(Name<Vec<u8>>);

impl ZoneName {
    /// Returns the name of the root zone.
    pub(crate) fn root() -> Self {
        Self(Name::root_vec())
    }

    /// Returns the name of the zone whose apex is `name`.
    pub(crate) fn from_hostname(name: &Hostname) -> Self {
        Self(wire_name(name))
    }

    /// Returns the SOA record. The zone is never transferred, so all timers but the negative TTL are customary values.
    fn record(&self, ttl: Ttl) -> impl ComposeRecord + '_ {
        let [refresh, retry, expire] = [3600, 600, 86_400].map(Ttl::from_secs);
        let soa = Soa::new(&self.0, &self.0, 1.into(), refresh, retry, expire, ttl);
        (&self.0, ttl, soa)
    }
}

/// Returns a name in wire form.
fn wire_name(name: &Hostname) -> Name<Vec<u8>> {
    let mut bytes = Vec::with_capacity(name.as_str().len() + 1);
    for label in name.as_str().split_terminator('.') {
        bytes.push(label.len() as u8);
        bytes.extend_from_slice(label.as_bytes());
    }
    bytes.push(0);
    Name::from_octets(bytes).expect("a hostname has labels and a length as names have")
}

/// Writes an error response. If the client uses EDNS, `reason` is added as an Extended DNS Error.
pub(crate) fn write_failure(
    message: &[u8],
    outcome: ResponseCode,
    reason: &str,
    bytes: &mut Vec<u8>,
) {
    let Ok(message) = Message::from_slice(message) else {
        bytes.clear();
        return;
    };
    let answers = begin(bytes).start_error(message, outcome.code());
    let mut additional = answers.additional();
    additional.header_mut().set_rcode(outcome.code());
    additional.header_mut().set_ra(true);
    let edns = Query::parse(message.as_slice())
        .ok()
        .and_then(|query| query.edns);
    end(edns, additional, NO_EDNS_BYTES_MAX, reason);
}

/// Writes the error response to an invalid query. Returns `false` if the message must get no response.
pub(crate) fn write_query_error(message: &[u8], error: QueryError, bytes: &mut Vec<u8>) -> bool {
    bytes.clear();
    let outcome = match error {
        QueryError::NotAQuery => return false,
        QueryError::Malformed => ResponseCode::FormErr,
        QueryError::Unsupported => ResponseCode::NotImp,
        QueryError::BadEdnsVersion => ResponseCode::NoError,
    };
    let Ok(message) = Message::from_slice(message) else {
        return false;
    };

    let mut reply = begin(bytes);
    let asked = message.header();
    let header = reply.header_mut();
    header.set_id(asked.id());
    header.set_qr(true);
    header.set_opcode(asked.opcode());
    header.set_rd(asked.rd());
    header.set_ra(true);
    header.set_rcode(outcome.code());

    if error == QueryError::BadEdnsVersion {
        // The OPT record fits, because the message has nothing else.
        let _ = reply.additional().opt(|opt| {
            opt.set_udp_payload_size(EDNS_PAYLOAD_BYTES);
            opt.set_rcode(OptRcode::BADVERS);
            Ok(())
        });
    }
    true
}

fn begin(bytes: &mut Vec<u8>) -> MessageBuilder<Target<'_>> {
    MessageBuilder::from_target(StaticCompressor::new(bytes)).expect("a vector grows")
}

/// Converts a size limit for the `domain` crate, whose limits are exclusive.
const fn exclusive(limit: usize) -> usize {
    limit + 1
}

/// The size of the code that precedes the text in an Extended DNS Error option (RFC 8914).
const INFO_CODE_BYTES: u16 = 2;

/// Adds our OPT record if the query had one, with the reason for a failure if that fits.
fn end(
    edns: Option<Edns>,
    mut additional: AdditionalBuilder<Target<'_>>,
    limit: usize,
    reason: &str,
) {
    let Some(edns) = edns else {
        return;
    };

    additional.set_push_limit(exclusive(limit));
    let reason = reason.get(..REASON_BYTES_MAX).unwrap_or(reason);
    let _ = additional.opt(|opt| {
        opt.set_udp_payload_size(EDNS_PAYLOAD_BYTES);
        opt.set_dnssec_ok(edns.dnssec_ok);
        if reason.is_empty() {
            return Ok(());
        }

        let length =
            u16::try_from(reason.len() + usize::from(INFO_CODE_BYTES)).unwrap_or(INFO_CODE_BYTES);
        opt.push_raw_option(OptionCode::EXTENDED_ERROR, length, |target| {
            use domain::dep::octseq::OctetsBuilder;
            let code = ExtendedErrorCode::NO_REACHABLE_AUTHORITY.to_int();
            target.append_slice(&code.to_be_bytes())?;
            target.append_slice(reason.as_bytes())
        })
    });
}
