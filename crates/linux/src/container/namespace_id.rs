//! Identifies a network namespace uniquely, even among those that have ended, by the boot id and `SO_NETNS_COOKIE`.

use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;

use host::NamespaceId;
use rustix::fs::fstat;
use rustix::net::{AddressFamily, SocketType, socket};

use crate::netns::Netns;

/// Returns a namespace's unique id from its `SO_NETNS_COOKIE`, or from its inode if the kernel has no such cookies.
pub(crate) fn namespace_id(netns: &Netns, cookie: Option<u64>) -> NamespaceId {
    let boot = boot_id();
    if let Some(cookie) = cookie {
        return NamespaceId::Cookie { boot, cookie };
    }
    let status = fstat(netns.as_fd()).expect("an open handle has a state");
    NamespaceId::Inode {
        boot,
        device: status.st_dev,
        inode: status.st_ino,
    }
}

/// Returns the `SO_NETNS_COOKIE` of the calling thread's namespace, a number that is never reused within one boot;
/// `None` before Linux 5.14.
pub(crate) fn netns_cookie() -> Option<u64> {
    let socket = socket(AddressFamily::UNIX, SocketType::DGRAM, None).ok()?;
    let mut cookie = 0_u64;
    let mut length = libc::socklen_t::try_from(size_of_val(&cookie)).expect("eight fits");
    // SAFETY: the option writes at most `length` bytes, which is the size of `cookie`; both outlive
    // the call, and the descriptor is ours.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            SO_NETNS_COOKIE,
            (&raw mut cookie).cast(),
            &raw mut length,
        )
    };
    (result == 0 && cookie != 0).then_some(cookie)
}

/// Returns whether the calling thread is in the initial network namespace, by a sysctl that only that one has.
pub(crate) fn is_initial_netns() -> bool {
    Path::new("/proc/sys/net/core/dev_weight").exists()
}

/// Returns the first 64 bits of the boot id, or 0 if there is none.
pub(crate) fn boot_id() -> u64 {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let digits: String = text
        .chars()
        .filter(char::is_ascii_hexdigit)
        .take(16)
        .collect();
    u64::from_str_radix(&digits, 16).unwrap_or(0)
}

/// `asm-generic/socket.h`; the C library's headers of Debian 11 lack it.
const SO_NETNS_COOKIE: libc::c_int = 71;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_has_one_identity_however_it_is_opened() {
        let id = || {
            let netns = Netns::current().expect("we are in one");
            namespace_id(&netns, netns_cookie())
        };
        assert_eq!(id(), id());
        assert_ne!(boot_id(), 0);
    }
}
