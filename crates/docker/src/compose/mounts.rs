//! The mounts of a Compose container, and the [`Storage`] that each stands for.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::{Service, Storage, without_final_slash};

/// The directories that describe the host itself, and hold no data of an application.
const SYSTEM_DIRECTORIES: [&str; 5] = ["/dev", "/proc", "/run", "/sys", "/var/run"];
/// The length of the name that Docker gives an anonymous volume.
const ANONYMOUS_NAME_CHARS: usize = 64;

/// The beginning of the names of files in the state directory that the proxy once mounted as `/etc/resolv.conf`. A
/// container that mounts one cannot start without it, so Weft removes none.
pub const RESOLVER_FILE_PREFIX: &str = "weft.resolv.";

/// A volume or a bind mount of a service's container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// The volume or directory that is mounted.
    pub storage: Storage,
    /// Its path on the host, if it is a bind mount. That may be a single file.
    pub host_path: Option<String>,
    /// Docker's name for it, if it is a volume of the driver `local` that exists already.
    pub local_volume: Option<String>,
}

/// A volume of the driver `local`, as Docker describes it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Volume {
    mountpoint: String,
    options: Option<BTreeMap<String, String>>,
}

impl Volume {
    /// Returns the host's directory that has its files, also while no container runs. A volume on NFS or tmpfs has none.
    pub fn directory(self) -> Option<String> {
        let mut options = self.options.unwrap_or_default();
        let is_bind = |flags: &String| {
            flags
                .split(',')
                .any(|flag| flag == "bind" || flag == "rbind")
        };
        match options.remove("device") {
            None => Some(self.mountpoint),
            Some(device) => options.get("o").is_some_and(is_bind).then_some(device),
        }
    }
}

/// An item of `Mounts` in a container's description, and in a list of containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct MountPoint {
    #[serde(rename = "Type")]
    kind: String,
    name: String,
    driver: String,
    /// The path on the host. A list of containers may leave it out for a volume.
    pub source: String,
    destination: String,
    #[serde(rename = "RW")]
    is_writable: bool,
}

impl MountPoint {
    /// Names the storage as the project's file in `directory` does. Returns `None` if it holds no lasting data.
    pub fn describe(&self, service: &Service, directory: &str) -> Option<Mount> {
        let source = match self.kind.as_str() {
            "volume" => &self.name,
            "bind" => without_final_slash(&self.source),
            _ => return None,
        };
        let is_bind = source.starts_with('/');
        // Compose passes the anonymous volumes of a container on to its replacement by their names.
        let is_anonymous = source.len() == ANONYMOUS_NAME_CHARS
            && source.bytes().all(|byte| byte.is_ascii_hexdigit());

        let name = if is_anonymous {
            without_final_slash(&self.destination).to_owned()
        } else if !is_bind {
            let own = source.strip_prefix(&format!("{}_", service.project));
            own.unwrap_or(source).to_owned()
        } else if let Some(rest) = below(source, directory) {
            format!(".{rest}")
        } else if SYSTEM_DIRECTORIES
            .iter()
            .any(|system| below(source, system).is_some())
        {
            return None;
        } else {
            source.to_owned()
        };

        Some(Mount {
            storage: Storage {
                name,
                owner: if is_anonymous {
                    service.name.clone()
                } else {
                    String::new()
                },
                is_writable: self.is_writable,
            },
            host_path: is_bind.then(|| source.to_owned()),
            local_volume: (self.driver == "local").then(|| self.name.clone()),
        })
    }

    /// Returns whether this is the proxy's mount of the wait program. An image cannot ask for a bind mount.
    pub fn is_wait_program(&self) -> bool {
        self.kind == "bind" && self.destination == crate::DIRECTORY
    }

    /// Returns whether this mounts a [resolver file](RESOLVER_FILE_PREFIX).
    pub fn is_resolver_file(&self) -> bool {
        let file_name = self.source.rsplit('/').next().unwrap_or_default();
        file_name.starts_with(RESOLVER_FILE_PREFIX)
    }
}

/// Returns the part of `path` after `directory`, if `path` is that directory or is inside it.
fn below<'a>(path: &'a str, directory: &str) -> Option<&'a str> {
    let rest = path
        .strip_prefix(directory)
        .filter(|_| !directory.is_empty())?;
    (rest.is_empty() || rest.starts_with('/')).then_some(rest)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_volume_on_the_hosts_own_disk_has_a_directory() {
        for (options, expected) in [
            (json!(null), Some("/own")),
            (
                json!({ "type": "none", "o": "rw,bind", "device": "/mnt/db" }),
                Some("/mnt/db"),
            ),
            (
                json!({ "type": "nfs", "o": "addr=192.0.2.9", "device": ":/db" }),
                None,
            ),
        ] {
            let volume: Volume =
                serde_json::from_value(json!({ "Mountpoint": "/own", "Options": options }))
                    .unwrap();
            assert_eq!(volume.directory().as_deref(), expected);
        }
    }

    #[test]
    fn dockers_mounts_have_the_names_of_the_file() {
        let anonymous = "ab".repeat(32);
        let points: Vec<MountPoint> = serde_json::from_value(json!([
            { "Type": "volume", "Name": "shop_data", "Driver": "local", "Destination": "/data", "RW": true },
            { "Type": "volume", "Name": anonymous, "Driver": "nfs", "Destination": "/logs", "RW": true },
            { "Type": "bind", "Source": "/srv/shop/config", "Destination": "/config", "RW": false },
            { "Type": "bind", "Source": "/var/run/docker.sock", "Destination": "/socket", "RW": true },
            { "Type": "tmpfs", "Destination": "/cache", "RW": true },
        ]))
        .unwrap();
        let service = Service {
            project: "shop".to_owned(),
            name: "db".to_owned(),
            is_one_off: false,
        };

        let mounts = Vec::from_iter(
            points
                .iter()
                .filter_map(|point| point.describe(&service, "/srv/shop")),
        );
        let found = mounts.iter().map(|mount| {
            let Storage {
                name,
                owner,
                is_writable,
            } = &mount.storage;
            (
                &**name,
                &**owner,
                *is_writable,
                mount.local_volume.as_deref(),
            )
        });
        let expected = [
            ("data", "", true, Some("shop_data")),
            ("/logs", "db", true, None),
            ("./config", "", false, None),
        ];
        assert_eq!(Vec::from_iter(found), expected);
    }
}
