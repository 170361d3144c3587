//! Network namespaces: opens them, compares them, and runs code inside them.
//!
//! A [`Netns`] is an open handle, so its namespace cannot be replaced while it is in use. A path from a user is opened
//! only if it leads to a namespace (`netns/safe_open.rs`). Code runs inside on a temporary thread, so no thread of a
//! runtime ever changes namespace. `/proc/sys/net` follows the namespace of the thread that opens a file in it, and a
//! child process that of the thread that starts it: both work inside [`run_in`].

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use socket2::{Domain, Socket, Type};

mod all;
mod mount_watch;
mod resolver_files;
mod safe_open;

pub(crate) use all::namespaces;
pub use mount_watch::MountWatch;
pub use resolver_files::ResolverFiles;

/// An open network namespace.
#[derive(Debug)]
pub struct Netns {
    file: File,
    identity: NetnsInode,
    /// The name, path or process by which the namespace was opened, for error messages and for reopening it.
    label: String,
    /// A pidfd of the process through which the namespace was opened, if any.
    process: Option<OwnedFd>,
    pid: Option<u32>,
}

/// The process id or path by which a namespace can be opened again. Unlike an open handle, it does not keep the
/// namespace and its interfaces alive after the container exits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetnsLocator {
    identity: NetnsInode,
    label: String,
    pid: Option<u32>,
}

impl NetnsLocator {
    /// Opens the namespace, if the process id or path still leads to the same one.
    pub fn reopen(&self) -> Option<Netns> {
        let found = match self.pid {
            Some(pid) => Netns::of_process(pid),
            None => Netns::open(&self.label),
        };
        found.ok().filter(|netns| netns.identity == self.identity)
    }

    /// Returns whether the process, or the name under `/run/netns`, still leads to the namespace. It opens nothing, and
    /// returns `false` for any other path, because a user's file system may hang.
    pub(crate) fn is_valid(&self) -> bool {
        let mut directories = ["/run/netns/", "/var/run/netns/"].into_iter();
        let name = directories.find_map(|directory| self.label.strip_prefix(directory));
        let file = match (self.pid, name.unwrap_or(&self.label)) {
            (Some(pid), _) => std::fs::metadata(format!("/proc/{pid}/ns/net")),
            (None, name) if name.contains('/') => return false,
            (None, name) => std::fs::symlink_metadata(Path::new(NETNS_DIR).join(name)),
        };
        let NetnsInode { device, inode } = self.identity;
        file.is_ok_and(|file| file.dev() == device && file.ino() == inode)
    }

    /// Returns the device and inode that the namespace had when it was opened.
    pub fn identity(&self) -> NetnsInode {
        self.identity
    }
}

/// The device and inode of a namespace's handle, which distinguish it from all other live namespaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NetnsInode {
    device: u64,
    inode: u64,
}

impl NetnsInode {
    /// Returns the inode number, which `lsns` shows.
    pub const fn inode(self) -> u64 {
        self.inode
    }
}

/// Why a namespace cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum NetnsError {
    /// The name contains a slash or is empty; `ip netns` could not have made it.
    #[error("invalid network namespace name {0:?}")]
    Name(String),
    /// There is no such namespace.
    #[error("network namespace {0} not found")]
    NotFound(String),
    /// There is no such process, or it ended while its namespace was being opened.
    #[error("process {0} not found")]
    NoProcess(u32),
    /// The file is not the handle of a network namespace.
    #[error("{0} is not a network namespace")]
    NotNetns(String),
    /// The namespace is the host's own, where a container interface must never appear.
    #[error(
        "Container is running in the host network namespace, and therefore cannot be\n\
         connected to weave - perhaps the container was started with --net=host"
    )]
    Host,
    /// The daemon cannot see the namespace that its client named: here the path leads to another namespace, or to none.
    #[error(
        "the daemon cannot see the network namespace {0}: share its directory /run/weft with the \
         host, or run its container with --pid host and -v /run:/run:rslave"
    )]
    NotVisible(String),
    /// The handle cannot be opened or entered.
    #[error("network namespace {label}: {source}")]
    Unusable {
        /// Name, path or process the caller gave.
        label: String,
        /// The kernel's reason.
        source: io::Error,
    },
}

impl NetnsError {
    fn unusable(label: &str, source: io::Error) -> Self {
        let label = label.to_owned();
        if source.kind() == io::ErrorKind::NotFound {
            Self::NotFound(label)
        } else {
            Self::Unusable { label, source }
        }
    }
}

impl Netns {
    /// Opens the namespace of the calling thread.
    pub fn current() -> Result<Self, NetnsError> {
        let path = Path::new("/proc/thread-self/ns/net");
        Self::at_known(path, path.display().to_string())
    }

    /// Creates a namespace, which lasts while it is open or has a socket.
    pub fn create() -> Result<Self, NetnsError> {
        run_in(&Self::current()?, || {
            // SAFETY: only the network namespace of this thread changes, and the thread ends here.
            if unsafe { libc::unshare(libc::CLONE_NEWNET) } != 0 {
                return Err(NetnsError::unusable(
                    "to be created",
                    io::Error::last_os_error(),
                ));
            }
            Self::current()
        })?
    }

