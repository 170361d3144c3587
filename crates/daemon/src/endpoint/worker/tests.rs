//! Tests of the workers with a running driver, for owners that need no namespace.

use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use ipam::{List, WaitPolicy};
use lab::scratch::Scratch;
use platform::store::Store;
use platform::task::Task;

use super::*;
use crate::cluster::driver::fake;
use crate::endpoint::gc::GarbageCollector;
use crate::endpoint::gc_handle::GcHandle;
use crate::endpoint::runtime::Runtimes;
use crate::endpoint::{Request, Wanted};
use crate::host::HostHandle;

/// Returns the workers of a peer that allocates alone, or that has no quorum yet.
fn workers(has_quorum: bool) -> Workers {
    let scratch = Scratch::new(&format!("workers-{:?}", std::thread::current().id()));
    let store = Store::open(scratch.path()).expect("an empty directory");
    let store = Arc::new(store);
    let (driver, gc) = (fake::alone(has_quorum), GcHandle::new().0);
    let steps = Steps::new(
        driver,
        HostHandle::ended(),
        (true, None),
        store,
        gc,
        Default::default(),
    );
    Workers::new(steps, Tasks::default())
}

fn id(text: &str) -> EndpointId {
    EndpointId::parse(text)
}

fn request(wanted: &str) -> Request {
    let wanted = Wanted::parse(wanted, None).expect("an address");
    Request::new(vec![wanted], WaitPolicy::Forever)
}

fn claim(request: Request) -> Operation {
    Operation::Claim {
        request,
        ends_with_owner: true,
    }
}

fn expose(request: Request) -> Operation {
    Operation::Expose {
        request,
        exposure: crate::host::Exposure {
            masquerade: false,
            is_open: None,
        },
    }
}

fn run(
    workers: &Workers,
    ident: &str,
    operation: Operation,
) -> impl Future<Output = Answer> + use<> {
    let (workers, id) = (workers.clone(), id(ident));
    async move { workers.run(&id, operation).await }
}

fn join(workers: &Workers, ident: &str, wanted: &str) -> impl Future<Output = Answer> + use<> {
    run(workers, ident, claim(request(wanted)))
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
    let left = run(&workers, "web", Operation::Release(None)).await;
    left.expect("it leaves");
    assert_eq!(holders(&workers).await, Vec::<String>::new());
}

#[tokio::test]
async fn a_request_that_waits_for_an_address_does_not_block_other_owners() {
    let workers = workers(false);
    let (_caller, mut waiting) = begin(join(&workers, "slow", "net:default"));
    let quick = join(&workers, "quick", "10.3.0.9/24").await;
    assert_eq!(quick.expect("it is claimed").cidrs.len(), 1);
    assert!(waiting.try_recv().is_err());
    // A detach does not queue behind a request that waits for an address.
    let left = run(&workers, "slow", Operation::Release(None));
    let error = left.await.expect_err("it has no address");
    assert!(matches!(error, AddressError::Refused(_)), "{error}");
    let waited = waiting.await.expect("an answer");
    assert!(matches!(waited, Err(AddressError::Cancelled)), "{waited:?}");
}

#[tokio::test]
async fn a_request_is_cancelled_when_its_caller_or_its_owner_goes_away() {
    let workers = workers(false);
    let (caller, _) = begin(join(&workers, "web", "net:default"));
    while workers.ids().is_empty() {
        tokio::task::yield_now().await;
    }
    assert_eq!(
        workers.with_sandbox(),
        [],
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
    workers.notify_owner_ended(&id("web"));
    let died = dying.await.expect("an answer");
    assert!(matches!(died, Err(AddressError::Cancelled)), "{died:?}");
}

#[tokio::test]
async fn a_release_is_not_blocked_by_a_hundred_waiting_requests() {
    let workers = workers(false);
    let mut all = Vec::from_iter((0..100).map(|_| Box::pin(join(&workers, "web", "net:default"))));
    // The first poll queues a request. One that came after the release would wait for ever.
    assert!(
        all.iter_mut()
            .all(|request| request.now_or_never().is_none())
    );
    tokio::time::sleep(Duration::from_millis(20)).await;
    let left = run(&workers, "web", Operation::Release(None));
    let left = tokio::time::timeout(Duration::from_secs(10), left).await;
    // The allocator is not ready, so the owner's addresses are unknown.
    assert!(left.is_ok(), "it waits behind them");
    for answer in all {
        let answer = answer.await;
        assert!(matches!(answer, Err(AddressError::Cancelled)), "{answer:?}");
    }
}

#[tokio::test]
async fn a_short_wait_times_out_while_other_requests_keep_arriving() {
    let workers = workers(false);
    let (_first, _) = begin(join(&workers, "web", "net:default"));
    let mut hurried = request("net:default");
    hurried.wait = WaitPolicy::Short;
    let (_second, mut reply) = begin(run(&workers, "web", claim(hurried)));
    let answer = loop {
        let _another = begin(join(&workers, "web", "net:default"));
        let next = Duration::from_millis(50);
        if let Ok(answer) = tokio::time::timeout(next, &mut reply).await {
            break answer.expect("the request ends");
        }
    };
    assert!(matches!(answer, Err(AddressError::Busy)), "{answer:?}");
}

#[tokio::test]
async fn an_address_is_released_if_it_cannot_be_configured() {
    let workers = workers(true);
    let exposed = run(&workers, "weave:expose", expose(request("net:default")));
    let error = exposed.await.expect_err("the host's thread has ended");
    assert!(
        matches!(error, AddressError::Host(HostError::Stopped)),
        "{error}"
    );
    assert_eq!(holders(&workers).await, Vec::<String>::new());
}

#[tokio::test]
async fn an_idle_worker_is_removed() {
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
        .filter(|entry| entry.tombstone == 0)
        .map(|entry| entry.hostname.to_string())
        .collect()
}

#[tokio::test]
async fn names_come_and_go_with_their_address() {
    let workers = workers(true);
    let mut named = request("net:default");
    named.aliases = vec!["web.weave.local".to_owned()];
    let joined = run(&workers, "web", claim(named.clone())).await;
    let cidrs = joined.expect("one is free").cidrs;
    assert_eq!(live_names(&workers).await, ["web.weave.local."]);
    workers.steps.release(&id("web"), &cidrs).await;
    assert_eq!(live_names(&workers).await, [""; 0]);
    run(&workers, "web", expose(named))
        .await
        .expect_err("the host's thread has ended");
    assert_eq!(live_names(&workers).await, [""; 0]);
}

#[tokio::test]
async fn an_owner_that_ended_during_a_handover_loses_its_names() {
    let workers = workers(true);
    let mut named = request("net:default");
    named.aliases = vec!["pod.weave.local".to_owned()];
    run(&workers, "pod@cni/weave/eth0", claim(named))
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
