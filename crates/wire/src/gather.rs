//! Collecting into a B-tree without a sort.

/// For iterators whose items go into a `BTreeMap` or `BTreeSet`.
pub trait Gather: Iterator + Sized {
    /// As `collect`, but item by item. That sorts first, by code that is compiled anew for each type of item: 5 kB a time, of a
    /// binary that may have 12 MB. It is faster and packs tighter, so it stays where collections are large or made often.
    fn gather<C: Default + Extend<Self::Item>>(self) -> C {
        let mut all = C::default();
        all.extend(self);
        all
    }
}

impl<I: Iterator> Gather for I {}
