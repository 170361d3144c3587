//! The list of other resolvers that a host keeps (resolv.conf(5)).

use std::net::{IpAddr, SocketAddr, SocketAddrV6};

/// Port of resolvers; the file has no word for another.
const PORT: u16 = 53;

/// A resolver as the file names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nameserver {
    /// Its address.
    pub address: IpAddr,
    /// The interface behind which it is, for addresses that mean something on one link only.
    pub interface: Option<String>,
}

impl Nameserver {
    /// Where it is asked. `index` is that of its interface, if it names one.
    pub fn socket_address(&self, index: u32) -> SocketAddr {
        match self.address {
            IpAddr::V4(address) => (address, PORT).into(),
            IpAddr::V6(address) => SocketAddrV6::new(address, PORT, 0, index).into(),
        }
    }
}

/// The resolvers in their order. Lines that say something else, or nothing that can be understood, are for others.
pub fn nameservers(text: &str) -> Vec<Nameserver> {
    let nameserver = |line: &str| {
        let mut words = line.split_whitespace();
        if words.next() != Some("nameserver") {
            return None;
        }
        let word = words.next()?;
        let (address, interface) = match word.split_once('%') {
            Some((address, interface)) => (address, Some(interface.to_owned())),
            None => (word, None),
        };
        let address = address.parse().ok()?;
        Some(Nameserver { address, interface })
    };
    text.lines().filter_map(nameserver).collect()
}

/// Returns the search domains: those of the last `search` or `domain` line.
pub fn search_domains(text: &str) -> Vec<String> {
    let last = text.lines().rev().find_map(|line| {
        let mut words = line.split(['#', ';']).next()?.split_whitespace();
        matches!(words.next()?, "search" | "domain").then_some(words)
    });
    let domains = last.into_iter().flatten().filter(|domain| *domain != ".");
    domains.map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_search_or_domain_line_counts() {
        assert_eq!(
            search_domains("domain a\nsearch b\tc. # d\r\n#search e"),
            ["b", "c."]
        );
        assert_eq!(search_domains("search b\ndomain a\n"), ["a"]);
        assert!(search_domains("search .\n").is_empty());
    }

    #[test]
    fn nameservers_are_taken_in_order_and_the_rest_is_left_alone() {
        let text = "# nameserver 10.0.0.9\nsearch example.com\nnameserver 10.0.0.1 # first\n\
                    \tnameserver\tfe80::1%eth0\nnameserver nonsense\nnameserver\noptions edns0\r\n\
                    nameserver ::1\r\n";
        let found: Vec<String> = nameservers(text)
            .iter()
            .map(|server| format!("{} {:?}", server.socket_address(7), server.interface))
            .collect();
        assert_eq!(
            found,
            [
                "10.0.0.1:53 None",
                "[fe80::1%7]:53 Some(\"eth0\")",
                "[::1%7]:53 None"
            ]
        );
    }
}
