//! Scenes in which somebody comes into reach while a takeover is held back.

use super::Cue::{Ask, Delay, Gossip, Lose, Talk, Tell};
use super::Promise::Kept;
use super::Wish::{Claim, Return, Vanish};
use super::{ABSENT, BY_GIFT, Scene, lie, staged, take_over};

/// Peer 1 owns nothing but an unheard gift, goes before it answers the taker, and is back for the last round that it is awaited.
pub(super) fn last_round() -> Scene {
    let away = [
        lie(1, 1, 6, BY_GIFT),
        Tell(2, 1),
        Lose,
        take_over(0),
        Talk(0, 2),
        Lose,
        Ask(Vanish { peer: 1 }),
    ];
    let back = [Lose, Ask(Return { peer: 1 }), Lose, Gossip(0), Lose];
    let opening = [&away[..], &[Gossip(0); 5], &back].concat();
    let open = [Claim { peer: 0, host: 6 }];
    staged("last-round", &[2, ABSENT], &opening, &open)
}

/// Peer 1 took over alone and uses an address. It meets 0, which still waits for 2, and its gossip is late.
pub(super) fn met_rival() -> Scene {
    let opening = [
        Ask(Vanish { peer: 0 }),
        Ask(Vanish { peer: 2 }),
        take_over(1),
        Ask(Claim { peer: 1, host: 6 }),
        Ask(Vanish { peer: 1 }),
        Lose,
        Ask(Return { peer: 0 }),
        Ask(Return { peer: 2 }),
        take_over(0),
        Lose,
        Ask(Return { peer: 1 }),
        Delay(1, 0),
        Delay(1, 2),
        Talk(0, 1),
        Gossip(0),
        Talk(0, 2),
    ];
    let open = [Claim { peer: 0, host: 6 }];
    staged("met-rival", &[0, 1, 2, ABSENT], &opening, &open).promising(&[Kept(3)])
}
