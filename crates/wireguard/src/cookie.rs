//! Who may cost us a handshake (the paper, 5.4.4 and 5.4.7): every message shows that its sender knows whom it asks,
//! and, when we are busy, that it gets what we send to its address.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use zeroize::Zeroizing;

use crate::crypto::{LONG_NONCE_BYTES, MAC_BYTES, hash, is_same, mac, open_long, seal_long};
use crate::keys::{PublicKey, Secret};
use crate::limits::{COOKIE_LATENCY, COOKIE_TIME};
use crate::message::{COOKIE_BYTES, Kind, array_at, cookie, number_at};

const LABEL_MAC1: &[u8] = b"mac1----";
const LABEL_COOKIE: &[u8] = b"cookie--";

/// Time for each cookie told: 50,000 in a second. What is left of it serves those who have one.
const TELLING: Duration = Duration::from_micros(20);
/// For how long that may be saved.
const SAVED: Duration = Duration::from_millis(20);

/// The keys everybody can make who knows a peer.
struct Labels {
    mac1: [u8; 32],
    cookie: [u8; 32],
}

impl Labels {
    fn of(peer: &PublicKey) -> Self {
        Self {
            mac1: hash(&[LABEL_MAC1, &peer.0]),
            cookie: hash(&[LABEL_COOKIE, &peer.0]),
        }
    }
}

/// A message in front of its two authenticators, and they.
fn parts(message: &[u8]) -> (&[u8], &[u8], &[u8]) {
    let (rest, mac2) = message.split_at(message.len() - MAC_BYTES);
    let (body, mac1) = rest.split_at(rest.len() - MAC_BYTES);
    (body, mac1, mac2)
}

/// Looks at what strangers send.
pub(crate) struct Door {
    labels: Labels,
    /// What cookies are made of, and since when.
    secret: Option<(Secret, Duration)>,
    /// Until when there was time for all that were told.
    told: Duration,
}

/// What a message shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shown {
    /// Nothing.
    Nothing,
    /// That its sender knows us.
    Knowledge,
    /// That it is where it says, too.
    Place,
}

impl Door {
    /// The door of this peer.
    pub(crate) fn new(us: &PublicKey) -> Self {
        Self {
            labels: Labels::of(us),
            secret: None,
            told: Duration::ZERO,
        }
    }

    /// What an initiation or response shows.
    pub(crate) fn look(&self, message: &[u8], from: SocketAddr, now: Duration) -> Shown {
        let (body, mac1, mac2) = parts(message);
        if !is_same(&mac(&self.labels.mac1, body), mac1) {
            return Shown::Nothing;
        }
        let secret = self.secret.as_ref();
        let secret = secret.filter(|(_, since)| now < *since + COOKIE_TIME);
        let Some((secret, _)) = secret else {
            return Shown::Knowledge;
        };
        let known = &message[..message.len() - MAC_BYTES];
        if is_same(&mac(&bake(secret, from), known), mac2) {
            Shown::Place
        } else {
            Shown::Knowledge
        }
    }

    /// Whether there is time to tell a stranger a cookie; it is then spent.
    pub(crate) fn has_time(&mut self, now: Duration) -> bool {
        let told = self.told.max(now.saturating_sub(SAVED)) + TELLING;
        if told <= now {
            self.told = told;
        }
        told <= now
    }

    /// A cookie for who has none.
    pub(crate) fn reply(
        &mut self,
        message: &[u8],
        from: SocketAddr,
        now: Duration,
        chance: &mut StdRng,
    ) -> [u8; COOKIE_BYTES] {
        let is_fresh = |(_, since): &(Secret, Duration)| now < *since + COOKIE_TIME;
        let (secret, _) = match self.secret.take().filter(is_fresh) {
            Some(secret) => self.secret.insert(secret),
            None => self.secret.insert((Zeroizing::new(chance.random()), now)),
        };
        let nonce: [u8; LONG_NONCE_BYTES] = chance.random();
        let (_, mac1, _) = parts(message);
        let sealed = seal_long(&self.labels.cookie, nonce, &bake(secret, from), mac1);
        let mut reply = [0; COOKIE_BYTES];
        reply[0] = Kind::Cookie as u8;
        reply[4..8].copy_from_slice(&number_at(message, 4).to_le_bytes());
        reply[cookie::NONCE].copy_from_slice(&nonce);
        reply[cookie::COOKIE].copy_from_slice(&sealed);
        reply
    }
}

