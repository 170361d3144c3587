//! How packet loss is written.

use api::ping::Loss;

/// A tunnel gets a warning if it has lost one in so many probes.
const PROBES_PER_NOTICEABLE_LOSS: u32 = 25;

/// Returns whether a measurement shows enough loss for a warning.
pub const fn is_noticeable(loss: &Loss) -> bool {
    loss.probes_lost > 1 && loss.probes_lost >= loss.probes_sent / PROBES_PER_NOTICEABLE_LOSS
}

/// Returns the loss as `15%`. A loss that is not zero is never shown as `0%`.
pub fn percent(loss: &Loss) -> String {
    let lost = u64::from(loss.probes_lost);
    let sent = u64::from(loss.probes_sent);

    // This is `100 * lost / sent`, rounded to the nearest integer.
    match (200 * lost + sent) / (2 * sent.max(1)) {
        0 if lost > 0 => "<1%".to_owned(),
        rounded => format!("{rounded}%"),
    }
}

/// Returns the loss as `15% (23 of 150 probes)`.
pub fn counted(loss: &Loss) -> String {
    let lost = loss.probes_lost;
    let sent = loss.probes_sent;
    format!("{} ({lost} of {sent} probes)", percent(loss))
}

/// Returns the loss for a table, with a mark if the link is full.
pub(crate) fn cell(loss: &Loss) -> String {
    let mark = if loss.is_full() { ", full" } else { "" };
    format!("{}{mark}", percent(loss))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_rounded_but_never_to_zero() {
        let shown =
            [(0, 0), (0, 12), (1, 400), (23, 150), (u32::MAX, u32::MAX)].map(|(lost, sent)| {
                percent(&Loss {
                    probes_lost: lost,
                    probes_sent: sent,
                    ..Loss::default()
                })
            });
        assert_eq!(shown, ["0%", "0%", "<1%", "15%", "100%"]);
    }
}
