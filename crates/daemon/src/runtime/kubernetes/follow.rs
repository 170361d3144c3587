//! Sends the requests of a [`Watch`], and remembers which requests to the API server fail.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kube::request::Failure;
use kube::watch::{Items, Resource, Watch};
use tokio::sync::Notify;
use tokio::time::sleep;

use super::client::{Client, random};
use crate::base::clock;

/// What to do if the API server refuses a request.
const FORBIDDEN: &str = "give the service account the roles that 'weft kube manifest' prints";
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

/// The API server, as the running daemon uses it.
pub(super) struct Api {
    pub(super) client: Client,
    /// The last failure of each activity that has not succeeded since.
    pub(super) failures: Mutex<BTreeMap<&'static str, String>>,
}

impl Api {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            failures: Mutex::default(),
        }
    }

    /// Records how an activity's last request went.
    pub(super) fn report(&self, activity: &'static str, failure: Option<&Failure>) {
        let mut failures = locked(&self.failures);
        match failure {
            Some(failure) if failure.code() == Some(403) => {
                failures.insert(activity, format!("{failure}; {FORBIDDEN}"))
            }
            Some(failure) => failures.insert(activity, failure.to_string()),
            None => failures.remove(activity),
        };
    }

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

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
