//! Gives a Kubernetes node the CNI reference plugins that it lacks, from Weft's image.
//!
//! They are linked against the image's C library, which the node may not have. So they are copied into a directory of their
//! own with that library and its loader, and a script stands in for each.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;

use super::files::{EXECUTABLE, copy_program, create_directory, replace, write};

/// The plugins without which pods do not start, or have no host ports.
const PLUGINS: [&str; 2] = ["loopback", "portmap"];
/// The loader and the C library that the plugins need.
const LIBRARIES: [&str; 2] = ["ld.so", "libc.so.6"];
/// The directory of those files in the image, and below the node's directory of plugins.
const IN_IMAGE: &str = "/usr/lib/weft/cni";
const ON_NODE: &str = "weft-reference";

/// Installs the missing plugins, and updates those that an earlier pod has installed. The node's own are left alone.
pub(crate) fn install(bin_dir: &Path) -> anyhow::Result<()> {
    let is_wanted =
        |name: &&str| fs::symlink_metadata(bin_dir.join(name)).is_err() || is_ours(bin_dir, name);
    let wanted = Vec::from_iter(PLUGINS.into_iter().filter(is_wanted));
    if wanted.is_empty() || !Path::new(IN_IMAGE).is_dir() {
        return Ok(());
    }

    copy(bin_dir, &wanted).with_context(|| {
        format!(
            "cannot install the CNI reference plugins into {}",
            bin_dir.display()
        )
    })
}

fn copy(bin_dir: &Path, plugins: &[&str]) -> io::Result<()> {
    let directory = bin_dir.join(ON_NODE);
    create_directory(&directory)?;
    for name in LIBRARIES.iter().chain(plugins) {
        copy_program(&Path::new(IN_IMAGE).join(name), &directory.join(name))?;
    }

    for name in plugins {
        replace(&bin_dir.join(name), |path| {
            write(path, script(name).as_bytes(), EXECUTABLE)
        })?;
    }
    Ok(())
}

/// Returns the program to run for a plugin of the node. For a plugin that Weft installed, this
/// bypasses the wrapper script, because the image has no shell.
pub(super) fn program(bin_dir: &Path, name: &str) -> PathBuf {
    if is_ours(bin_dir, name) {
        bin_dir.join(ON_NODE).join(name)
    } else {
        bin_dir.join(name)
    }
}

/// Returns whether the plugin with this name is the wrapper script that Weft installs.
fn is_ours(bin_dir: &Path, name: &str) -> bool {
    let path = bin_dir.join(name);
    let script = script(name);
    linux::system::file::read(&path, script.len()).is_ok_and(|content| content == script.as_bytes())
}

/// The script answers CHECK itself, because `portmap` 1.1 fails it for every pod without IPv6, and
/// CRI-O then starts no pod with a host port.
fn script(name: &str) -> String {
    format!(
        "#!/bin/sh\n\
         # Weft installed this CNI reference plugin, because the node had none. You may replace it.\n\
         [ \"$CNI_COMMAND\" != CHECK ] || exit 0\n\
         directory=${{0%/*}}/{ON_NODE}\n\
         exec \"$directory/ld.so\" --library-path \"$directory\" \"$directory/{name}\" \"$@\"\n"
    )
}
