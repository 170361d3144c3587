//! Tests of the workers with a running driver, for owners that need no namespace.

use std::collections::BTreeSet;

use ipam::List;

use super::*;
use crate::base::scratch::Scratch;
use crate::base::store::Store;
use crate::base::task::Task;
use crate::cluster::driver::fake;
use crate::endpoint::addresses::Owner;
use crate::endpoint::gc::GarbageCollector;
use crate::endpoint::gc_handle::GcHandle;
use crate::endpoint::names::Names;
use crate::endpoint::runtime::Runtimes;
use crate::endpoint::{Request, Wanted};
use crate::host::HostHandle;

/// Returns the workers of a peer that allocates alone, or that has no quorum yet.
fn workers(has_quorum: bool) -> Workers {
    let scratch = Scratch::new(&format!("workers-{:?}", std::thread::current().id()));
    let store = Store::open(scratch.path()).expect("an empty directory");
    let store = Arc::new(store);
    let names = Names::new(fake::alone(has_quorum), true, Arc::clone(&store));
    let steps = Steps::new(HostHandle::ended(), names, None, store, GcHandle::new().0);
    Workers::new(steps, Tasks::default())
}

fn spec(ident: &str, wanted: &[&str], place: Place) -> Spec {
    let wanted = wanted
        .iter()
        .map(|text| Wanted::parse(text).expect("an address"));
    Spec {
        owner: Owner::new(ident, true),
        request: Request::new(wanted.collect(), WaitPolicy::Forever),
        place,
    }
}

fn join(workers: &Workers, ident: &str, wanted: &str) -> impl Future<Output = Answer> + use<> {
    let (workers, spec) = (workers.clone(), spec(ident, &[wanted], Place::Nowhere));
    async move { workers.run(Job::Join { count: 1 }, spec).await }
}

/// Runs a request in the background until the task is dropped.
fn begin(spec: impl Future<Output = Answer> + Send + 'static) -> (Task, oneshot::Receiver<Answer>) {
    let (sender, receiver) = oneshot::channel();
    let spec = async {
        // The test may have dropped the receiver.
        let _ = sender.send(spec.await);
    };
    (Tasks::default().spawn("a request", spec), receiver)
}

async fn holders(workers: &Workers) -> Vec<String> {
    let holdings = workers.steps.allocator.ask(List).await.expect("a list");
    holdings.into_iter().map(|holding| holding.ident).collect()
}

#[tokio::test]
async fn a_holder_has_its_address_until_it_leaves() {
    let workers = workers(true);
    let joined = join(&workers, "web", "net:default")
        .await
        .expect("one is free");
    assert_eq!(joined.cidrs.len(), 1);
    let again = join(&workers, "web", "net:default")
        .await
        .expect("it has one");
    assert_eq!(again, joined);
    assert_eq!(holders(&workers).await, ["web"]);
    let left = workers
        .run(Job::Leave, spec("web", &[], Place::Nowhere))
        .await;
    assert_eq!(left.expect("it leaves").cidrs, joined.cidrs);
    assert_eq!(holders(&workers).await, Vec::<String>::new());
}

#[tokio::test]
async fn who_waits_for_an_address_keeps_others_of_other_holders_from_nothing() {
    let workers = workers(false);
    let (_caller, mut waiting) = begin(join(&workers, "slow", "net:default"));
    let quick = join(&workers, "quick", "10.3.0.9/24").await;
    assert_eq!(quick.expect("it is claimed").cidrs.len(), 1);
    assert!(waiting.try_recv().is_err());
    // A detach does not queue behind a request that waits for an address.
    let left = workers.run(Job::Leave, spec("slow", &["10.32.0.8/24"], Place::Nowhere));
    left.await.expect("there is nothing in its way");
    let waited = waiting.await.expect("an answer");
    assert!(matches!(waited, Err(AddressError::Cancelled)), "{waited:?}");
}

#[tokio::test]
async fn a_request_ends_with_its_caller_and_with_its_holder() {
    let workers = workers(false);
    let (caller, _) = begin(join(&workers, "web", "net:default"));
    while workers.ids().is_empty() {
        tokio::task::yield_now().await;
    }
    assert_eq!(
        workers.with_sandbox(),
        [""; 0],
        "it must not look like an interface"
    );
    drop(caller);
    // It is served after the one whose caller is gone.
    let next = join(&workers, "web", "10.3.0.9/24").await;
    next.expect("its turn comes");
    let (_caller, dying) = begin(join(&workers, "web", "net:default"));
    while workers.ids().is_empty() {
        tokio::task::yield_now().await;
    }
    workers.tell_death("web");
    let died = dying.await.expect("an answer");
    assert!(matches!(died, Err(AddressError::Cancelled)), "{died:?}");
}

