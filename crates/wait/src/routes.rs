//! Parses `/proc/net/route`, the kernel's IPv4 routing table. Each line is a route with tab-separated columns: first
//! the interface, and then the destination as hexadecimal in host byte order.

/// The destination whose route a container gets last: all of multicast.
const MULTICAST: [u8; 4] = [224, 0, 0, 0];
/// How many bytes of a line are kept: enough for the interface name and the destination.
const LINE_BYTES: usize = 32;

/// Searches for an interface's multicast route in a table that is read in pieces.
#[derive(Debug)]
pub struct Look<'a> {
    interface: &'a [u8],
    /// The beginning of the line that is being read.
    line: [u8; LINE_BYTES],
    length: usize,
    is_found: bool,
}

impl<'a> Look<'a> {
    /// Starts a search for this interface's route.
    pub const fn new(interface: &'a [u8]) -> Self {
        Self {
            interface,
            line: [0; LINE_BYTES],
            length: 0,
            is_found: false,
        }
    }

    /// Consumes the next piece of the table.
    pub fn read(&mut self, piece: &[u8]) {
        for byte in piece {
            if *byte == b'\n' {
                self.is_found |= self.is_multicast_route();
                self.length = 0;
            } else if let Some(place) = self.line.get_mut(self.length) {
                *place = *byte;
                self.length += 1;
            }
        }
    }

    /// Whether the route was in a line that is complete.
    pub const fn is_found(&self) -> bool {
        self.is_found
    }

    fn is_multicast_route(&self) -> bool {
        let line = self.line.get(..self.length).unwrap_or_default();
        let mut columns = line.split(|byte| *byte == b'\t');
        let is_interface = columns.next() == Some(self.interface);
        let destination = columns.next().and_then(hexadecimal);
        is_interface && destination.map(u32::to_ne_bytes) == Some(MULTICAST)
    }
}

fn hexadecimal(text: &[u8]) -> Option<u32> {
    let text = core::str::from_utf8(text).ok()?;
    u32::from_str_radix(text, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(interface: &str, destination: [u8; 4]) -> String {
        let destination = u32::from_ne_bytes(destination);
        format!("{interface}\t{destination:08X}\t00000000\t0001\t0\t0\t0\t000000F0\t0\t0\t0   \n")
    }

    fn finds(table: &str, piece: usize) -> bool {
        let mut look = Look::new(b"ethwe");
        table
            .as_bytes()
            .chunks(piece)
            .for_each(|piece| look.read(piece));
        look.is_found()
    }

    #[test]
    fn only_the_route_for_multicast_by_the_interface_counts() {
        let head =
            "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n";
        let others = [
            head.to_owned(),
            line("eth0", [0, 0, 0, 0]),
            line("eth0", MULTICAST),
            line("ethwe0", MULTICAST),
            line("ethwe", [10, 32, 0, 0]),
        ];
        let others = others.concat();
        let whole = others.clone() + &line("ethwe", MULTICAST);
        for piece in [1, 7, 128, 4096] {
            assert!(!finds(&others, piece));
            assert!(finds(&whole, piece));
            assert!(!finds(whole.trim_end(), piece), "half a line");
        }
        assert!(!finds("ethwe\n\nethwe\t\nethwe\txyz\n", 4096));
    }
}
