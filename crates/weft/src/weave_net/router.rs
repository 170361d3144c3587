//! Weave Net's router on this host, as a container or as a bare process, and what it was started with.

use std::path::{Path, PathBuf};

use linux::netns::Netns;
use serde_json::Value;
use zeroize::Zeroizing;

use super::engine::{self, Container};

/// What its process is called.
const PROGRAM: &str = "weaver";

/// Never printed: words and environment may have the passphrase.
pub(crate) struct Router {
    pub(crate) container: Option<Container>,
    /// Its arguments.
    pub(crate) words: Zeroizing<Vec<String>>,
    environment: Zeroizing<Vec<String>>,
    /// Its paths and ours for the same directories.
    pub(crate) mounts: Vec<(PathBuf, PathBuf)>,
    /// Where its relative paths begin.
    directory: PathBuf,
}

impl Router {
    /// That of the container of this name, else any that runs.
    pub(crate) fn find(name: &str) -> anyhow::Result<Option<Self>> {
        let of_container = Self::of_name(&engine::address(), name)?;
        Ok(of_container.or_else(|| processes().into_iter().find_map(Self::of_process)))
    }

    /// That of a container, or whatever else that has.
    pub(crate) fn of_name(engine: &str, name: &str) -> anyhow::Result<Option<Self>> {
        Ok(engine::describe(engine, name)?
            .map(|described| Self::of_container(engine.to_owned(), &described)))
    }

    /// Those that run, whoever started them.
    pub(crate) fn running() -> Vec<Self> {
        processes()
            .into_iter()
            .filter_map(Self::of_process)
            .collect()
    }

    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        let mut values = self
            .environment
            .iter()
            .filter_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
        values.next_back().filter(|value| !value.is_empty())
    }

    /// Our path for one of its own; `None` if that is inside its container alone.
    pub(crate) fn our_path(&self, its: &str) -> Option<PathBuf> {
        let its = self.directory.join(its);
        let below = self
            .mounts
            .iter()
            .filter_map(|(theirs, ours)| Some((ours, its.strip_prefix(theirs).ok()?)));
        let (ours, rest) = below.min_by_key(|(_, rest)| rest.components().count())?;
        Some(ours.components().chain(rest.components()).collect())
    }

    fn of_container(engine: String, described: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let list = |pointer| {
            described
                .pointer(pointer)
                .and_then(Value::as_array)
                .into_iter()
                .flatten()
        };
        let mount = |mount: &Value| {
            (
                text(&mount["Destination"]).into(),
                text(&mount["Source"]).into(),
            )
        };
        Self {
            container: Some(Container {
                engine,
                id: text(&described["Id"]),
                name: text(&described["Name"]).trim_start_matches('/').to_owned(),
                was_running: described["State"]["Running"] == true,
                restart_policy: described["HostConfig"]["RestartPolicy"].clone(),
            }),
            words: Zeroizing::new(list("/Args").map(text).collect()),
            environment: Zeroizing::new(list("/Config/Env").map(text).collect()),
            mounts: list("/Mounts").map(mount).collect(),
            directory: Path::new("/").join(text(&described["Config"]["WorkingDir"])),
        }
    }

    fn of_process(pid: u32) -> Option<Self> {
        let list = |file: &str, skipped| {
            let bytes = Zeroizing::new(std::fs::read(format!("/proc/{pid}/{file}")).ok()?);
            let words = bytes
                .strip_suffix(&[0])
                .unwrap_or(&bytes)
                .split(|byte| *byte == 0)
                .skip(skipped);
            Some(Zeroizing::new(
                words
                    .map(|word| String::from_utf8_lossy(word).into_owned())
                    .collect(),
            ))
        };
        Some(Self {
            container: None,
            words: list("cmdline", 1)?,
            environment: list("environ", 0)?,
            mounts: vec![("/".into(), "/".into())],
            directory: std::fs::read_link(format!("/proc/{pid}/cwd")).ok()?,
        })
    }
}

/// Those of routers in our network namespace.
pub(crate) fn processes() -> Vec<u32> {
    let namespace = |netns: Result<Netns, _>| netns.ok().map(|netns| netns.identity());
    let ours = namespace(Netns::current());
    let is_router = |pid: &u32| {
        std::fs::read_to_string(format!("/proc/{pid}/comm"))
            .is_ok_and(|name| name.trim_end() == PROGRAM)
            && namespace(Netns::of_process(*pid)) == ours
    };
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .filter(is_router)
        .collect()
}
