//! Disks that are full for a while.

use super::World;
use crate::violation::Violation;

impl World<'_> {
    /// The disk of a peer becomes full, or has room again and gets the rows that waited.
    pub(super) fn set_disk_full(&mut self, n: usize, is_full: bool) -> Result<(), Violation> {
        let peer = &mut self.peers[n];
        peer.is_disk_full = is_full;
        if is_full || peer.unsaved.is_empty() {
            return Ok(());
        }
        let rows = std::mem::take(&mut peer.unsaved);
        let local = peer.local(self.now);
        peer.persist(rows);
        peer.is_touched = true;
        if let Some(ipam) = peer.ipam.as_mut().and_then(|ipam| ipam.as_weft()) {
            ipam.handle_rows_saved(local);
        }
        self.after_input(n)
    }

    /// Fails to write the pending rows of a peer, if its disk is full.
    pub(super) fn fail_writes(&mut self, n: usize) {
        let peer = &mut self.peers[n];
        if !peer.is_disk_full {
            return;
        }
        let local = peer.local(self.now);
        let was_saved = peer.unsaved.is_empty();
        let Some(ipam) = peer.ipam.as_mut().and_then(|ipam| ipam.as_weft()) else {
            return;
        };
        peer.unsaved.extend(ipam.take_rows());
        if was_saved && !peer.unsaved.is_empty() {
            ipam.handle_write_failure("the disk is full", local);
            peer.unsaved.extend(ipam.take_rows());
            self.befell("failed write", || format!("{n} cannot write"));
        }
    }
}
