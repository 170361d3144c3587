//! The fast datapath beside the kernel's own VXLAN: at full speed and at given rates.

use lab::Outcome;

use super::measure::{Bench, Flood};
use super::network::Lane;
use super::plan::Variant;
use super::turns::Together;
use super::{paced, rates};

/// The rates that all paths are offered.
pub(super) struct Loads {
    steady: Flood,
    /// Half of what the raw network carries.
    half: Flood,
    /// Of one TCP stream: a fifth of that, and at least 2.
    paced_gbits: f64,
}

impl Loads {
    /// Finds them on the raw network.
    pub(super) fn find(bench: &Bench<'_>, raw: &Lane<'_>) -> Outcome<Self> {
        let steady = Flood {
            flows: 1,
            bytes: 1350,
            per_second: 37_000,
            millis: bench.seconds * 1000,
        };
        let per_second = rates::fastest(bench, raw, steady)?.delivered as u64 / 2;
        Ok(Self {
            steady,
            half: Flood {
                per_second,
                ..steady
            },
            paced_gbits: (bench.tcp(raw, 1)?.gbits_per_second / 5.0).max(2.0),
        })
    }

    /// For the reader.
    pub(super) fn sentence(&self) -> String {
        let (gbits, half) = (self.paced_gbits, self.half.per_second / 1000);
        format!(
            "Paced: {gbits:.1} Gbit/s. Datagrams have 1,350 bytes; half of raw is {half} thousand a second."
        )
    }

    /// What the paced stream costs on each lane: CPU seconds per gigabit.
    pub(super) fn costs(&self, bench: &Bench<'_>, lanes: &[Lane<'_>]) -> Outcome<Together> {
        paced::costs(bench, lanes, self.paced_gbits)
    }

    /// One round of one lane, a value for each column of the part.
    pub(super) fn sample(
        &self,
        bench: &Bench<'_>,
        lane: &Lane<'_>,
        costs: &Together,
    ) -> Outcome<Vec<f64>> {
        let [cost, of_vxlan] = costs.beside(lane, Variant::Vxlan);
        Ok(vec![
            bench.tcp(lane, 1)?.gbits_per_second,
            bench.tcp(lane, 4)?.gbits_per_second,
            cost,
            of_vxlan,
            bench.round_trips(lane)?.median_micros,
            bench.datagrams(lane, self.steady)?.lost * 100.0,
            bench.datagrams(lane, self.half)?.lost * 100.0,
        ])
    }
}
