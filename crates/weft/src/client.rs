//! Talking to the daemon.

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

/// What the allocator is waited for: the daemon says why.
pub(crate) const ADDRESSES: &str = "addresses";
/// How many handovers in a row may interrupt one request.
const REPEATS_MAX: usize = 10;
/// Content type of forms.
const FORM: &str = "application/x-www-form-urlencoded";

/// Sends a request to an address the user names; else to the daemon's socket and, if that is not to be had, to its usual
/// TCP address.
pub(crate) fn send(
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
        // A socket that refuses is that of our daemon, which has died.
        Err(error) if refusal(&error) == Some(ConnectionRefused) => Err(error),
        Err(error) if refusal(&error) == Some(PermissionDenied) => by_tcp().map_err(|other| {
            if refusal(&other).is_some() {
                error
            } else {
                other
            }
        }),
        Err(error) if refusal(&error).is_some() => by_tcp(),
        answer => answer,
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
            answer => return answer,
        }
    }
    send(&request)
}

/// Whether a daemon has, or had, its socket in our run directory.
pub(crate) fn has_socket() -> bool {
    run_dir().join(api::SOCKET_NAME).exists()
}

/// Why there was no connection, if there was none.
fn refusal(error: &RequestError) -> Option<std::io::ErrorKind> {
    match error {
        RequestError::Connect { source, .. } => Some(source.kind()),
        RequestError::Io(_) | RequestError::Malformed(_) => None,
    }
}

/// Asks whether the daemon lives. Any answer says so: Weave Net knows no such request.
fn pulse() -> Option<Pulse> {
    let answer = send(|daemon| daemon.probe("/v1/pulse", timeout::TIMEOUT)).ok()?;
    Some(serde_json::from_str(&answer.body).unwrap_or_default())
}

/// Who asks the daemon: under which name, with which exit statuses, and how patiently.
#[derive(Clone, Copy)]
pub(crate) struct Client {
    /// The name we go by.
    pub(crate) program: CalledAs,
    /// The exit statuses of the verb.
    pub(crate) codes: Codes,
    /// Whether JSON is to be printed.
    pub(crate) json: bool,
    /// What is waited for as long as the daemon lives; without it a request gets five seconds.
    waits_for: Option<&'static str>,
}

/// Returns whether Weave Net has refused a route that only Weft has. Only root can find its process.
fn is_from_weave_net(answer: &Response) -> bool {
    let is_from_go = answer.body.starts_with("404 page not found") && !has_socket();
    answer.status == 404 && (is_from_go || weave_net::is_running())
}

impl Client {
    /// One for requests that are answered at once.
    pub(crate) const fn new(program: CalledAs, codes: Codes, json: bool) -> Self {
        Self {
            program,
            codes,
            json,
            waits_for: None,
        }
    }

    /// The same for requests that take their time by nature; the user is told that `what` is waited for.
    pub(crate) const fn waiting(&self, what: &'static str) -> Self {
        Self {
            waits_for: Some(what),
            ..*self
        }
    }

    /// Prints what came of a verb, in the form that was asked for.
    pub(crate) fn say(&self, value: &impl Serialize, text: &str) -> Outcome {
        if self.json {
            print_json(value)
        } else {
            print(text)
        }
    }

    /// Prints a text that has no parts.
    pub(crate) fn say_text(&self, text: &str) -> Outcome {
        self.say(&serde_json::json!({ "text": text }), text)
    }

    /// Sends a request and returns the body of a successful answer.
    pub(crate) fn call(
        &self,
        method: &str,
        path: &str,
        accept: Option<&str>,
        body: Option<(&str, &str)>,
    ) -> Result<String, Failure> {
        self.served(self.exchange(method, path, accept, body)?)
    }

    /// The body of an answer, if it is a successful one.
    pub(crate) fn served(&self, answer: Response) -> Result<String, Failure> {
        match answer {
            Response {
                status: 200..=299,
                body,
                ..
            } => Ok(body),
            Response { status: 404, .. } => Err(self.not_found()),
            Response {
                status: 403, body, ..
            } if !body.starts_with('{') => {
                let (error, hint) = body.trim_end().rsplit_once(": ").unzip();
                let (error, hint) = (error.unwrap_or(&body).to_owned(), hint.map(str::to_owned));
                Err(Failure::Refused(api::v1::Failure {
                    error,
                    code: None,
                    hint,
                }))
            }
            Response { body, .. } => Err(self.refused(body)),
        }
    }

