//! Reads the host name of a process from its UTS namespace. Each container has its own.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::thread;

use rustix::system::uname;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// The kernel's domain name if none is set.
const NO_DOMAIN: &str = "(none)";

/// Returns the host name as a process sees it, with the domain if there is one.
pub fn name_of(pid: u32) -> io::Result<String> {
    let namespace = File::open(format!("/proc/{pid}/ns/uts"))?;
    // Use a temporary thread, because it stays in the namespace that it enters.
    let thread = thread::Builder::new().name("host name".to_owned());
    let thread = thread.spawn(move || {
        let kind = LinkNameSpaceType::HostNameAndNISDomainName;
        move_into_link_name_space(namespace.as_fd(), Some(kind))?;
        let names = uname();
        let name = names.nodename().to_string_lossy().into_owned();
        let domain = names.domainname().to_string_lossy().into_owned();
        Ok(if domain.is_empty() || domain == NO_DOMAIN {
            name
        } else {
            format!("{name}.{domain}")
        })
    })?;
    thread
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn this_process_sees_the_name_of_its_host() {
        // Only root may enter even the namespace it is in.
        if !lab::require::root() {
            return;
        }
        let name = name_of(std::process::id()).expect("root may enter it");
        let hostname = std::fs::read_to_string("/proc/sys/kernel/hostname").expect("procfs");
        assert!(name.starts_with(hostname.trim()), "{name}");
    }
}
