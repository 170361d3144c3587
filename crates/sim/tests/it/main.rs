//! Simulated clusters, from fixed seeds and from the seeds of the day.

mod addresses;
mod addresses_fresh;
mod budgets;
mod clocks;
mod histories;
mod names;
mod reach;
mod scale;
mod second_kind;
mod seeds;
mod transitions;