    /// Sends a request and returns the answer, whatever it is.
    pub(crate) fn exchange(
        &self,
        method: &str,
        path: &str,
        accept: Option<&str>,
        body: Option<(&str, &str)>,
    ) -> Result<Response, Failure> {
        let shown = format!("{method} {}", path.split('?').next().unwrap_or(path));
        let (method, path) = (method.to_owned(), path.to_owned());
        let accept = accept.map(str::to_owned);
        let body = body.map(|(kind, text)| (kind.to_owned(), text.to_owned()));
        self.send_and_wait(&shown, move |daemon| {
            let body = body
                .as_ref()
                .map(|(kind, text)| (kind.as_str(), text.as_str()));
            daemon.request(&method, &path, accept.as_deref(), body)
        })
    }

    /// `POST`s JSON with a descriptor, and returns the answer, whatever it is.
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

    /// Sends a request, which error messages call `shown`, and waits for the answer.
    fn send_and_wait(
        &self,
        shown: &str,
        request: impl Fn(Endpoint) -> Result<Response, RequestError> + Send + 'static,
    ) -> Result<Response, Failure> {
        let request = move || send_across_handovers(request);
        self.say_who_is_asked();
        let mut told = String::new();
        let tell = self.waits_for.map(|what| {
            move |pulse: Pulse| {
                let words = match (what, pulse.addresses) {
                    (ADDRESSES, Some(why)) => format!("{what}: {why}"),
                    (ADDRESSES, None) => "the daemon".to_owned(),
                    _ => what.to_owned(),
                };
                if words != told {
                    eprintln!("waiting for {words}");
                    told = words;
                }
            }
        });
        match timeout::wait(request, pulse, tell) {
            Ok(Ok(answer)) if shown.contains(" /v1/") && is_from_weave_net(&answer) => {
                let (program, hint) = (self.program, weave_net::migration_hint(self.program));
                let message = format!(
                    "{program}: Weave Net is running on this host, and this command needs Weft's daemon\n{hint}"
                );
                Err(Failure::exit(1, message))
            }
            Ok(answer) => answer.map_err(|error| self.unreachable(&error)),
            Err(silence) => Err(Failure::exit(
                self.codes.unreachable,
                diagnose::hanging(self.program, shown, silence),
            )),
        }
    }

    /// Says once that a daemon with other directories is asked, if it is.
    fn say_who_is_asked(&self) {
        static SAID: Once = Once::new();
        SAID.call_once(|| {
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

    /// What the daemon does not have; Weave Net says nothing.
    pub(crate) fn not_found(&self) -> Failure {
        Failure::exit(self.codes.not_found, "")
    }

    fn unreachable(&self, error: &RequestError) -> Failure {
        let program = self.program;
        let message = match refusal(error) {
            Some(ConnectionRefused | NotFound) => {
                let (message, code) = (diagnose::not_listening(program), self.codes.unreachable);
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

    /// A refusal: our JSON taken apart, other text as it is.
    fn refused(&self, body: String) -> Failure {
        match serde_json::from_str::<api::v1::Failure>(&body) {
            Ok(mut refusal) => {
                refusal.error = hints::in_words_of(self.program, &refusal.error);
                Failure::Refused(refusal)
            }
            Err(_) => Failure::exit(1, hints::in_words_of(self.program, &body)),
        }
    }

    /// `GET`s a text; `None` where no daemon runs, or it has no such thing.
    pub(crate) fn get_if_there(&self, path: &str) -> Result<Option<String>, Failure> {
        match self.get(path) {
            Err(Failure::Exit { code, .. }) if code == self.codes.not_found => Ok(None),
            Err(Failure::Absent { .. }) => Ok(None),
            answer => answer.map(Some),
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
        let body = api::client::encode_form(fields.iter().copied());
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

    /// `POST`s a value of our JSON API and reads the answer.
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
