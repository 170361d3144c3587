//! The text of `weft ping`, and how times are written.

use std::fmt::Write;

use api::ping::{Container, Ping, Tunnel};

/// Returns one line for each thing that is known, from this host outwards.
pub fn text(ping: &Ping) -> String {
    let mut text = String::new();
    let mut line = |label: &str, words: String| {
        let _ = writeln!(text, "{label:<10} {words}");
    };

    if let Some(peer) = &ping.peer {
        let here = if ping.local { ", this host" } else { "" };
        line("peer", format!("{peer}{here}"));
    }
    if let Some(relay) = &ping.relay {
        line(
            "relay",
            format!("{relay}; the link and tunnel lines refer to this relay"),
        );
    }
    if let Some(word) = &ping.relay_reason {
        line("why", format!("{word}: {}", crate::relays::explain(word)));
    }

    if let Some(link) = &ping.link {
        let [least, smoothed] = [link.rtt_min_us, link.rtt_smoothed_us].map(millis);
        let address = &link.address;
        let mtu = link.mtu_bytes;
        let words = format!("{address} rtt={least} mtu={mtu} smoothed={smoothed}");
        line("link", words);
    }

    if let Some(tunnel) = &ping.tunnel {
        line("tunnel", tunnel_words(tunnel));
        if let Some(loss) = tunnel.loss.as_ref().filter(|_| tunnel.answered) {
            let remark = if loss.is_full() {
                "; the path is full"
            } else {
                ""
            };
            let counted = crate::loss::counted(loss);
            line("loss", format!("{counted} in the last minute{remark}"));
        }
    }

    if let Some(container) = &ping.container {
        line("container", container_words(container));
    }
    text
}

/// Formats microseconds as `0.21ms`.
pub(crate) fn millis(micros: u64) -> String {
    let hundredths = micros.div_ceil(10);
    format!("{}.{:02}ms", hundredths / 100, hundredths % 100)
}

/// Formats a time in its two largest units.
pub fn duration(secs: u64) -> String {
    match (secs / 86_400, secs / 3600 % 24, secs / 60 % 60, secs % 60) {
        (0, 0, 0, secs) => format!("{secs}s"),
        (0, 0, minutes, secs) => format!("{minutes}m{secs}s"),
        (0, hours, minutes, _) => format!("{hours}h{minutes}m"),
        (days, hours, ..) => format!("{days}d{hours}h"),
    }
}

fn tunnel_words(tunnel: &Tunnel) -> String {
    let encrypted = if tunnel.encrypted { " encrypted" } else { "" };
    let kind = &tunnel.kind;
    let mtu = tunnel.mtu_bytes;

    let Some(test) = &tunnel.test else {
        return if tunnel.answered {
            format!(
                "{kind}{encrypted} mtu={mtu}; small probes were answered, but a full-size probe was not"
            )
        } else {
            format!("{kind}{encrypted}; no answer")
        };
    };

    let rtt = millis(test.rtt_us);
    let packet = test.packet_bytes;
    let mut words = format!("{kind}{encrypted} rtt={rtt} mtu={mtu} packet={packet}");
    if test.tested_by != *kind {
        let _ = write!(words, " tested_by={}", test.tested_by);
    }
    words
}

fn container_words(container: &Container) -> String {
    let Container { address, mac, .. } = container;
    let rtt = millis(container.rtt_us);
    let mtu = container.mtu_bytes;
    let doubt = if container.mtu_confirmed {
        ""
    } else {
        "; a full-size probe was not answered"
    };
    format!("{address} {mac} rtt={rtt} mtu={mtu}{doubt}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_trip_is_rounded_up_so_that_none_is_zero() {
        let shown = [1, 210, 45_001].map(millis);
        assert_eq!(shown, ["0.01ms", "0.21ms", "45.01ms"]);
    }
}
