//! The part `peers`: one stream, small packets and requests to Redis, beside wireguard-go and the kernel's VXLAN.

use std::time::Duration;

use lab::Outcome;
use lab::polling::try_for;
use lab::program::{Running, output};

use super::measure::{Bench, Flood};
use super::network::Lane;
pub(crate) use super::plan::{
    PEERS_CPU as CPU, PEERS_REQUESTS as REQUESTS, PEERS_SMALL_PACKETS as SMALL_PACKETS,
    PEERS_STREAM as STREAM,
};

const REDIS_REQUESTS: &str = "40000";
const REDIS_PATIENCE: Duration = Duration::from_secs(30);

/// Measures one round of one path. `flood` has the rate at which it delivers most small packets.
pub(super) fn sample(bench: &Bench<'_>, lane: &Lane<'_>, flood: Flood) -> Outcome<Vec<f64>> {
    let stream = bench.tcp(lane, 1)?;
    Ok(vec![
        stream.gbits_per_second,
        stream.cpu_seconds_per_gbit,
        bench.datagrams(lane, flood)?.delivered,
        redis_requests_per_second(bench, lane)?,
    ])
}

/// Sends SET on 50 connections, which is the default of `redis-benchmark`.
fn redis_requests_per_second(bench: &Bench<'_>, lane: &Lane<'_>) -> Outcome<f64> {
    let address = lane.to.address.as_str();
    let server = [
        "redis-server",
        "--bind",
        address,
        "--protected-mode",
        "no",
        "--save",
        "",
        "--loglevel",
        "warning",
    ];
    let _server = Running::start(&mut bench.counted(lane, &lane.to, &server))?;

    let client = |words: &[&str]| output(&mut bench.counted(lane, &lane.from[0], words));
    try_for("Redis to listen", REDIS_PATIENCE, || {
        client(&["redis-cli", "-h", address, "ping"])
    })?;
    let table = client(&[
        "timeout",
        "60",
        "redis-benchmark",
        "-h",
        address,
        "-t",
        "set",
        "-n",
        REDIS_REQUESTS,
        "--csv",
    ])?;

    let rate = table.lines().find_map(|line| {
        line.strip_prefix("\"SET\",\"")?
            .split('"')
            .next()?
            .parse()
            .ok()
    });
    rate.ok_or_else(|| format!("redis-benchmark printed no rate: {table}"))
}