/// The cookie of an address and port.
fn bake(secret: &Secret, from: SocketAddr) -> [u8; MAC_BYTES] {
    let mut place = [0; 18];
    match from.ip() {
        IpAddr::V4(ip) => place[..4].copy_from_slice(&ip.octets()),
        IpAddr::V6(ip) => place[..16].copy_from_slice(&ip.octets()),
    }
    place[16..].copy_from_slice(&from.port().to_be_bytes());
    mac(&**secret, &place)
}

/// Signs what goes to one peer.
pub(crate) struct Stamp {
    labels: Labels,
    last_mac1: Option<[u8; MAC_BYTES]>,
    /// The cookie it gave us, and when.
    cookie: Option<([u8; MAC_BYTES], Duration)>,
}

impl Stamp {
    /// For this peer.
    pub(crate) fn new(peer: &PublicKey) -> Self {
        Self {
            labels: Labels::of(peer),
            last_mac1: None,
            cookie: None,
        }
    }

    /// Writes both authenticators of a message that is complete but for them.
    pub(crate) fn sign(&mut self, message: &mut [u8], now: Duration) {
        let mac2_at = message.len() - MAC_BYTES;
        let mac1_at = mac2_at - MAC_BYTES;
        let mac1 = mac(&self.labels.mac1, &message[..mac1_at]);
        message[mac1_at..mac2_at].copy_from_slice(&mac1);
        self.last_mac1 = Some(mac1);
        let is_good = |since: Duration| now < since + COOKIE_TIME - COOKIE_LATENCY;
        if let Some((cookie, _)) = self.cookie.filter(|(_, since)| is_good(*since)) {
            let mac2 = mac(&cookie, &message[..mac2_at]);
            message[mac2_at..].copy_from_slice(&mac2);
        }
    }

    /// Takes the cookie out of a reply to the last message signed; one reply for each.
    pub(crate) fn take(&mut self, reply: &[u8], now: Duration) {
        let Some(mac1) = self.last_mac1 else { return };
        let nonce = array_at(reply, cookie::NONCE.start);
        let opened = open_long(&self.labels.cookie, nonce, &reply[cookie::COOKIE], &mac1);
        if let Some(cookie) = opened.as_deref().and_then(|opened| opened.first_chunk()) {
            self.cookie = Some((*cookie, now));
            self.last_mac1 = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn a_cookie_shows_where_its_holder_is_until_it_is_old() {
        let mut chance = StdRng::from_seed([1; 32]);
        let us = PublicKey([5; 32]);
        let (mut door, mut stamp) = (Door::new(&us), Stamp::new(&us));
        let from: SocketAddr = "192.0.2.1:5".parse().unwrap();
        let now = Duration::from_secs(1000);
        let mut message = [3; 148];
        let look = |door: &Door, message: &[u8], from, now| door.look(message, from, now);
        assert_eq!(look(&door, &message, from, now), Shown::Nothing);
        stamp.sign(&mut message, now);
        assert_eq!(look(&door, &message, from, now), Shown::Knowledge);
        let reply = door.reply(&message, from, now, &mut chance);
        let mut forged = reply;
        forged[40] ^= 1;
        stamp.take(&forged, now);
        stamp.sign(&mut message, now);
        assert_eq!(look(&door, &message, from, now), Shown::Knowledge);
        let reply = door.reply(&message, from, now, &mut chance);
        stamp.take(&reply, now);
        stamp.sign(&mut message, now);
        assert_eq!(look(&door, &message, from, now), Shown::Place);
        let mut told = 0;
        while door.has_time(now) {
            told += 1;
        }
        assert_eq!(told, 1000, "there is time for so many at once");
        let elsewhere = "192.0.2.1:6".parse().unwrap();
        assert_eq!(look(&door, &message, elsewhere, now), Shown::Knowledge);
        let later = now + COOKIE_TIME;
        assert_eq!(look(&door, &message, from, later), Shown::Knowledge);
        let mut message = [3; 148];
        stamp.sign(&mut message, later - COOKIE_LATENCY);
        assert_eq!(message[132..], [3; 16], "it does not sign with an old one");
    }
}
