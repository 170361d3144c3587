//! Finds out by CPace whether two peers have the same passphrase (docs/protocol/extensions.md).
//!
//! A peer with another passphrase learns only that: it tests one guess, and gets nothing to test more against.

use ring::hkdf::{HKDF_SHA512, Salt};
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

use crate::cpace::{Inputs, Secret};
use crate::derive::expand;
use crate::hybrid::Stretched;

/// Keeps these exchanges apart from those of the handshake.
const PROTOCOL: &[u8] = b"weft passphrase comparison 1 ";

/// One end of a comparison. Never printed.
pub struct Comparison {
    secret: Secret,
    session: Vec<u8>,
    share: [u8; 32],
}

/// The tags of a comparison. Each is right only if the passphrases are the same.
pub struct Tags {
    /// The one to send.
    pub ours: [u8; 32],
    theirs: Zeroizing<[u8; 32]>,
}

impl Comparison {
    /// Starts one. Both ends give the same `session`, and `seed` is secret. No other comparison may have both.
    pub fn new(passphrase: &Stretched, session: &[u8], seed: &[u8; 32]) -> Self {
        let mut random = Zeroizing::new([0; 32]);
        expand(
            &Salt::new(HKDF_SHA512, PROTOCOL).extract(seed),
            &[session],
            &mut *random,
        );

        let secret = Secret::new(&random);
        let share = secret.share(Inputs {
            password: &passphrase.0,
            channel: PROTOCOL,
            session,
        });

        Self {
            secret,
            session: session.to_vec(),
            share,
        }
    }

    /// Returns the share to send.
    pub const fn share(&self) -> [u8; 32] {
        self.share
    }

    /// Takes the other end's share. Returns `None` if that is invalid.
    pub fn finish(self, theirs: &[u8; 32], is_dialler: bool) -> Option<Tags> {
        let mut ends = [(&self.share, &b"dialler"[..]), (theirs, b"acceptor")];
        if !is_dialler {
            ends[0].0 = theirs;
            ends[1].0 = &self.share;
        }

        let key = self.secret.key(theirs, &self.session, ends).ok()?;
        let root = Salt::new(HKDF_SHA512, PROTOCOL).extract(&*key);

        let [ours, theirs] = [!is_dialler, is_dialler].map(|is_of_acceptor| {
            let mut tag = [0; 32];
            expand(&root, &[ends[usize::from(is_of_acceptor)].1], &mut tag);
            tag
        });

        Some(Tags {
            ours,
            theirs: theirs.into(),
        })
    }
}

impl Tags {
    /// Returns whether the other end's tag shows that it has the same passphrase.
    pub fn match_with(&self, theirs: &[u8; 32]) -> bool {
        self.theirs.ct_eq(theirs).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(passphrase: &str, session: &str, seed: u8) -> Comparison {
        Comparison::new(
            &Stretched::simulated(passphrase.as_bytes()),
            session.as_bytes(),
            &[seed; 32],
        )
    }

    #[test]
    fn only_the_same_passphrase_in_the_same_session_matches() {
        for (passphrase, session, expected) in
            [("a", "1", true), ("b", "1", false), ("a", "2", false)]
        {
            let (dialler, acceptor) = (end("a", "1", 1), end(passphrase, session, 2));
            let shares = [dialler.share(), acceptor.share()];
            let (dialler, acceptor) = (
                dialler.finish(&shares[1], true).unwrap(),
                acceptor.finish(&shares[0], false).unwrap(),
            );
            assert_eq!(
                [
                    dialler.match_with(&acceptor.ours),
                    acceptor.match_with(&dialler.ours)
                ],
                [expected; 2]
            );
        }
    }

    #[test]
    fn an_echo_or_the_identity_matches_nothing() {
        let own = end("a", "1", 1);
        let share = own.share();
        let tags = own.finish(&share, true).unwrap();
        assert!(!tags.match_with(&tags.ours));
        assert!(end("a", "1", 1).finish(&[0; 32], true).is_none());
    }
}
