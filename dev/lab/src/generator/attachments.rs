//! A client that attaches many namespaces concurrently.

use std::io;

use super::allocations::Client;
use crate::polling::Stopwatch;

/// Attaches the namespaces `prefix0`, `prefix1`, … concurrently, each with any address. Returns the seconds until the last
/// one was attached.
pub(super) fn run(socket: &str, prefix: &str, count: u64) -> io::Result<String> {
    let watch = Stopwatch::start();
    std::thread::scope(|scope| {
        let attach = |number: u64| {
            let target = format!("{{\"netns\":\"/run/netns/{prefix}{number}\"}}");
            let body = format!("{{\"target\":{target},\"addresses\":[],\"multicast\":true}}");
            Client::connect_unix(socket)?.send("POST", "/v1/attach", &body)
        };

        let running: Vec<_> = (0..count)
            .map(|number| scope.spawn(move || attach(number)))
            .collect();
        let mut ended = running.into_iter().map(|thread| thread.join());
        ended.try_for_each(|result| result.expect("no panic").map(drop))
    })?;
    Ok(format!("{:.6}", watch.elapsed().as_secs_f64()))
}
