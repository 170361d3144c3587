//! Names that somebody gave to containers, to this host or to addresses elsewhere: no engine or kernel knows
//! them, so they are written down, and registered again after a restart if their holder is still there.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use names::{Add, Hostname};

use crate::base::store::{Batch, Store, StoreError};

/// How the names of their rows begin.
const ROWS: &str = "name/";
/// Holder of names that belong to no container.
pub(crate) const EXTERN: &str = "weave:extern";

/// Has one remembered, or forgotten.
pub(crate) fn keep(batch: &mut Batch, name: &Add, is_live: bool) {
    let Add {
        hostname,
        container,
        address,
        ..
    } = name;
    let folded = hostname.as_str().to_ascii_lowercase();
    let row = format!("{ROWS}{address}/{folded}/{container}");
    if is_live {
        batch.put(&row, &(hostname.as_str(), container, address));
    } else {
        batch.remove(&row);
    }
}

/// Stores a name before it is registered, because that announces it to peers. Returns whether it was not stored before.
pub(crate) fn write_ahead(store: &Store, name: &Add) -> Result<bool, StoreError> {
    let mut batch = store.batch();
    keep(&mut batch, name, true);
    let is_new = !store.has(&batch);
    store.commit(&batch).map(|()| is_new)
}

/// Those whose holder still has its address, and those without a holder if they are kept. The others are
/// forgotten.
pub(crate) fn restore(
    store: &Store,
    there: &BTreeSet<(String, Ipv4Addr)>,
    keeps_extern: bool,
) -> Result<Vec<Add>, StoreError> {
    let mut batch = store.batch();
    let mut names = Vec::new();
    for (row, value) in store.rows(ROWS)? {
        let read = serde_json::from_slice::<(String, String, Ipv4Addr)>(&value).ok();
        let name = read.and_then(|(hostname, container, address)| {
            Some(Add {
                hostname: Hostname::parse(&hostname).ok()?,
                container,
                address,
                is_given: true,
            })
        });
        let lives = |name: &Add| {
            let is_extern = name.container == EXTERN;
            is_extern && keeps_extern || there.contains(&(name.container.clone(), name.address))
        };
        match name.filter(lives) {
            Some(name) => names.push(name),
            None => batch.remove(&row),
        }
    }
    // The store has logged a failure.
    let _ = store.commit_eventually(&batch);
    Ok(names)
}

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;

    use super::*;

    fn name(hostname: &str, container: &str, last: u8) -> Add {
        Add {
            hostname: Hostname::parse(hostname).expect("a name"),
            container: container.to_owned(),
            address: [10, 32, 0, last].into(),
            is_given: true,
        }
    }

    #[test]
    fn names_given_return_with_their_holders_and_never_after_those_left() {
        let store = Store::on(InMemoryBackend::new()).expect("an empty disk");
        let all = [
            name("Web.weave.local", "abc", 1),
            name("web.weave.local", "gone", 2),
            name("web.weave.local", "moved", 3),
            name("far.weave.local", EXTERN, 9),
            name("old.weave.local", "abc", 1),
        ];
        let mut batch = store.batch();
        all.iter().for_each(|name| keep(&mut batch, name, true));
        keep(&mut batch, &all[4], false);
        store.commit(&batch).expect("written");
        let there = [("abc", 1), ("moved", 4), ("gone", 7)];
        let there = there.map(|(ident, last)| (ident.to_owned(), [10, 32, 0, last].into()));
        let there = there.into();
        let restored = restore(&store, &there, true).expect("read");
        assert_eq!(restored, [all[0].clone(), all[3].clone()]);
        assert_eq!(store.rows(ROWS).expect("read").len(), 2);
        let restored = restore(&store, &there, false).expect("read");
        assert_eq!(restored, [all[0].clone()]);
    }
}
