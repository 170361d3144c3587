//! CSRF and DNS rebinding protection: refuses requests that a browser on this host sends for another origin's page.

use std::net::IpAddr;

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

/// Metrics may be scraped by any host name. They reveal nothing that a page could use.
const METRICS: &str = "/metrics";

/// Adds the checks of TCP listeners to a router.
pub(super) fn guarded(router: Router, loopback: bool) -> Router {
    router.layer(axum::middleware::from_fn(
        move |request: Request, next: Next| check(loopback, request, next),
    ))
}

/// Refuses cross-origin requests. Host names other than `localhost` are refused, because a page's own name may resolve
/// to this host. A `loopback` listener serves only loopback addresses.
async fn check(loopback: bool, request: Request, next: Next) -> Response {
    let is_scrape = !loopback && request.uri().path() == METRICS;
    match objection(request.headers(), loopback, is_scrape) {
        Some((status, reason)) => {
            (status, format!("{} {reason}\n", status.as_u16())).into_response()
        }
        None => next.run(request).await,
    }
}

fn objection(
    headers: &HeaderMap,
    loopback: bool,
    is_scrape: bool,
) -> Option<(StatusCode, &'static str)> {
    let all = |name| headers.get_all(name).iter().map(|value| value.to_str());
    let mut hosts = all(header::HOST);
    let (Some(Ok(host)), None) = (hosts.next(), hosts.next()) else {
        return Some((StatusCode::BAD_REQUEST, "request without a Host header"));
    };
    let own = format!("http://{}", host.strip_suffix(":80").unwrap_or(host));
    let is_own = |origin: &str| origin.eq_ignore_ascii_case(&own);
    let is_near = |site: &str| matches!(site, "same-origin" | "none");
    let is_allowed = (is_scrape || is_served(host, loopback))
        && all(header::ORIGIN).all(|origin| origin.is_ok_and(is_own))
        && all(SEC_FETCH_SITE).all(|site| site.is_ok_and(is_near));
    (!is_allowed).then_some((
        StatusCode::FORBIDDEN,
        "request for another host or from another origin",
    ))
}

const SEC_FETCH_SITE: header::HeaderName = header::HeaderName::from_static("sec-fetch-site");

fn is_served(host: &str, loopback: bool) -> bool {
    let is_port = |port: &str| port.bytes().all(|b| b.is_ascii_digit());
    let name = match host.rsplit_once(':') {
        Some((name, port)) if is_port(port) => name,
        Some(_) | None => host,
    };
    let bare = name.trim_start_matches('[').trim_end_matches(']');
    match bare.parse::<IpAddr>() {
        Ok(ip) => !loopback || ip.to_canonical().is_loopback(),
        Err(_) => bare.eq_ignore_ascii_case("localhost"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the status with which a request with these headers is refused.
    fn refusal(pairs: &[(&'static str, &str)], loopback: bool, is_scrape: bool) -> Option<u16> {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(*name, value.parse().expect("ascii"));
        }
        objection(&headers, loopback, is_scrape).map(|(status, _)| status.as_u16())
    }

    #[test]
    fn loopback_listeners_serve_loopback_hosts_only() {
        for host in [
            "127.0.0.1:6784",
            "localhost",
            "LocalHost:6784",
            "[::1]:6784",
            "127.1.2.3",
        ] {
            assert_eq!(refusal(&[("host", host)], true, false), None, "{host}");
        }
        for host in [
            "evil.example:6784",
            "192.168.1.1:6784",
            "localhost.evil.example",
            "",
            "0.0.0.0",
        ] {
            assert_eq!(refusal(&[("host", host)], true, false), Some(403), "{host}");
        }
        let by_address = [("host", "192.168.1.1:6784")];
        assert_eq!(refusal(&by_address, false, false), None);
        let by_name = [("host", "node1.example:6784")];
        assert_eq!(refusal(&by_name, false, false), Some(403));
        assert_eq!(refusal(&by_name, false, true), None, "metrics");
    }

    #[test]
    fn one_host_has_to_be_named() {
        assert_eq!(refusal(&[], false, true), Some(400));
        let twice = [("host", "localhost"), ("host", "localhost")];
        assert_eq!(refusal(&twice, true, false), Some(400));
    }

    #[test]
    fn web_pages_of_other_origins_are_refused() {
        let with = |name, value| refusal(&[("host", "127.0.0.1:6784"), (name, value)], true, false);
        assert_eq!(with("origin", "http://127.0.0.1:6784"), None);
        for origin in [
            "http://evil.example",
            "null",
            // Another program of this host.
            "http://127.0.0.1:8080",
            "http://127.0.0.1",
            "http://localhost:6784",
            "https://127.0.0.1:6784",
        ] {
            assert_eq!(with("origin", origin), Some(403), "{origin}");
        }
        for site in ["same-origin", "none"] {
            assert_eq!(with("sec-fetch-site", site), None);
        }
        for site in ["cross-site", "same-site", "?"] {
            assert_eq!(with("sec-fetch-site", site), Some(403));
        }
        let default_port = [("host", "localhost:80"), ("origin", "http://localhost")];
        assert_eq!(refusal(&default_port, true, false), None);
    }
}
