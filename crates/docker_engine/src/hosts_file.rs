//! Rewrites a container's `/etc/hosts`, which Docker Engine keeps outside the container.

use std::fs::OpenOptions;
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use docker::container::Container;
use docker::hosts::{hosts, link_lines};
use platform::task;
use rustix::fs::OFlags;

/// The maximum number of bytes that are read from the existing file.
const BYTES_MAX: u64 = 1 << 20;

/// Writes the hosts file with these addresses.
pub async fn write(container: Container, addresses: Vec<Ipv4Addr>) -> Result<(), String> {
    let written = task::run_blocking(move || replace(&container, &addresses)).await;
    written.map_err(|error| format!("cannot write the container's /etc/hosts: {error}"))
}

fn replace(container: &Container, addresses: &[Ipv4Addr]) -> io::Result<()> {
    let path = Path::new(&container.hosts_path);
    let directory = path.parent().unwrap_or(path);
    // A remote Engine reports paths on its own machine.
    if !path.is_absolute() || !directory.ends_with(&container.id) {
        return Err(io::Error::other(
            "it is not in a container directory of Docker Engine",
        ));
    }

    // This file is bind-mounted into the container, which can write anything to it.
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags((OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed())
        .open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }

    let mut old_text = Vec::new();
    (&file).take(BYTES_MAX).read_to_end(&mut old_text)?;
    let old_text = String::from_utf8_lossy(&old_text);
    let names = (container.host_name.as_str(), container.domain.as_str());
    let text = hosts(names, addresses, &container.extra_hosts, &old_text)
        + &link_lines(&container.links, &old_text);

    // The file is changed in place, because the container would not see a replacement.
    io::Seek::rewind(&mut file)?;
    file.write_all(text.as_bytes())?;
    file.set_len(text.len() as u64)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use lab::scratch::Scratch;
    use rustix::fs::{CWD, Mode};

    use super::*;

    fn container(path: &Path) -> Container {
        let json = serde_json::json!({
            "Id": "abc", "HostsPath": path, "Config": {"Hostname": "web"},
            "HostConfig": {"ExtraHosts": ["gate:host-gateway"]},
        });
        Container::parse(json.to_string().as_bytes()).expect("a container")
    }

    #[test]
    fn the_file_is_changed_in_place() {
        let scratch = Scratch::new("hosts");
        let directory = scratch.path().join("abc");
        fs::create_dir(&directory).expect("a directory of ours");
        let path = directory.join("hosts");
        fs::write(&path, "172.17.0.1\tgate\n".repeat(50)).expect("written");
        let mut seen = File::open(&path).expect("it is there");
        replace(&container(&path), &[[10, 32, 0, 1].into()]).expect("replaced");
        let mut text = String::new();
        seen.read_to_string(&mut text).expect("text");
        assert!(
            text.contains("10.32.0.1       web\n") && text.ends_with("END\n"),
            "{text}"
        );
        assert!(text.contains("172.17.0.1      gate\n"), "{text}");
        assert_eq!(fs::read_dir(&directory).expect("a directory").count(), 1);
    }

    #[test]
    fn only_the_file_of_this_container_is_touched() {
        let scratch = Scratch::new("hosts-elsewhere");
        let path = scratch.path().join("hosts");
        fs::write(&path, "mine").expect("written");
        assert!(replace(&container(&path), &[]).is_err());
        let own = scratch.path().join("abc");
        fs::create_dir(&own).expect("a directory of ours");
        std::os::unix::fs::symlink(&path, own.join("hosts")).expect("a link");
        assert!(replace(&container(&own.join("hosts")), &[]).is_err());
        fs::remove_file(own.join("hosts")).expect("ours");
        let mode = Mode::from_raw_mode(0o600);
        rustix::fs::mkfifoat(CWD, own.join("hosts"), mode).expect("a pipe");
        assert!(replace(&container(&own.join("hosts")), &[]).is_err());
        assert_eq!(fs::read_to_string(&path).expect("text"), "mine");
    }
}
