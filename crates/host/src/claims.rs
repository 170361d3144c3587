//! Addresses that are in use on this host when the daemon starts: the allocator is told of each, so that nobody else
//! gets it. What two containers here have is told again for as long as both do.
//!
//! A container can put any number of addresses on its interface, so those nobody remembers are believed
//! up to a limit, refusals are told in one line, and one look serves all that are tried again. Performs no
//! I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use wire::Ipv4Cidr;

/// Most addresses of one interface of which some are claimed though nobody remembers them.
const UNKNOWN_MAX: usize = 256;
/// After how long what was refused is tried again.
const PERIOD: Duration = Duration::from_secs(30);
/// Refusals that are told word for word.
const TOLD_MAX: usize = 3;

/// An address of somebody who has it already.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct InUse {
    /// Under which the allocator keeps it.
    pub ident: String,
    /// The address.
    pub cidr: Ipv4Cidr,
    /// Whether its end frees the address.
    pub is_container: bool,
}

/// All claims of a start.
#[derive(Debug)]
pub struct Claims {
    left: VecDeque<InUse>,
    left_out: usize,
    /// With the reason.
    refused: BTreeMap<InUse, String>,
    look_at: Option<Instant>,
    told: BTreeSet<InUse>,
}

/// Those addresses of an interface that are taken for given by somebody: all that are remembered, and of
/// the others as many as one could have given in all. Returns how many are left out, too.
pub fn believable(addresses: Vec<Ipv4Cidr>, remembered: &[Ipv4Cidr]) -> (Vec<Ipv4Cidr>, usize) {
    let remembered: BTreeSet<&Ipv4Cidr> = remembered.iter().collect();
    let is_remembered = |cidr: &Ipv4Cidr| remembered.contains(cidr);
    let (mut believed, mut others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(is_remembered);
    let room = UNKNOWN_MAX.saturating_sub(believed.len());
    let left_out = others.len().saturating_sub(room);
    others.truncate(room);
    believed.append(&mut others);
    (believed, left_out)
}

impl Claims {
    /// Of these addresses; so many more are not believed.
    pub fn new(in_use: Vec<InUse>, left_out: usize) -> Self {
        Self {
            left: in_use.into(),
            left_out,
            refused: BTreeMap::new(),
            look_at: None,
            told: BTreeSet::new(),
        }
    }

    /// The next one to make.
    pub fn poll_claim(&mut self) -> Option<InUse> {
        self.left.pop_front()
    }

    /// A claim was refused: somebody else here has the address.
    pub fn handle_refused(&mut self, claim: InUse, reason: String, now: Instant) {
        self.refused.insert(claim, reason);
        self.look_at.get_or_insert(now + PERIOD);
    }

    /// When to look which addresses are in use; never, if nothing was refused.
    pub const fn look_at(&self) -> Option<Instant> {
        self.look_at
    }

    /// These are in use now. What was refused and still is in use is claimed again.
    pub fn handle_scan(&mut self, in_use: &BTreeSet<InUse>) {
        self.look_at = None;
        let again = std::mem::take(&mut self.refused).into_keys();
        self.left
            .extend(again.filter(|claim| in_use.contains(claim)));
    }

    /// What the operator has to know, once all claims are made: nothing twice.
    pub fn take_notices(&mut self) -> Vec<String> {
        let left_out = std::mem::take(&mut self.left_out);
        let left_out = (left_out > 0).then(|| {
            format!(
                "some containers have implausibly many addresses: {left_out} addresses are not claimed"
            )
        });
        let is_news = self.refused.keys().any(|claim| !self.told.contains(claim));
        let refused = is_news.then(|| self.refusals());
        self.told.extend(self.refused.keys().cloned());
        left_out.into_iter().chain(refused).collect()
    }

    fn refusals(&self) -> String {
        let count = self.refused.len();
        let reasons = self.refused.iter().take(TOLD_MAX);
        let reasons = reasons.map(|(claim, reason)| {
            let InUse { ident, cidr, .. } = claim;
            format!("{cidr} of {ident} ({reason})")
        });
        let reasons: Vec<String> = reasons.collect();
        let more = match count.saturating_sub(TOLD_MAX) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let reasons = reasons.join(", ");
        format!(
            "{count} addresses in use are already allocated to something else on this host: {reasons}{more}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::beginning;

    fn in_use(number: u32) -> InUse {
        let address = std::net::Ipv4Addr::from_bits(0x0a20_0000 + number);
        InUse {
            ident: "web".to_owned(),
            cidr: format!("{address}/12").parse().expect("an address"),
            is_container: true,
        }
    }

    /// Has every claim refused; returns how many there were.
    fn refuse_all(claims: &mut Claims, now: Instant) -> usize {
        let mut count = 0;
        while let Some(claim) = claims.poll_claim() {
            count += 1;
            claims.handle_refused(claim, "owned by b".to_owned(), now);
        }
        count
    }

    #[test]
    fn twenty_thousand_addresses_of_one_container_cost_few_claims_and_one_line() {
        let all: Vec<Ipv4Cidr> = (0..20_000).map(|number| in_use(number).cidr).collect();
        let remembered = [in_use(19_000).cidr];
        let (believed, left_out) = believable(all, &remembered);
        assert_eq!((believed.len(), left_out), (256, 20_000 - 256));
        assert_eq!(believed[0], remembered[0]);
        let mut claims = Claims::new((0..256).map(in_use).collect(), left_out);
        let mut told = Vec::new();
        let mut now = beginning();
        for _ in 0..10 {
            assert_eq!(refuse_all(&mut claims, now), 256);
            told.extend(claims.take_notices());
            now = claims.look_at().expect("they are tried again");
            claims.handle_scan(&(0..256).map(in_use).collect());
        }
        assert_eq!(told.len(), 2, "{told:?}");
        assert!(told[1].starts_with(
            "256 addresses in use are already allocated to something else on this host: 10.32.0.0/12 of web (owned by b), "
        ));
        assert!(told[1].ends_with(" and 253 more"));
    }

    #[test]
    fn what_is_no_longer_in_use_is_not_claimed_again() {
        let mut claims = Claims::new(vec![in_use(1), in_use(2)], 0);
        refuse_all(&mut claims, beginning());
        claims.handle_scan(&BTreeSet::from([in_use(2)]));
        assert_eq!(claims.poll_claim(), Some(in_use(2)));
        assert_eq!((claims.poll_claim(), claims.look_at()), (None, None));
    }
}
