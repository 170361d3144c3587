//! Sockets that this process inherited instead of binding them: from systemd by socket activation (sd_listen_fds(3)),
//! or from the daemon that it replaces (docs/internals/upgrade.md). Code that is about to bind a socket looks here
//! first.
//!
//! Like descriptors themselves, the sockets and the flag [`is_handover_pending`] are global to the process.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::net::sockopt::socket_acceptconn;
use socket2::{SockAddr, Socket, Type};

use crate::socket::fd_message::{FdMessage, FdMessageReader};

/// The first descriptor that systemd passes (`SD_LISTEN_FDS_START`).
const FIRST_OF_MANAGER: RawFd = 3;
/// More sockets than any of Weft's units has.
const OF_MANAGER_MAX: RawFd = 64;

static STOCK: Mutex<Stock> = Mutex::new(Stock {
    sockets: Vec::new(),
    of_manager: Vec::new(),
    taken: Vec::new(),
});
static IS_HANDOVER_PENDING: AtomicBool = AtomicBool::new(false);

struct Stock {
    /// The sockets that have not been taken yet.
    sockets: Vec<Socket>,
    /// The paths of systemd's sockets, at which it keeps listening after we exit.
    of_manager: Vec<PathBuf>,
    /// The paths at which this process listens.
    taken: Vec<PathBuf>,
}

/// Collects the sockets that systemd has passed, if any. Call it once, before anything is opened.
pub fn take_from_systemd() {
    let number = |name| std::env::var(name).ok()?.parse::<RawFd>().ok();
    let is_for_us = number("LISTEN_PID") == Some(rustix::process::getpid().as_raw_pid());
    let count = number("LISTEN_FDS").filter(|_| is_for_us).unwrap_or(0);
    let mut stock = stock();
    for number in FIRST_OF_MANAGER..FIRST_OF_MANAGER + count.min(OF_MANAGER_MAX) {
        if copy_of(number).is_err() {
            continue;
        }
        // SAFETY: it is open, and as we have opened nothing yet it is one that we were given, which nobody else knows.
        let given = unsafe { OwnedFd::from_raw_fd(number) };
        // If this fails, child processes inherit the socket too.
        let _ = fcntl_setfd(&given, FdFlags::CLOEXEC);
        let socket = Socket::from(given);
        let address = socket.local_addr().ok();
        stock.of_manager.extend(
            address
                .as_ref()
                .and_then(SockAddr::as_pathname)
                .map(Path::to_owned),
        );
        stock.sockets.push(socket);
    }
}

/// Duplicates this process's server sockets: all that listen, and each UDP socket that has the address of one of those
/// and does not use `SO_REUSEPORT`.
pub fn listening_sockets() -> io::Result<Vec<Socket>> {
    let entries = std::fs::read_dir("/proc/self/fd")?.flatten();
    let numbers =
        Vec::from_iter(entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()));
    let (mut listening, mut datagrams) = (Vec::new(), Vec::new());
    // A duplicate may get a number that is still to be visited. The socket is then listed twice, and the second is
    // never taken.
    for socket in numbers
        .into_iter()
        .filter_map(|number| copy_of(number).ok())
        .map(Socket::from)
    {
        if socket_acceptconn(&socket) == Ok(true) {
            listening.push(socket);
        } else if socket.r#type().is_ok_and(|kind| kind == Type::DGRAM)
            && socket.reuse_port().is_ok_and(|is| !is)
        {
            datagrams.push(socket);
        }
    }
    let address = |socket: &Socket| socket.local_addr().ok()?.as_socket();
    let addresses = Vec::from_iter(listening.iter().filter_map(address));
    datagrams.retain(|socket| address(socket).is_some_and(|at| addresses.contains(&at)));
    listening.append(&mut datagrams);
    Ok(listening)
}

