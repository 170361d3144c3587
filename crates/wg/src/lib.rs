//! A WireGuard interface in user space, as `weft wg` runs it: the tools `wg`, `ip` and `wg-quick` configure it like any
//! other.
//!
//! ```text
//!   programs ─► TUN ── send ─► segment, encrypt ─► UDP ─► peers
//!   programs ◄─ TUN ◄─ coalesce, decrypt ── receive ◄─ UDP ◄─ peers
//!                         │ handshakes, events
//!   wg ─► socket ─► control ◄┘   wireguard::device::Device
//! ```
//!
//! Each TUN queue has two threads (`threads`), one for each direction, which never wait for the handshake thread. The
//! crate `wireguard` implements the protocol, and `overlay::frame` does segmentation (GSO) and coalescing (GRO). A
//! daemon's data plane runs the same [`engine`], with frames instead of packets.

pub mod clock;
mod control;
pub mod embedded;
pub mod engine;
mod handshake_queue;
mod receive;
mod send;
mod shared;
pub mod socket;
mod threads;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use linux::datapath::tap::{Layer, Tap, TapError};
use linux::netlink::{LinkError, LinkProperty, Netlink, Watch};
use linux::socket::port::UdpPort;
use linux::socket::udp::UdpError;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::inotify;

use shared::{GSO_PACKET_BYTES_MAX, InterfaceState, MTU_BYTES};
use socket::{SocketError, UapiSocket};

/// The environment variable that names a file for the interface's name, as in other implementations.
const NAME_FILE: &str = "WG_TUN_NAME_FILE";

/// Why the interface could not start, or has stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The TUN device could not be created.
    #[error(transparent)]
    Tun(#[from] TapError),
    /// The link could not be configured.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The UDP port could not be bound.
    #[error(transparent)]
    Port(#[from] UdpError),
    /// The configuration socket could not be created.
    #[error(transparent)]
    Socket(#[from] SocketError),
    /// A system call failed during the named step.
    #[error("{0}: {1}")]
    System(&'static str, io::Error),
}

/// Creates an interface with `queues` queues, and serves it until the interface or its configuration socket is removed,
/// or SIGINT or SIGTERM arrives. Calls `ready` once it can be configured. Call this before starting other threads.
pub fn run(name: &str, queues: usize, ready: impl FnOnce()) -> Result<(), Error> {
    let failed = |step| move |error: io::Error| Error::System(step, error);
    let signals = linux::system::proc::termination_signalfd().map_err(failed("signals"))?;

    let tuns = Tap::create_queues(name, Layer::Packets, queues)?;
    let name = tuns[0].name().unwrap_or_else(|| name.to_owned());
    let mut netlink = Netlink::open()?;
    if let Some(link) = netlink.link(&name)? {
        netlink.change(&link, &[LinkProperty::Mtu(MTU_BYTES)])?;
        // Without this limit, a few datagrams of each batch need a send call of their own.
        let limit = LinkProperty::GsoMax(GSO_PACKET_BYTES_MAX);
        if let Err(error) = netlink.change(&link, &[limit]) {
            tracing::debug!(%error, "super-packets not limited");
        }
    }

    let links = Watch::links()?;
    let socket = UapiSocket::bind(socket::default_path(&name))?;
    let port = UdpPort::bind(0, tuns.len())?;
    let (shared, inbox) = InterfaceState::new(tuns, port).map_err(failed("descriptors"))?;
    let shared = Arc::new(shared);

    start_threads(&shared, inbox).map_err(failed("threads"))?;
    socket.serve(&shared).map_err(failed("threads"))?;
    if let Some(file) = std::env::var_os(NAME_FILE).filter(|file| !file.is_empty()) {
        let written = std::fs::write(Path::new(&file), format!("{name}\n"));
        written.map_err(failed("writing the name of the interface"))?;
    }
    ready();
    wait(&signals, &links, &mut netlink, &socket, &shared).map_err(failed("waiting"))
}

/// Starts the data threads and the handshake thread.
fn start_threads(shared: &Arc<InterfaceState>, inbox: engine::InputReceiver) -> io::Result<()> {
    threads::spawn_all(shared)?;
    shared::spawn("wg-control", shared, move |shared| {
        let mut io = control::HandshakeIo::new(shared);
        shared.engine.run(&inbox, &mut io)
    })
}

/// Blocks until there is a reason to stop.
fn wait(
    signals: &impl rustix::fd::AsFd,
    links: &Watch,
    netlink: &mut Netlink,
    socket: &UapiSocket,
    shared: &InterfaceState,
) -> io::Result<()> {
    let watch = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK)?;
    // The inode lives as long as the socket is open, so watch for the loss of its name.
    let changes = inotify::WatchFlags::ATTRIB | inotify::WatchFlags::MOVE_SELF;
    inotify::add_watch(&watch, socket.path(), changes)?;

    while socket.is_still_at_path() {
        let mut poll_fds = [
            PollFd::new(signals, PollFlags::IN),
            PollFd::new(&watch, PollFlags::IN),
            PollFd::new(&shared.thread_exited, PollFlags::IN),
            PollFd::new(links, PollFlags::IN),
        ];
        match poll(&mut poll_fds, None) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }

        let [signal_poll, _, thread_exit_poll, link_poll] = &poll_fds;
        if !signal_poll.revents().is_empty() {
            tracing::info!("stopping on signal");
            return Ok(());
        }
        if !thread_exit_poll.revents().is_empty() {
            return shared.exit_result();
        }

        if !link_poll.revents().is_empty() {
            let set_down = links.drain()?.set_down;
            if !set_down.is_empty()
                && index(netlink, shared.tun()).is_some_and(|ours| set_down.contains(&ours))
            {
                shared.was_set_down.store(true, SeqCst);
            }
            shared.engine.notify_changed();
        }
        let _ = rustix::io::read(&watch, &mut [0; 4096]);
    }
    tracing::info!("the configuration socket was removed");
    Ok(())
}

/// Returns the interface's index while it is in our namespace. Otherwise its name and index may be another link's here.
fn index(netlink: &mut Netlink, tun: &Tap) -> Option<u32> {
    tun.is_up()?;
    Some(netlink.link(&tun.name()?).ok()??.index)
}