    /// Opens a namespace that a user names: by an absolute path, or else by a name as in `ip netns`.
    pub fn open(text: &str) -> Result<Self, NetnsError> {
        if text.starts_with('/') {
            Self::at(Path::new(text))
        } else {
            Self::named(text)
        }
    }

    /// Opens a namespace that `ip netns add` created.
    pub fn named(name: &str) -> Result<Self, NetnsError> {
        if name.is_empty() || name == "." || name == ".." || name.contains(['/', '\0']) {
            return Err(NetnsError::Name(name.to_owned()));
        }
        let path = PathBuf::from(NETNS_DIR).join(name);
        Self::of_file(safe_open::open(&path, name)?, name.to_owned())
    }

    /// Opens the namespace at a path, following symbolic links.
    pub fn at(path: &Path) -> Result<Self, NetnsError> {
        let label = path.display().to_string();
        Self::of_file(safe_open::open(path, &label)?, label)
    }

    /// Opens the namespace of a descriptor that another process has passed. `label` is that process's name or path for
    /// it.
    pub fn of_descriptor(descriptor: BorrowedFd<'_>, label: &str) -> Result<Self, NetnsError> {
        // No `ioctl` may be sent to any other kind of file.
        if !safe_open::is_handle(descriptor) {
            return Err(NetnsError::NotNetns(label.to_owned()));
        }
        let copy = descriptor.try_clone_to_owned();
        let copy = copy.map_err(|error| NetnsError::unusable(label, error))?;
        Self::of_file(copy.into(), label.to_owned())
    }

    /// Opens the namespace that a socket belongs to.
    pub(crate) fn of_socket(socket: BorrowedFd<'_>) -> Result<Self, NetnsError> {
        let label = "of a socket";
        // SAFETY: the request takes no argument, and only returns a new descriptor.
        let descriptor = unsafe { libc::ioctl(socket.as_raw_fd(), SIOCGSKNS) };
        if descriptor < 0 {
            return Err(NetnsError::unusable(label, io::Error::last_os_error()));
        }
        // SAFETY: the descriptor is new, so it has no other owner.
        let file = unsafe { File::from_raw_fd(descriptor) };
        Self::of_file(file, label.to_owned())
    }

    /// Opens the namespace of a process.
    ///
    /// A pidfd holds the process meanwhile, so a reused process id cannot lead to another container.
    pub fn of_process(pid: u32) -> Result<Self, NetnsError> {
        Self::of_process_in(Path::new("/proc"), pid)
    }

    /// As [`Netns::of_process`], with `/proc` mounted elsewhere.
    pub fn of_process_in(proc_path: &Path, pid: u32) -> Result<Self, NetnsError> {
        let raw = i32::try_from(pid).ok().and_then(Pid::from_raw);
        let process = match pidfd_open(raw.ok_or(NetnsError::NoProcess(pid))?, PidfdFlags::empty())
        {
            Ok(process) => Some(process),
            Err(rustix::io::Errno::SRCH) => return Err(NetnsError::NoProcess(pid)),
            // Kernels before 5.3 lack the call, so only the process id is used there.
            Err(_) => None,
        };

        let path = proc_path.join(pid.to_string()).join("ns/net");
        let mut netns = match Self::at_known(&path, format!("of process {pid}")) {
            Err(NetnsError::NotFound(_)) => return Err(NetnsError::NoProcess(pid)),
            other => other?,
        };

        netns.process = process;
        netns.pid = Some(pid);
        if netns.process_has_ended() {
            Err(NetnsError::NoProcess(pid))
        } else {
            Ok(netns)
        }
    }

    /// Opens a trusted path in `/proc`, which always leads to a namespace.
    fn at_known(path: &Path, label: String) -> Result<Self, NetnsError> {
        let file = File::open(path).map_err(|error| NetnsError::unusable(&label, error))?;
        Self::of_file(file, label)
    }

    /// Wraps an open namespace file, and fails unless it is a network namespace. `label` is its name or path, for error
    /// messages and for opening it again.
    pub(crate) fn of_file(file: File, label: String) -> Result<Self, NetnsError> {
        let metadata = file.metadata();
        let metadata = metadata.map_err(|error| NetnsError::unusable(&label, error))?;
        if !is_netns(&file) {
            return Err(NetnsError::NotNetns(label));
        }
        let identity = NetnsInode {
            device: metadata.dev(),
            inode: metadata.ino(),
        };
        Ok(Self {
            file,
            identity,
            label,
            process: None,
            pid: None,
        })
    }

    /// Returns the namespace's device and inode, which distinguish it from all other live namespaces.
    pub fn identity(&self) -> NetnsInode {
        self.identity
    }

    /// Returns a locator for opening this namespace again.
    pub fn locator(&self) -> NetnsLocator {
        NetnsLocator {
            identity: self.identity,
            label: self.label.clone(),
            pid: self.pid,
        }
    }

