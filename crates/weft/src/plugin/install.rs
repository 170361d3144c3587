//! `weft setup-cni`: installs the CNI plugins and their network configuration.
//!
//! Each file is written under a temporary name and renamed within its directory. A runtime therefore never sees a partial
//! one, and containerd, which misses a file that is moved in from elsewhere, notices it.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::Context;
use plugins::INPUT_BYTES_MAX;
use plugins::cni::{WEAVE_IPAM, WEAVE_NET, WEFT_CNI, conflist};
use serde::Serialize;

use super::delegate;
use crate::args::SetupCniArgs;
use crate::client::Client;
use crate::error::Outcome;

/// The name of the configuration, as in Weave Net.
pub(crate) const CONFLIST: &str = "10-weave.conflist";
/// The configuration of Weave Net before version 2.5. Runtimes would prefer it, because it sorts first.
const OLD_CONF: &str = "10-weave.conf";
/// The extensions of the files that runtimes read.
const EXTENSIONS: [&str; 3] = ["conf", "conflist", "json"];

/// What was installed.
#[derive(Serialize)]
pub(crate) struct Installed {
    plugins: Vec<PathBuf>,
    configuration: PathBuf,
    /// False if an existing configuration was kept.
    configuration_written: bool,
    pub(crate) warnings: Vec<String>,
}

/// Runs the command.
pub(crate) fn setup_cni(client: &Client, args: &SetupCniArgs) -> Outcome {
    let installed = install(
        &args.bin_dir,
        &args.conf_dir,
        args.hairpin_mode.unwrap_or(true),
    )?;
    for warning in &installed.warnings {
        eprintln!("WARNING: {warning}");
    }
    let verb = if installed.configuration_written {
        "wrote"
    } else {
        "kept"
    };
    if args.hairpin_mode.is_some() && !installed.configuration_written {
        eprintln!(
            "WARNING: --hairpin-mode does not change an existing configuration: set hairpinMode in {CONFLIST}"
        );
    }
    let (directory, configuration) = (args.bin_dir.display(), installed.configuration.display());
    let text = format!(
        "installed {WEFT_CNI}, {WEAVE_NET} and {WEAVE_IPAM} in {directory}\n{verb} {configuration}\n"
    );
    client.say(&installed, &text)
}

/// Installs the plugins, and then the configuration unless there is one.
pub(crate) fn install(bin_dir: &Path, conf_dir: &Path, hairpin: bool) -> anyhow::Result<Installed> {
    let failed = |path: &Path| format!("cannot install into {}", path.display());
    install_plugins(bin_dir).with_context(|| failed(bin_dir))?;
    create_directory(conf_dir).with_context(|| failed(conf_dir))?;
    let configuration = conf_dir.join(CONFLIST);
    let existing = read(&configuration).ok();
    let mut warnings = Vec::new();
    if let Some(existing) = &existing {
        warnings.extend((!conflist::uses_weft(existing)).then(|| {
            format!(
                "{} is damaged or does not use {WEAVE_NET}: remove it and run this command again",
                configuration.display()
            )
        }));
    } else {
        let portmap = portmap_versions(&bin_dir.join("portmap"));
        warnings.extend(portmap.is_none().then(|| {
            format!(
                "containers cannot publish ports, because {} has no plugin portmap: install the CNI reference plugins there, \
                 remove {CONFLIST} and run this command again",
                bin_dir.display()
            )
        }));
        let text = format!("{:#}\n", conflist::render(hairpin, portmap.as_deref()));
        replace(&configuration, |path| write(path, text.as_bytes(), 0o644))
            .with_context(|| failed(conf_dir))?;
    }
    let old = conf_dir.join(OLD_CONF);
    if read(&old).is_ok_and(|file| conflist::uses_weft(&file)) {
        fs::remove_file(&old).with_context(|| format!("cannot remove {}", old.display()))?;
    }
    warnings.extend(preferred_file(conf_dir).map(|path| {
        format!(
            "most runtimes use only the first configuration, which is {}: remove or rename it",
            path.display()
        )
    }));
    Ok(Installed {
        plugins: [WEFT_CNI, WEAVE_NET, WEAVE_IPAM]
            .map(|name| bin_dir.join(name))
            .into(),
        configuration,
        configuration_written: existing.is_none(),
        warnings,
    })
}