/// Adds these server sockets, and the paths of systemd's, to the handover message for the daemon that replaces this
/// one.
pub fn save_state<'d>(served: &'d [Socket], message: &mut FdMessage<'d>) {
    let text = |path: &PathBuf| path.to_string_lossy().into_owned();
    let of_manager = Vec::from_iter(stock().of_manager.iter().map(text));
    message.record.put(&of_manager).put(&served.len());
    served.iter().for_each(|socket| message.push_fd(socket));
}

/// Takes the server sockets from the previous daemon's handover message, and sets [`is_handover_pending`].
pub fn adopt_from_handover(reader: &mut FdMessageReader<'_>) -> Option<()> {
    IS_HANDOVER_PENDING.store(true, Ordering::Release);
    let (of_manager, count): (Vec<String>, usize) = reader.record.take()?;
    let mut stock = stock();
    stock
        .of_manager
        .extend(of_manager.into_iter().map(PathBuf::from));
    for _ in 0..count {
        stock.sockets.push(reader.pop_fd()?);
    }
    Some(())
}

/// Returns whether the previous daemon still uses the files, devices and eBPF programs that this one is taking over.
/// While it does, this process must not remove or repair any of them, even when it exits.
pub fn is_handover_pending() -> bool {
    IS_HANDOVER_PENDING.load(Ordering::Acquire)
}

/// Records that the previous daemon has stopped using the inherited files, devices and eBPF programs, so that this
/// process owns them.
pub fn complete_handover() {
    IS_HANDOVER_PENDING.store(false, Ordering::Release);
}

/// Returns whether this process should remove a Unix socket's file when it closes the socket. It must not while systemd
/// or the previous daemon listens there.
pub fn is_ours_to_remove(path: &Path) -> bool {
    !is_handover_pending() && !stock().of_manager.iter().any(|theirs| theirs == path)
}

/// Takes the inherited socket that listens at this path. It may be blocking or non-blocking.
pub fn take_unix(path: &Path) -> Option<Socket> {
    stock().taken.push(path.to_owned());
    take(Type::STREAM, &|address| address.as_pathname() == Some(path))
}

/// Takes the inherited TCP socket that listens at this address. It may be blocking or non-blocking.
pub fn take_tcp(wanted: SocketAddr) -> Option<Socket> {
    take(Type::STREAM, &|address| address.as_socket() == Some(wanted))
}

/// Takes the inherited UDP socket that is bound to this address.
pub fn take_udp(wanted: SocketAddr) -> Option<Socket> {
    take(Type::DGRAM, &|address| address.as_socket() == Some(wanted))
}

/// Closes the inherited sockets that were not taken and removes their files, so that no client waits there.
pub fn close_unused() {
    let rest = std::mem::take(&mut stock().sockets);
    for address in rest.iter().flat_map(Socket::local_addr) {
        let file = address.as_pathname().filter(|file| is_ours_to_remove(file));
        // The file may be gone, or this process may listen there through a duplicate.
        if let Some(file) = file.filter(|file| !stock().taken.iter().any(|taken| taken == file)) {
            let _ = std::fs::remove_file(file);
        }
    }
}

fn take(kind: Type, is_wanted: &dyn Fn(&SockAddr) -> bool) -> Option<Socket> {
    let sockets = &mut stock().sockets;
    let place = sockets.iter().position(|socket| {
        socket.r#type().is_ok_and(|is| is == kind)
            && socket.local_addr().is_ok_and(|at| is_wanted(&at))
    })?;
    Some(sockets.swap_remove(place))
}

fn stock() -> MutexGuard<'static, Stock> {
    STOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Duplicates the descriptor that has this number.
fn copy_of(number: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: the call takes numbers alone, and changes nothing of what the first stands for.
    let copy = unsafe { libc::fcntl(number, libc::F_DUPFD_CLOEXEC, 0) };
    if copy < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new, and nobody else's.
    Ok(unsafe { OwnedFd::from_raw_fd(copy) })
}
