//! Copies a directory tree to another host, with owners, modes, times, links, extended attributes and holes
//! (docs/protocol/extensions.md#the-move-of-a-service). Everything here blocks.
//!
//! ```text
//!   sender                                     receiver
//!                        ◄── inventory ───     the files that it has, from an earlier attempt
//!   compares them        ─── which to keep ─►  removes the rest
//!   packs the others     ─── tar archive ───►  unpacks, and waits for the disk
//!   walks its tree again ◄── digest ──────     walks its tree
//! ```

mod archive;
mod channel;
mod tree;

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;

pub use archive::unpack;
pub use channel::Channel;
pub use tree::{Inventory, size_of};

/// Sends a tree, and returns once the receiver has an equal one on its disk. `progress` grows by [`size_of`] the tree.
pub fn send<S: Read + Write>(
    channel: &mut Channel<S>,
    root: &Path,
    progress: &AtomicU64,
) -> io::Result<()> {
    let theirs: Inventory = channel.receive()?;
    let is_kept = theirs.compare(root);
    channel.send(&is_kept)?;
    channel.receive::<()>()?;

    let kept = chosen(&theirs, &is_kept);
    channel.send_with(|out| archive::pack(root, &kept, out, progress))?;
    let ours = tree::digest(root)?;
    if channel.receive::<String>()? != ours {
        return Err(io::Error::other(format!(
            "the copy of {} differs from it: something has written there meanwhile, or the other file system cannot keep all attributes",
            root.display()
        )));
    }
    Ok(())
}

/// Makes a directory equal to the sender's. It loses whatever else it has.
pub fn receive<S: Read + Write>(channel: &mut Channel<S>, root: &Path) -> io::Result<()> {
    let ours = Inventory::of(root)?;
    channel.send(&ours)?;
    let is_kept: Vec<bool> = channel.receive()?;
    tree::remove_all_but(root, &chosen(&ours, &is_kept))?;
    channel.send(&())?;

    channel.receive_with(|input| unpack(input, root))?;
    let (synced, digest) = std::thread::scope(|scope| {
        let syncing = scope.spawn(|| Ok::<_, io::Error>(rustix::fs::syncfs(File::open(root)?)?));
        let digest = tree::digest(root);
        (syncing.join().expect("it does not panic"), digest)
    });
    synced?;
    channel.send(&digest?)
}

fn chosen(inventory: &Inventory, is_chosen: &[bool]) -> HashSet<PathBuf> {
    let paths = inventory.paths().zip(is_chosen);
    paths
        .filter_map(|(path, is_chosen)| is_chosen.then_some(path))
        .collect()
}

#[cfg(test)]
mod tests;
