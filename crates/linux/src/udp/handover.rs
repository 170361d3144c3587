//! The sockets of a port on their way to another process, with all that waits in them.

use std::sync::atomic::AtomicU8;

use super::{UdpPair, unwatched};
use crate::parcel::{Contents, Parcel};

impl UdpPair {
    /// Puts it into a parcel.
    pub fn hand_over<'d>(&'d self, parcel: &mut Parcel<'d>) {
        parcel
            .record
            .put(&(self.local, self.takes_batches))
            .put(&self.df.len());
        let senders = [&self.non_df, &self.probing, &self.unmerged];
        self.df
            .iter()
            .chain(senders)
            .for_each(|socket| parcel.enclose(socket));
    }

    /// Takes it out.
    pub fn resume(contents: &mut Contents<'_>) -> Option<Self> {
        let (local, takes_batches) = contents.record.take()?;
        let threads = contents
            .record
            .take()
            .filter(|threads: &usize| *threads > 0)?;
        let df = (0..threads).map(|_| contents.descriptor());
        let df: Vec<_> = df.collect::<Option<_>>()?;
        Some(Self {
            // Nothing waits in it, so each process has its own.
            unwatched: unwatched(&df[0], local),
            df,
            non_df: contents.descriptor()?,
            probing: contents.descriptor()?,
            unmerged: contents.descriptor()?,
            unmerged_sent: AtomicU8::new(0),
            local,
            takes_batches,
        })
    }
}
