//! The files of the wait program, which containers mount at `/w`.

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use report::health::{Condition, Kind};
use rustix::fs::{StatVfsMountFlags, statvfs};
use wait::Variant;
use wait::directories::DIRECTORIES;

/// The mode of the program and of its directory. Any user of a container may execute it.
const MODE: u32 = 0o755;

/// The interval between checks that those directories exist. They are volumes, removed with Weave Net's containers.
const CHECK_PERIOD: Duration = Duration::from_secs(2);

/// Returns the variant of the wait program for a directory. A container keeps the directory that it was created with,
/// but each start uses the current settings.
fn variant(directory: &str, multicast_route: bool) -> Variant {
    match directory {
        "w-noop" => Variant::Nothing,
        _ if multicast_route => Variant::Route,
        _ => Variant::Interface,
    }
}

/// The wait programs in the state directory.
pub struct WaitPrograms {
    state_dir: PathBuf,
    /// Why a rootless Engine could not be given access.
    denial: Mutex<Option<String>>,
}

impl WaitPrograms {
    pub(crate) fn new(state_dir: PathBuf) -> Self {
        Self {
            state_dir,
            denial: Mutex::default(),
        }
    }

    /// Returns whether a proxy has run since the last reset.
    pub(crate) fn exist(&self) -> bool {
        self.state_dir.join("w/w").exists()
    }

    pub(crate) fn install(&self, multicast_route: bool) -> anyhow::Result<()> {
        for name in DIRECTORIES {
            install_program(&self.state_dir.join(name), name, multicast_route)?;
        }
        Ok(())
    }

    /// Lets the user who owns the socket of a rootless Engine pass through the state directory.
    pub(crate) fn admit(&self, engine: Option<&Path>) {
        let owner = engine
            .and_then(|socket| fs::metadata(socket).ok())
            .map(|socket| socket.uid());
        let denial = owner.filter(|uid| *uid != 0).and_then(|uid| {
            let error = self.admit_user(uid).err()?;
            Some(format!(
                "cannot be opened to user {uid} of the rootless Docker Engine ({error})"
            ))
        });
        *self.denial.lock() = denial;
    }

    fn admit_user(&self, uid: u32) -> io::Result<()> {
        // So far, only the mode of the directory has kept the state file and the lock file private. Restrict their own
        // modes before the user may enter the directory.
        for entry in fs::read_dir(&self.state_dir)?.flatten() {
            let is_shared = entry
                .metadata()
                .is_ok_and(|file| file.is_file() && file.mode() & 0o077 != 0);
            if is_shared && entry.file_name().to_string_lossy().starts_with("weft.") {
                fs::set_permissions(entry.path(), Permissions::from_mode(0o600))?;
            }
        }
        linux::system::acl::allow_search(&self.state_dir, uid)
    }

    /// Returns a health condition if containers cannot execute the program.
    pub fn condition(&self) -> Option<Condition> {
        let flags = statvfs(self.state_dir.join("w")).ok()?.f_flag;
        let cause = if flags.contains(StatVfsMountFlags::NOEXEC) {
            "is on a file system mounted noexec".to_owned()
        } else {
            self.denial.lock().clone()?
        };
        let evidence = format!(
            "{} {cause}, so containers of the proxy may fail to run /w/w",
            self.state_dir.display()
        );
        Some(Condition::new(Kind::WaitProgramUnusable, evidence))
    }
}

/// The directories in which containers created by Weave Net find the wait program.
pub(crate) struct WeaveNetPrograms {
    /// Each directory, with the name of the Weft directory whose program it gets.
    pub(crate) directories: Vec<(PathBuf, String)>,
    pub(crate) multicast_route: bool,
}

impl WeaveNetPrograms {
    /// Periodically reinstalls the programs that are missing.
    pub(crate) async fn keep(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_PERIOD).await;
            self.reinstall_missing();
        }
    }

    /// Reinstalls the program in each directory that has lost it.
    pub(crate) fn reinstall_missing(&self) {
        self.install(|directory| !directory.join("w").exists());
    }

    pub(crate) fn install(&self, is_wanted: impl Fn(&Path) -> bool) {
        for (directory, name) in self
            .directories
            .iter()
            .filter(|(directory, _)| is_wanted(directory))
        {
            if let Err(error) = install_program(directory, name, self.multicast_route) {
                tracing::warn!("{error:#}");
            }
        }
    }
}

/// Installs the wait program of Weft's directory `name` in `directory`.
pub fn install_program(directory: &Path, name: &str, multicast_route: bool) -> anyhow::Result<()> {
    install(directory, &wait::program(variant(name, multicast_route)))
        .with_context(|| format!("writing the wait program to {}", directory.display()))
}

/// Writes the wait program atomically, unless it is already there. Running processes keep the old file.
fn install(directory: &Path, program: &[u8]) -> io::Result<()> {
    let path = directory.join("w");
    if fs::read(&path).is_ok_and(|existing| existing == program) {
        return set_mode(&[directory, &path]);
    }

    let mut builder = fs::DirBuilder::new();
    builder.recursive(true).mode(MODE).create(directory)?;
    let fresh = directory.join("w.new");
    // A daemon that was killed at this point may have left the file.
    let _ = fs::remove_file(&fresh);
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(MODE)
        .open(&fresh)?;
    file.write_all(program)?;
    drop(file);

    set_mode(&[directory, &fresh])?;
    fs::rename(fresh, path)
}

/// Undoes the umask. A correct mode is not set again, because the disk may be read-only.
fn set_mode(paths: &[&Path]) -> io::Result<()> {
    for path in paths {
        if fs::metadata(path)?.mode() & 0o777 != MODE {
            fs::set_permissions(path, Permissions::from_mode(MODE))?;
        }
    }
    Ok(())
}
