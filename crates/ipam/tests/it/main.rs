//! Stories and properties of address allocation, on clusters of allocators without a network.
#![expect(clippy::unwrap_used, reason = "a test may stop at the first surprise")]

mod cluster;
mod histories_reclaim;
mod losses;
mod ring_conflicts;
mod ring_histories;
mod stories;
mod stories_claims;
mod stories_departures;
mod stories_generations;
mod stories_hoarders;
mod stories_joining;
mod stories_outside;
mod stories_ranges;
mod stories_reclaim;
mod stories_rows;
mod stories_tenants;
