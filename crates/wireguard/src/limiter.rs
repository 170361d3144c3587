//! How many handshakes one address may cost us while we are busy.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

/// Handshakes one address may have at once.
const BURST: u32 = 5;
/// After so long it may have one more.
const PERIOD: Duration = Duration::from_millis(50);
/// Addresses remembered; beyond that nobody new is let in. All of them have shown that they are theirs.
const ADDRESSES_MAX: usize = 8192;

/// Counts what each address costs.
#[derive(Debug, Default)]
pub(crate) struct RateLimiter {
    /// Until when each has used up what it may have.
    spent: HashMap<IpAddr, Duration>,
    swept: Duration,
}

impl RateLimiter {
    /// Whether this one may have one more. Neighbours of IPv6 count as one.
    pub(crate) fn admits(&mut self, from: IpAddr, now: Duration) -> bool {
        if now > self.swept + PERIOD * BURST {
            self.swept = now;
            self.spent.retain(|_, until| *until > now);
        }
        let from = match from {
            IpAddr::V4(_) => from,
            IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() & (!0 << 64)).into()),
        };
        if self.spent.len() >= ADDRESSES_MAX && !self.spent.contains_key(&from) {
            return false;
        }
        let until = self.spent.entry(from).or_default();
        let next = now.max(*until) + PERIOD;
        let is_admitted = next <= now + PERIOD * BURST;
        if is_admitted {
            *until = next;
        }
        is_admitted
    }

    /// How many addresses are remembered.
    pub(crate) fn addresses(&self) -> usize {
        self.spent.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_address_gets_a_few_at_once_and_twenty_a_second() {
        let mut limiter = RateLimiter::default();
        let noisy: IpAddr = "2001:db8::1".parse().unwrap();
        let neighbour: IpAddr = "2001:db8::2".parse().unwrap();
        let mut admitted = 0;
        for milli in 0..10_000 {
            let from = if milli % 2 == 0 { noisy } else { neighbour };
            admitted += u32::from(limiter.admits(from, Duration::from_millis(milli)));
        }
        assert!((200..=205).contains(&admitted), "{admitted}");
        let now = Duration::from_secs(20);
        assert!(limiter.admits("192.0.2.1".parse().unwrap(), now));
        assert_eq!(limiter.spent.len(), 1, "who was quiet is forgotten");
    }

    #[test]
    fn any_number_of_addresses_costs_so_much_and_no_more() {
        let mut limiter = RateLimiter::default();
        for ip in 0..100_000_u32 {
            limiter.admits(IpAddr::V4(ip.into()), Duration::ZERO);
        }
        assert_eq!(limiter.spent.len(), ADDRESSES_MAX);
    }
}
