//! The client of the daemon's HTTP API.

pub(crate) mod diagnose;
pub(crate) mod timeout;

use std::io::ErrorKind::{
    BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, PermissionDenied, UnexpectedEof,
};
use std::net::TcpStream;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::Context;
use api::client::{Endpoint, RequestError, Response};
use api::v1::Pulse;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::base::argv0::{CalledAs, Codes};
use crate::base::error::{Failure, Outcome};
use crate::base::hints;
use crate::base::output::{print, print_json};
use crate::base::variables::{self, HTTP_ADDR, run_dir};
use crate::weave_net;

/// The argument of [`Client::waiting`] for a request that waits for IPAM. The daemon then supplies the reason.
pub(crate) const ADDRESSES: &str = "addresses";
/// How many handovers in a row may interrupt one request.
const REPEATS_MAX: usize = 10;
/// Content type of forms.
const FORM: &str = "application/x-www-form-urlencoded";

/// Sends a request to the daemon. If that refuses it over TCP and names its socket, the request is repeated there.
pub(crate) fn send(
    request: impl Fn(Endpoint) -> Result<Response, RequestError>,
) -> Result<Response, RequestError> {
    let response = send_to_first_address(&request)?;
    // Any user can listen on a free TCP port, and must not direct root's request to another program's socket.
    let socket = response
        .socket
        .as_ref()
        .and_then(|path| path.canonicalize().ok());
    let Some(socket) = socket.filter(|path| path.ends_with(api::SOCKET_NAME)) else {
        return Ok(response);
    };
    match request(Endpoint::Unix(socket)) {
        Err(error) if connect_error(&error).is_some() => Ok(response),
        repeated => repeated,
    }
}

/// Sends a request to the address that the user has set. Without one, it tries the daemon's socket, and then the default
/// TCP address.
fn send_to_first_address(
    request: impl Fn(Endpoint) -> Result<Response, RequestError>,
) -> Result<Response, RequestError> {
    if let Some(address) = variables::read(HTTP_ADDR) {
        return request(if address.starts_with('/') {
            Endpoint::Unix(PathBuf::from(address))
        } else {
            Endpoint::Tcp(address)
        });
    }

    let by_tcp = || request(Endpoint::Tcp(api::DEFAULT_HTTP_ADDR.to_owned()));
    match request(Endpoint::Unix(run_dir().join(api::SOCKET_NAME))) {
        // A socket that refuses the connection belongs to our daemon, which has died.
        Err(error) if connect_error(&error) == Some(ConnectionRefused) => Err(error),
        Err(error) if connect_error(&error) == Some(PermissionDenied) => {
            by_tcp().map_err(|other| {
                if connect_error(&other).is_some() {
                    error
                } else {
                    other
                }
            })
        }
        Err(error) if connect_error(&error).is_some() => by_tcp(),
        response => response,
    }
}

/// Like [`send`], but repeats a request whose connection ends without a response, as at an upgrade or a reload. The
/// successor has the same listening socket. After a crash the repeat is refused, and the caller says that the daemon died.
fn send_across_handovers(
    request: impl Fn(Endpoint) -> Result<Response, RequestError>,
) -> Result<Response, RequestError> {
    for _ in 0..REPEATS_MAX {
        match send(&request) {
            Err(RequestError::Io(error))
                if [UnexpectedEof, ConnectionReset, BrokenPipe].contains(&error.kind()) => {}
            response => return response,
        }
    }
    send(&request)
}

/// Returns whether a daemon has, or had, its socket in our run directory.
pub(crate) fn has_socket() -> bool {
    run_dir().join(api::SOCKET_NAME).exists()
}

/// Returns why the connection could not be opened, if that is the error.
fn connect_error(error: &RequestError) -> Option<std::io::ErrorKind> {
    match error {
        RequestError::Connect { source, .. } => Some(source.kind()),
        RequestError::Io(_) | RequestError::Malformed(_) => None,
    }
}

/// Checks that the daemon is alive. Any response counts, because Weave Net does not have this route.
fn pulse() -> Option<Pulse> {
    let response = send(|daemon| daemon.probe("/v1/pulse", timeout::TIMEOUT)).ok()?;
    Some(serde_json::from_str(&response.body).unwrap_or_default())
}

/// The context of a command: the program's name, the exit statuses, the output format, and the timeout of its requests.
#[derive(Clone, Copy)]
pub(crate) struct Client {
    /// The name by which the program was called.
    pub(crate) program: CalledAs,
    /// The exit statuses of the verb.
    pub(crate) codes: Codes,
    /// Whether JSON is to be printed.
    pub(crate) json: bool,
    /// What a request waits for, for as long as the daemon is alive. With `None`, a request times out after five seconds.
    waits_for: Option<&'static str>,
}