    /// Returns the name, path or process by which the namespace was opened, as error messages show it.
    pub fn label(&self) -> &str {
        &self.label
    }

    /// Returns whether the namespace was opened through a process that is known to have ended since.
    pub fn process_has_ended(&self) -> bool {
        let Some(process) = &self.process else {
            return false;
        };
        let mut fds = [PollFd::new(process, PollFlags::IN)];
        let now = Timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        matches!(poll(&mut fds, Some(&now)), Ok(ready) if ready > 0)
    }

    /// Reads the resolver configuration of the process through which the namespace was opened. Returns `None` if there is no such
    /// process, or if it has no `resolv.conf` of its own. Fails if that file cannot be read safely within a second.
    pub fn resolver_files(&self) -> io::Result<Option<ResolverFiles>> {
        let Some(pid) = self.pid else {
            return Ok(None);
        };
        // `in_time` allows one blocked thread for each key, and only so many in all. All containers share one key, so
        // that those whose file system hangs cannot use up that limit.
        let key = Path::new("resolver files");
        let timeout = Duration::from_secs(1);
        match safe_open::in_time(key, timeout, move |_| resolver_files::of_process(pid)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            files => Ok(files?.filter(|_| !self.process_has_ended())),
        }
    }

    /// Fails if this is the host's namespace: the caller's own, or that of process 1.
    pub fn ensure_not_host(&self) -> Result<(), NetnsError> {
        let is_own = Self::current()?.identity == self.identity;
        // Process 1 may not be visible; then only our own namespace counts as the host's.
        let is_first = Self::of_process(1).is_ok_and(|netns| netns.identity == self.identity);
        if is_own || is_first {
            Err(NetnsError::Host)
        } else {
            Ok(())
        }
    }
}

impl AsFd for Netns {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Runs `work` on a new thread inside `netns` and waits for it.
///
/// Sockets opened by `work` stay in the namespace and may be returned. A panic in `work` is passed on.
pub fn run_in<T: Send>(netns: &Netns, work: impl FnOnce() -> T + Send) -> Result<T, NetnsError> {
    let unusable = |source| NetnsError::Unusable {
        label: netns.label.clone(),
        source,
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("netns".to_owned());
        let inside = thread.spawn_scoped(scope, || {
            let kind = Some(LinkNameSpaceType::Network);
            move_into_link_name_space(netns.file.as_fd(), kind).map(|()| work())
        });
        match inside.map_err(unusable)?.join() {
            Ok(result) => result.map_err(|error| unusable(error.into())),
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}

/// Opens an IPv4 socket in `netns`. The calling thread is inside for that one system call, which is much faster than
/// [`run_in`].
pub(crate) fn open_socket_in(netns: &Netns, kind: Type) -> io::Result<Socket> {
    let enter =
        |netns: &Netns| move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network));
    let own = Netns::current().map_err(io::Error::other)?;
    // Entering its own namespace proves that the thread is permitted to return.
    enter(&own)?;

    enter(netns)?;
    let socket = Socket::new(Domain::IPV4, kind, None);
    enter(&own).expect("a thread can return to its own network namespace");
    socket
}

fn is_netns(file: &File) -> bool {
    // SAFETY: the request takes no argument and only reports on a descriptor we own.
    let kind = unsafe { libc::ioctl(file.as_raw_fd(), NS_GET_NSTYPE) };
    kind == libc::CLONE_NEWNET
}

const NETNS_DIR: &str = "/run/netns";
/// `_IO(0xb7, 3)`, see `ioctl_nsfs(2)`; the type of the request argument differs between C libraries.
const NS_GET_NSTYPE: libc::Ioctl = 0xb703;
/// Returns the namespace of a socket (`linux/sockios.h`).
const SIOCGSKNS: libc::Ioctl = 0x894c;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_would_leave_the_directory_are_refused() {
        for name in ["", ".", "..", "a/b", "../x"] {
            assert!(
                matches!(Netns::named(name), Err(NetnsError::Name(_))),
                "{name:?}"
            );
        }
    }

    #[test]
    fn what_is_not_a_namespace_is_named_in_the_error() {
        let text = |r: Result<Netns, NetnsError>| r.unwrap_err().to_string();
        assert_eq!(
            text(Netns::open("/proc/self/status")),
            "/proc/self/status is not a network namespace"
        );
        assert_eq!(
            text(Netns::open("no-such-name")),
            "network namespace no-such-name not found"
        );
        assert_eq!(
            text(Netns::of_process(u32::MAX)),
            format!("process {} not found", u32::MAX)
        );
        assert_eq!(text(Netns::of_process(0)), "process 0 not found");
    }

    #[test]
    fn our_own_namespace_is_the_hosts() {
        let own = Netns::of_process(std::process::id()).unwrap();
        assert!(matches!(own.ensure_not_host(), Err(NetnsError::Host)));
        assert_eq!(own.identity(), Netns::current().unwrap().identity());
        assert!(!own.process_has_ended());
    }
}
