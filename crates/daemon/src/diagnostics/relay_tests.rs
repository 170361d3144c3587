//! Fetches the measurements of relays that the node needs to decide on a detour.

use std::time::Duration;

use api::ping::{Loss, Tunnel};
use api::v1::query::Query;
use futures_util::StreamExt as _;
use node::{RelayReport, RelayTest};
use overlay::loss::{LossSummary, PathQuality};

use crate::cluster::driver::Handle;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Asks the relays that the node names, until it stops.
pub(crate) async fn serve(driver: Handle) {
    let Some(mut tests) = driver.take_relay_tests() else {
        return;
    };
    let driver = &driver;
    let run = |test| async move {
        let loss = measure(driver, test).await;
        // If the driver has stopped, the stream ends too.
        let _ = driver.ask(RelayReport { test, loss }).await;
    };
    let tests = futures_util::stream::poll_fn(|context| tests.poll_recv(context));
    tests.for_each_concurrent(None, run).await;
}

async fn measure(driver: &Handle, test: RelayTest) -> Option<LossSummary> {
    let query = driver.query(test.relay, Query::Test(test.peer.to_string()));
    let reply = tokio::time::timeout(TIMEOUT, query).await.ok()??;
    let tunnel: Tunnel = serde_json::from_value(reply).ok()?;
    summary(&tunnel.loss?)
}

fn summary(loss: &Loss) -> Option<LossSummary> {
    let mut qualities = [PathQuality::Clean, PathQuality::Lossy, PathQuality::Full].into_iter();
    Some(LossSummary {
        sent: loss.probes_sent,
        lost: loss.probes_lost,
        quality: qualities.find(|quality| quality.name() == loss.state)?,
        ..LossSummary::default()
    })
}