/// Returns whether Weave Net has refused a route that only Weft has. Only root can find Weave Net's
/// process, so Go's 404 text is recognised too.
fn is_from_weave_net(response: &Response) -> bool {
    let is_from_go = response.body.starts_with("404 page not found") && !has_socket();
    response.status == 404 && (is_from_go || weave_net::is_running())
}

impl Client {
    /// Returns a client for requests that are answered at once.
    pub(crate) const fn new(program: CalledAs, codes: Codes, json: bool) -> Self {
        Self {
            program,
            codes,
            json,
            waits_for: None,
        }
    }

    /// Returns a client for requests that may take long. It tells the user that it is waiting for `what`.
    pub(crate) const fn waiting(&self, what: &'static str) -> Self {
        Self {
            waits_for: Some(what),
            ..*self
        }
    }

    /// Prints the result of a command: `value` if JSON was requested, and otherwise `text`.
    pub(crate) fn say(&self, value: &impl Serialize, text: &str) -> Outcome {
        if self.json {
            print_json(value)
        } else {
            print(text)
        }
    }

    /// Prints a result that is only text.
    pub(crate) fn say_text(&self, text: &str) -> Outcome {
        self.say(&serde_json::json!({ "text": text }), text)
    }

    /// Sends a request and returns the body of a successful response.
    pub(crate) fn call(
        &self,
        method: &str,
        path: &str,
        accept: Option<&str>,
        body: Option<(&str, &str)>,
    ) -> Result<String, Failure> {
        self.served(self.exchange(method, path, accept, body)?)
    }

    /// Returns the body of a successful response, and converts any other to a failure.
    pub(crate) fn served(&self, response: Response) -> Result<String, Failure> {
        match response {
            Response {
                status: 200..=299,
                body,
                ..
            } => Ok(body),
            Response { status: 404, .. } => Err(self.not_found()),
            Response {
                status: 403, body, ..
            } if !body.starts_with('{') => {
                let (error, hint) = match body.trim_end().rsplit_once(": ") {
                    Some((error, hint)) => (error.to_owned(), Some(hint.to_owned())),
                    None => (body, None),
                };
                Err(Failure::Refused(api::v1::Failure {
                    error,
                    code: None,
                    hint,
                }))
            }
            Response { body, .. } => Err(self.refused(body)),
        }
    }

    /// Sends a request and returns the response, whatever its status.
    pub(crate) fn exchange(
        &self,
        method: &str,
        path: &str,
        accept: Option<&str>,
        body: Option<(&str, &str)>,
    ) -> Result<Response, Failure> {
        let shown = format!("{method} {}", path.split('?').next().unwrap_or(path));
        let method = method.to_owned();
        let path = path.to_owned();
        let accept = accept.map(str::to_owned);
        let body = body.map(|(kind, text)| (kind.to_owned(), text.to_owned()));
        self.send_and_wait(&shown, move |daemon| {
            let body = body
                .as_ref()
                .map(|(kind, text)| (kind.as_str(), text.as_str()));
            daemon.request(&method, &path, accept.as_deref(), body)
        })
    }

    /// `POST`s JSON with a descriptor, and returns the response, whatever its status.
    pub(crate) fn post_with_descriptor(
        &self,
        path: &'static str,
        json: String,
        descriptor: Option<Arc<OwnedFd>>,
    ) -> Result<Response, Failure> {
        self.send_and_wait(&format!("POST {path}"), move |daemon| {
            daemon.post_with_descriptor(path, &json, descriptor.as_deref().map(AsFd::as_fd))
        })
    }

    /// Sends a request, which error messages call `shown`, and waits for the response.
    fn send_and_wait(
        &self,
        shown: &str,
        request: impl Fn(Endpoint) -> Result<Response, RequestError> + Send + 'static,
    ) -> Result<Response, Failure> {
        let request = move || send_across_handovers(request);
        self.warn_of_other_daemon();

        let mut last_reason = String::new();
        let report_progress = self.waits_for.map(|what| {
            move |pulse: Pulse| {
                let reason = match (what, pulse.addresses) {
                    (ADDRESSES, Some(why)) => format!("{what}: {why}"),
                    (ADDRESSES, None) => "the daemon".to_owned(),
                    _ => what.to_owned(),
                };
                if reason != last_reason {
                    eprintln!("waiting for {reason}");
                    last_reason = reason;
                }
            }
        });

        match timeout::wait(request, pulse, report_progress) {
            Ok(Ok(response)) if shown.contains(" /v1/") && is_from_weave_net(&response) => {
                let program = self.program;
                let hint = weave_net::migration_hint(self.program);
                let message = format!(
                    "{program}: Weave Net is running on this host, and this command needs Weft's daemon\n{hint}"
                );
                Err(Failure::exit(1, message))
            }
            Ok(response) => response.map_err(|error| self.unreachable(&error)),
            Err(timed_out) => Err(Failure::exit(
                self.codes.unreachable,
                diagnose::hanging(self.program, shown, timed_out),
            )),
        }
    }

