//! When the host is looked at: after changes the kernel tells of, and when it is time.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use linux::netlink::{News, Watch};
use linux::sandbox_reconcile::Containers;
use plane::Plane;

use super::{Host, HostError, HostHandle};
use crate::base::clock;
use crate::base::task::Tasks;

/// How long news are gathered that others make: thousands of addresses in a container come one by one.
const GATHER: Duration = Duration::from_millis(20);

/// Starts a thread that looks after what others on this host may change.
pub fn watch(host: HostHandle, plane: Arc<Plane>, tasks: &Tasks) -> io::Result<()> {
    let links = Watch::links().map_err(io::Error::other)?;
    // Where there is no nftables nobody tells; then the usual looks have to do.
    let firewall = Watch::firewall().ok();
    tasks.thread("host watch", move || {
        // It goes on until the host thread ends, and that is told already.
        let _ = keep_looking(&host, &plane, &links, firewall.as_ref());
    })
}

fn keep_looking(
    host: &HostHandle,
    plane: &Arc<Plane>,
    links: &Watch,
    firewall: Option<&Watch>,
) -> Result<(), HostError> {
    let containers = host.containers();
    if firewall.is_some() {
        host.call_and_wait(|host| {
            host.expect_news_of_firewall();
            Ok(())
        })?;
    }
    let mut due = look(host, plane)?;
    loop {
        let patience = due.saturating_duration_since(clock::now());
        let heard = hear(wait(links, firewall, patience), containers);
        if heard.is_anything() {
            due = host.call_and_wait(move |host| Ok(host.hear(heard)))?;
            // What follows at once is taken together.
            std::thread::sleep(due.saturating_duration_since(clock::now()));
            let heard = hear(wait(links, firewall, Duration::ZERO), containers);
            if heard.rules || heard.is_incomplete {
                host.call_and_wait(move |host| Ok(host.hear(heard)))?;
            }
        } else if clock::now() < due {
            // It was somewhere that is no matter of ours, and may go on there.
            std::thread::sleep(GATHER);
            continue;
        }
        due = look(host, plane)?;
    }
}

/// Has data plane and host looked at; when that is due again.
fn look(host: &HostHandle, plane: &Arc<Plane>) -> Result<Instant, HostError> {
    let plane = Arc::clone(plane);
    host.call_and_wait(move |host: &mut Host| {
        plane.reconcile();
        let due = host.look();
        plane.set_attached(host.attached());
        Ok(due)
    })
}

/// Waits for news of links, and of the firewall.
fn wait(links: &Watch, firewall: Option<&Watch>, at_most: Duration) -> [News; 2] {
    let told = match firewall {
        Some(firewall) => Watch::wait_for_any([links, firewall], at_most),
        None => links.wait(at_most).map(|news| [news, News::default()]),
    };
    told.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot monitor the host's network configuration");
        std::thread::sleep(at_most);
        [News::default(), News::default()]
    })
}

/// What there is reason to look at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Heard {
    /// Links, or containers of ours.
    links: bool,
    /// The firewall.
    pub(super) rules: bool,
    /// More happened than could be told: it may have been in any container.
    pub(super) is_incomplete: bool,
}

impl Heard {
    const fn is_anything(self) -> bool {
        self.links || self.rules || self.is_incomplete
    }
}

/// Takes news in. What changed inside a container of ours is reason to look into that one.
fn hear([links, rules]: [News; 2], containers: &Containers) -> Heard {
    let mut is_inside = false;
    for &netns_id in links.elsewhere.union(&rules.elsewhere) {
        is_inside |= containers.hear(netns_id);
    }
    Heard {
        links: links.here || is_inside,
        rules: rules.here,
        is_incomplete: links.anywhere || rules.anywhere,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_happens_in_namespaces_of_others_is_no_reason_to_look() {
        let containers = Containers::default();
        let elsewhere = News {
            elsewhere: [4].into(),
            ..News::default()
        };
        assert!(!hear([elsewhere.clone(), elsewhere], &containers).is_anything());
        let here = News {
            here: true,
            ..News::default()
        };
        let heard = hear([here.clone(), News::default()], &containers);
        assert!(heard.links && !heard.rules);
        let heard = hear([News::default(), here], &containers);
        assert!(heard.rules && !heard.links);
        let lost = News {
            anywhere: true,
            ..News::default()
        };
        assert!(hear([lost, News::default()], &containers).is_incomplete);
    }
}
