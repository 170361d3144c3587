//! What a simulation remembers of its frames. `world::traffic` sends and judges them.

use std::collections::BTreeMap;

use rand::SeedableRng;
use rand::rngs::StdRng;

/// The frames of a simulation.
pub(crate) struct Traffic {
    /// Whether changes of routes cause frames.
    pub(crate) is_on: bool,
    /// Whether an `Event::Traffic` is queued.
    pub(crate) is_due: bool,
    /// The site that started last, about which the others disagree most.
    pub(crate) newcomer: usize,
    pub(crate) rng: StdRng,
    /// How many frames have been sent.
    pub(crate) sent: u64,
    /// How often each frame has reached each site, by `Trail::serial`. Duplicates of the underlay do not count.
    pub(crate) copies: BTreeMap<(u64, usize), u32>,
}

impl Traffic {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            is_on: false,
            is_due: false,
            newcomer: 0,
            rng: StdRng::seed_from_u64(seed),
            sent: 0,
            copies: BTreeMap::new(),
        }
    }
}
