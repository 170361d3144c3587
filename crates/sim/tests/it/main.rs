//! Simulated clusters, from fixed seeds. `cargo xtask bench histories` tries new ones.

mod addresses;
mod budgets;
mod clocks;
mod histories;
mod names;
mod reach;
mod real_daemons;
mod scale;
mod second_kind;
mod seeds;
mod transitions;