    /// Warns, once, if the requests go to a daemon that uses other directories.
    fn warn_of_other_daemon(&self) {
        static WARNED: Once = Once::new();
        WARNED.call_once(|| {
            if variables::read(HTTP_ADDR).is_none()
                && !has_socket()
                && let Some(found) = diagnose::elsewhere(self.program)
                && let Ok(address) = api::DEFAULT_HTTP_ADDR.parse()
                && TcpStream::connect_timeout(&address, Duration::from_secs(1)).is_ok()
            {
                eprintln!("{found}; using the daemon at {address} instead");
            }
        });
    }

    /// Returns the failure for something that the daemon does not have. As in Weave Net, it has no message.
    pub(crate) fn not_found(&self) -> Failure {
        Failure::exit(self.codes.not_found, "")
    }

    /// Converts a request error to a failure that says why the daemon cannot be reached.
    fn unreachable(&self, error: &RequestError) -> Failure {
        let program = self.program;
        let message = match connect_error(error) {
            Some(ConnectionRefused | NotFound) => {
                let message = diagnose::not_listening(program);
                let code = self.codes.unreachable;
                return Failure::Absent { message, code };
            }
            Some(PermissionDenied) => format!(
                "{program}: permission denied: the daemon's socket belongs to root\n{}",
                hints::line(hints::RUN_AS_ROOT)
            ),
            _ => format!("{program}: {error}"),
        };
        Failure::exit(self.codes.unreachable, message)
    }

    /// Converts the body of an error response to a failure. It is either Weft's JSON or plain text.
    fn refused(&self, body: String) -> Failure {
        match serde_json::from_str::<api::v1::Failure>(&body) {
            Ok(mut refusal) => {
                refusal.error = hints::in_words_of(self.program, &refusal.error);
                Failure::Refused(refusal)
            }
            Err(_) => Failure::exit(1, hints::in_words_of(self.program, &body)),
        }
    }

    /// `GET`s a text. Returns `None` if no daemon runs, or it responds with 404.
    pub(crate) fn get_if_there(&self, path: &str) -> Result<Option<String>, Failure> {
        match self.get(path) {
            Err(Failure::Exit { code, .. }) if code == self.codes.not_found => Ok(None),
            Err(Failure::Absent { .. }) => Ok(None),
            response => response.map(Some),
        }
    }

    /// Appends the daemon's domain to a host name without a dot. Weave Net does not, so neither does `weave`.
    pub(crate) fn qualified(&self, hostname: Option<String>) -> Result<Option<String>, Failure> {
        let is_bare = |name: &&String| !name.is_empty() && !name.contains('.');
        match hostname.as_ref().filter(is_bare) {
            Some(name) if self.program == CalledAs::Weft => {
                let domain = self.get_if_there("/domain")?;
                Ok(domain.map(|domain| format!("{name}.{domain}")).or(hostname))
            }
            Some(_) | None => Ok(hostname),
        }
    }

    /// `GET`s a text.
    pub(crate) fn get(&self, path: &str) -> Result<String, Failure> {
        self.call("GET", path, None, None)
    }

    /// `POST`s a form.
    pub(crate) fn post_form(&self, path: &str, fields: &[(&str, &str)]) -> Result<String, Failure> {
        let body = api::url::encode_form(fields.iter().copied());
        self.call("POST", path, None, Some((FORM, &body)))
    }

    /// `GET`s a value of our JSON API.
    pub(crate) fn get_json<A: DeserializeOwned>(&self, path: &str) -> Result<A, Failure> {
        decode(&self.call("GET", path, Some("application/json"), None)?)
    }

    /// `DELETE`s something of our JSON API.
    pub(crate) fn delete_json<A: DeserializeOwned>(&self, path: &str) -> Result<A, Failure> {
        decode(&self.call("DELETE", path, None, None)?)
    }

    /// `POST`s a value of our JSON API and reads the response.
    pub(crate) fn post_json<Q: Serialize, A: DeserializeOwned>(
        &self,
        path: &str,
        request: &Q,
    ) -> Result<A, Failure> {
        let body = serde_json::to_string(request).context("writing the request")?;
        decode(&self.call("POST", path, None, Some(("application/json", &body)))?)
    }
}

fn decode<A: DeserializeOwned>(body: &str) -> Result<A, Failure> {
    Ok(serde_json::from_str(body).context("invalid response from the daemon")?)
}
