//! Who a client is.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use linux::socket::holders;
use linux::socket::socket_owner::{self, Connection, Owner};
use tokio::sync::{Mutex, OnceCell};

use crate::task;

/// The number of the latest search for the sockets of network administrators that has begun.
static SEARCHES_BEGUN: AtomicU64 = AtomicU64::new(0);
/// The latest complete search. It is locked during the next one.
static LATEST_SEARCH: Mutex<Search> = Mutex::const_new(Search {
    number: 0,
    sockets: BTreeSet::new(),
});

struct Search {
    number: u64,
    sockets: BTreeSet<u32>,
}

/// The client of a connection.
#[derive(Debug, Clone)]
pub enum Caller {
    /// A client of a Unix socket, which the file's permissions have admitted.
    Controller,
    /// A TCP client with user ID 0 in the host's network namespace. It may be in a container.
    Root(RootSocket),
    /// Another TCP client in the host's network namespace.
    LocalUser,
    /// Any other TCP client.
    Visitor,
}

impl Caller {
    /// Classifies a client by the owner of its socket, which the kernel reports. Blocks briefly.
    pub(super) fn of(connection: &Connection) -> Self {
        let owner = socket_owner::owner_of(connection).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot identify local TCP clients, so control requests over TCP are refused");
            None
        });
        match owner {
            Some(Owner { user: 0, inode }) => Self::Root(RootSocket {
                inode,
                is_network_admin: Arc::default(),
            }),
            Some(_) => Self::LocalUser,
            None => Self::Visitor,
        }
    }
}

/// The socket of a [`Caller::Root`].
#[derive(Debug, Clone)]
pub struct RootSocket {
    inode: u32,
    is_network_admin: Arc<OnceCell<bool>>,
}

impl RootSocket {
    /// Returns whether the client has `CAP_NET_ADMIN` on the host. That takes a search of all processes, so it is found out only
    /// when a request needs it, and once for a connection.
    pub async fn is_network_admin(&self) -> bool {
        let search = || is_socket_of_admin(self.inode);
        *self.is_network_admin.get_or_init(search).await
    }
}

/// Looks a socket up in a search that begins after this call. All clients that wait meanwhile share that search.
async fn is_socket_of_admin(inode: u32) -> bool {
    let outdated = SEARCHES_BEGUN.load(Ordering::SeqCst);
    let mut latest = LATEST_SEARCH.lock().await;
    if latest.number > outdated {
        return latest.sockets.contains(&inode);
    }

    // The thread keeps the lock, because it goes on if the client disconnects.
    task::run_blocking(move || {
        let number = SEARCHES_BEGUN.fetch_add(1, Ordering::SeqCst) + 1;
        let sockets = holders::sockets_of_network_admins().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list processes, so control requests over TCP are refused");
            BTreeSet::new()
        });
        *latest = Search { number, sockets };
        latest.sockets.contains(&inode)
    })
    .await
}