/// Returns what the plugin `portmap` reports for VERSION, if it is installed.
fn portmap_versions(path: &Path) -> Option<Vec<u8>> {
    /// Every release of it supports these. A container may be unable to run it, or to follow a link to it.
    const ASSUMED: &[u8] = br#"{"supportedVersions": ["0.3.0", "0.3.1"]}"#;
    fs::symlink_metadata(path).ok()?;
    Some(
        delegate::run(path, "VERSION", br#"{"cniVersion":"1.0.0"}"#)
            .unwrap_or_else(|_| ASSUMED.to_vec()),
    )
}

/// Copies this program, because it may be in a container that the runtime cannot see, and links the other names to it.
fn install_plugins(directory: &Path) -> io::Result<()> {
    create_directory(directory)?;
    let (own, program) = (fs::read("/proc/self/exe")?, directory.join(WEFT_CNI));
    let is_current = fs::symlink_metadata(&program).is_ok_and(|file| {
        file.is_file()
            && file.len() == own.len() as u64
            && file.permissions().mode() & 0o777 == 0o755
    });
    if !is_current || fs::read(&program)? != own {
        replace(&program, |path| write(path, &own, 0o755))?;
    }
    for link in [WEAVE_NET, WEAVE_IPAM].map(|name| directory.join(name)) {
        if !fs::read_link(&link).is_ok_and(|target| target == Path::new(WEFT_CNI)) {
            replace(&link, |path| symlink(WEFT_CNI, path))?;
        }
    }
    Ok(())
}

/// Returns another network's configuration that sorts before Weft's.
fn preferred_file(directory: &Path) -> Option<PathBuf> {
    let is_configuration = |path: &PathBuf| {
        EXTENSIONS
            .iter()
            .any(|it| path.extension() == Some(it.as_ref()))
    };
    let files = fs::read_dir(directory)
        .ok()?
        .flatten()
        .map(|entry| entry.path());
    let first = files.filter(is_configuration).min()?;
    let is_weft =
        first.ends_with(CONFLIST) || read(&first).is_ok_and(|file| conflist::uses_weft(&file));
    (!is_weft).then_some(first)
}

/// Returns what is wrong with an installation, or `None` if there is none.
pub(crate) fn problems(bin_dir: &Path, conf_dir: &Path) -> Option<Vec<String>> {
    let path = conf_dir.join(CONFLIST);
    let is_damaged = !conflist::uses_weft(&read(&path).ok()?);
    let damaged =
        is_damaged.then(|| format!("{} is damaged or does not use {WEAVE_NET}", path.display()));
    let hidden = preferred_file(conf_dir).map(|first| {
        format!(
            "most runtimes use only the first configuration, which is {}",
            first.display()
        )
    });
    let is_missing = |plugin: &PathBuf| {
        !fs::metadata(plugin).is_ok_and(|it| it.permissions().mode() & 0o100 != 0)
    };
    let missing = [WEAVE_NET, WEAVE_IPAM]
        .map(|name| bin_dir.join(name))
        .into_iter()
        .filter(is_missing);
    let missing = missing.map(|plugin| {
        format!(
            "the plugin {} is missing or not executable",
            plugin.display()
        )
    });
    Some(damaged.into_iter().chain(hidden).chain(missing).collect())
}

/// Replaces a file by what `create` makes at a temporary path.
fn replace(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let temporary = path.with_file_name(format!(".{name}.{}.tmp", std::process::id()));
    // A container's process has the same id in every run, and an earlier one may have been killed.
    let _ = fs::remove_file(&temporary);
    let replaced = create(&temporary).and_then(|()| fs::rename(&temporary, path));
    if replaced.is_err() {
        let _ = fs::remove_file(&temporary);
    }
    replaced
}

fn write(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    file.write_all(bytes)?;
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    file.sync_all()
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if fs::metadata(path)?.is_file() {
        File::open(path)?
            .take(INPUT_BYTES_MAX as u64)
            .read_to_end(&mut bytes)?;
    }
    Ok(bytes)
}

fn create_directory(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o755)
        .create(path)
}
