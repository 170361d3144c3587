//! `POST /v1/rotate-keys`: has the keys of all connections between Wefts renewed, and waits for that.

use std::collections::BTreeMap;
use std::time::Duration;

use api::v1::Rotation;
use node::RotateKeys;

use crate::driver::{Handle, Stopped};
use crate::snapshot::ways::Ways;
use crate::{clock, task};

/// After so long nothing is waited for any more: clients give up after five seconds.
const TIME_MAX: Duration = Duration::from_secs(4);
/// Between two looks.
const LOOK_PAUSE: Duration = Duration::from_millis(20);

/// What became of each encrypted connection. One that ends meanwhile has lost its keys, and is left out.
pub(super) async fn rotate(driver: &Handle) -> Result<Rotation, Stopped> {
    let end = clock::now() + TIME_MAX;
    driver.ask(RotateKeys).await?;
    let snapshot = driver.snapshot().await?;
    let mesh = task::aside(move || snapshot.status(clock::now()).mesh).await;
    let ways = Ways::new(&mesh);
    let mut awaited = BTreeMap::new();
    loop {
        let mut rotation = Rotation::default();
        let counts = driver.counts().await?;
        for tunnel in counts
            .tunnels
            .iter()
            .filter(|tunnel| tunnel.cipher.is_some())
        {
            let list = match tunnel.keys {
                None => &mut rotation.fixed,
                Some(keys)
                    if keys.renewals < *awaited.entry(tunnel.link).or_insert(keys.awaited) =>
                {
                    &mut rotation.pending
                }
                Some(_) => &mut rotation.renewed,
            };
            list.push(ways.named(tunnel.remote));
        }
        if rotation.pending.is_empty() || clock::now() >= end {
            return Ok(rotation);
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}