#[tokio::test]
async fn however_many_wait_for_an_address_who_wants_the_holder_to_leave_is_heard() {
    let workers = workers(false);
    let all = (0..100).map(|_| begin(join(&workers, "web", "net:default")));
    let (_callers, all): (Vec<_>, Vec<_>) = all.unzip();
    tokio::time::sleep(Duration::from_millis(20)).await;
    let left = workers.run(Job::Leave, spec("web", &[], Place::Nowhere));
    let left = tokio::time::timeout(Duration::from_secs(10), left).await;
    // The allocator is not ready, so the owner's addresses are unknown.
    assert!(left.is_ok(), "it waits behind them");
    for answer in all {
        let answer = answer.await.expect("the request ends");
        assert!(matches!(answer, Err(AddressError::Cancelled)), "{answer:?}");
    }
}

#[tokio::test]
async fn who_would_not_wait_so_long_is_told_though_others_keep_coming() {
    let workers = workers(false);
    let (_first, _) = begin(join(&workers, "web", "net:default"));
    let mut hurried = spec("web", &["net:default"], Place::Nowhere);
    hurried.request.wait = WaitPolicy::Short;
    let (_second, mut told) = begin({
        let workers = workers.clone();
        async move { workers.run(Job::Join { count: 1 }, hurried).await }
    });
    let answer = loop {
        let _another = begin(join(&workers, "web", "net:default"));
        let next = Duration::from_millis(50);
        if let Ok(answer) = tokio::time::timeout(next, &mut told).await {
            break answer.expect("the request ends");
        }
    };
    assert!(matches!(answer, Err(AddressError::Busy)), "{answer:?}");
}

#[tokio::test]
async fn what_cannot_be_plugged_in_is_given_back() {
    let workers = workers(true);
    let place = Place::Bridge { masquerade: false };
    let exposed = workers.run(
        Job::Join { count: 1 },
        spec("weave:expose", &["net:default"], place),
    );
    let error = exposed.await.expect_err("the host's thread has ended");
    assert!(
        matches!(error, AddressError::Host(HostError::Stopped)),
        "{error}"
    );
    assert_eq!(holders(&workers).await, Vec::<String>::new());
}

#[tokio::test]
async fn a_lane_without_work_is_gone() {
    let workers = workers(true);
    join(&workers, "web", "net:default")
        .await
        .expect("one is free");
    while !workers.ids().is_empty() {
        tokio::task::yield_now().await;
    }
}

async fn live_names(workers: &Workers) -> Vec<String> {
    let snapshot = workers
        .steps
        .names
        .driver
        .snapshot()
        .await
        .expect("it runs");
    let entries = snapshot.names().expect("DNS is on").entries().into_iter();
    entries
        .filter(|it| it.tombstone == 0)
        .map(|it| it.hostname.to_string())
        .collect()
}

#[tokio::test]
async fn names_come_and_go_with_their_address() {
    let workers = workers(true);
    let named = |place| {
        let mut spec = spec("web", &["net:default"], place);
        spec.request.aliases = vec!["web.weave.local".to_owned()];
        spec
    };
    let join = |place| workers.run(Job::Join { count: 1 }, named(place));
    join(Place::Nowhere).await.expect("one is free");
    assert_eq!(live_names(&workers).await, ["web.weave.local."]);
    workers
        .run(Job::Leave, named(Place::Nowhere))
        .await
        .expect("it leaves");
    assert_eq!(live_names(&workers).await, [""; 0]);
    join(Place::Bridge { masquerade: false })
        .await
        .expect_err("the host's thread has ended");
    assert_eq!(live_names(&workers).await, [""; 0]);
}

#[tokio::test]
async fn an_owner_that_ended_during_a_handover_loses_its_names() {
    let workers = workers(true);
    let mut spec = spec("pod@cni/weave/eth0", &["net:default"], Place::Nowhere);
    spec.request.aliases = vec!["pod.weave.local".to_owned()];
    workers
        .run(Job::Join { count: 1 }, spec)
        .await
        .expect("one is free");
    let collector = GarbageCollector {
        steps: workers.steps.clone(),
        workers: workers.clone(),
        plugged: workers.steps.host.plugged(),
        reports: GcHandle::new().1,
    };
    let (present, runtimes) = (BTreeSet::new(), Runtimes::default());
    let _collector = collector
        .start(&present, &runtimes, &Tasks::default())
        .await;
    assert_eq!(holders(&workers).await, [""; 0]);
    assert_eq!(live_names(&workers).await, [""; 0]);
}
