//! Sends the requests of a [`Watch`].

use std::time::Duration;

use kube::request::Failure;
use kube::watch::{Items, Resource, Watch};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::{Client, Kubernetes, random};
use crate::base::clock;

/// The part of a pause that cannot be cut short.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// Lists the objects of one kind once.
pub(crate) async fn list<R: Resource<Item: Send> + Send>(
    client: &Client,
) -> Result<Items<R>, Failure> {
    let mut watch = Watch::<R>::default();
    loop {
        let request = watch.request(random());
        client
            .stream(&request, |data| watch.handle_data(data).map(drop))
            .await?;
        if let (_, Some(failure)) = watch.handle_end(Ok(()), Duration::ZERO, 0) {
            return Err(failure);
        }
        if let Some(items) = watch.items() {
            return Ok(items.clone());
        }
    }
}

impl Kubernetes {
    /// Follows the objects of one kind for ever. `publish` is called after every event, with whether the server now sends
    /// changes. `hurry` shortens the pause after a connection has failed.
    pub(super) async fn follow<R: Resource<Item: Send> + Send>(
        &self,
        activity: &'static str,
        hurry: &Notify,
        mut publish: impl FnMut(&mut Watch<R>, bool) + Send,
    ) {
        let mut watch = Watch::<R>::default();
        loop {
            let (request, began) = (watch.request(random()), clock::now());
            let take = |data: &[u8]| {
                let handled = watch.handle_data(data);
                let is_live = watch.is_watching() && handled.is_ok();
                publish(&mut watch, is_live);
                self.report(activity, None);
                handled.map(drop)
            };
            let ended = self.client.stream(&request, take).await;
            let (pause, failure) = watch.handle_end(ended, clock::now() - began, random());
            publish(&mut watch, false);
            self.report(activity, failure.as_ref());
            let hurried = async {
                sleep(PAUSE_MIN).await;
                hurry.notified().await;
            };
            // A server that asks for a pause gets all of it.
            let may_hurry = failure.is_none_or(|it| it.code() != Some(429));
            tokio::select! {
                () = sleep(pause) => {}
                () = hurried, if may_hurry => {}
            }
        }
    }
}
