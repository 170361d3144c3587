//! HTTPS requests to the API server, with the pod's service account.
//!
//! Each request has a connection of its own, and reads the token and the CA certificate again, because the kubelet
//! replaces both. Requests are rare, and a stalled connection then affects no other.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use axum::body::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::Response;
use hyper::body::Incoming;
use hyper::header::{
    ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue, RETRY_AFTER, USER_AGENT,
};
use hyper_util::rt::TokioIo;
use kube::request::{BODY_BYTES_MAX, Failure, Request};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::base::config::KubernetesOptions;
use crate::base::tls;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A watch is silent for long, so keepalives detect a server that has vanished.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(5))
    .with_retries(3);
const TOKEN_BYTES_MAX: usize = 64 << 10;
/// How much of an error response is read, in bytes.
const ERROR_BYTES_MAX: usize = 64 << 10;

/// A client of one API server.
pub(crate) struct Client {
    host: String,
    port: u16,
    account_dir: PathBuf,
}

impl Client {
    pub(crate) fn new(options: &KubernetesOptions) -> Self {
        let ((host, port), account_dir) = (options.server.clone(), options.account_dir.clone());
        Self {
            host,
            port,
            account_dir,
        }
    }

    /// Sends a request, and returns the body of a successful response.
    pub(crate) async fn call(&self, request: &Request) -> Result<Vec<u8>, Failure> {
        let mut body = Vec::new();
        let collect = |data: &[u8]| {
            body.extend(data);
            let fits = body.len() <= BODY_BYTES_MAX;
            fits.then_some(())
                .ok_or_else(|| Failure::Invalid("it is too large".to_owned()))
        };
        self.stream(request, collect).await.map(|()| body)
    }

    /// Sends a request, and passes on the body of a successful response as it arrives. The first part is empty.
    pub(crate) async fn stream(
        &self,
        request: &Request,
        take: impl FnMut(&[u8]) -> Result<(), Failure> + Send,
    ) -> Result<(), Failure> {
        let exchange = async {
            let stream = timeout(CONNECT_TIMEOUT, self.connect())
                .await
                .context("cannot connect")??;
            let (mut sender, connection) =
                hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
            let response =
                async { read(sender.send_request(self.message(request)?).await?, take).await };
            let connection = async {
                // A connection error is reported through the response.
                let _ = connection.await;
                std::future::pending().await
            };
            tokio::select! {
                ended = response => ended,
                never = connection => never,
            }
        };
        let ended = timeout(request.timeout, exchange)
            .await
            .context("the response is overdue");
        ended.flatten().map_err(|error| {
            let transport = |error| Failure::Transport(format!("{}: {error:#}", self.authority()));
            error.downcast().unwrap_or_else(transport)
        })
    }

    fn authority(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        }
    }

    async fn connect(&self) -> anyhow::Result<TlsStream<TcpStream>> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(tls::certificates(&self.account_dir.join("ca.crt"))?);
        let config = ClientConfig::builder_with_provider(Arc::new(tls::provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let stream = TcpStream::connect((self.host.as_str(), self.port)).await?;
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
        let name = ServerName::try_from(self.host.clone())?;
        Ok(TlsConnector::from(Arc::new(config))
            .connect(name, stream)
            .await?)
    }

    fn message(&self, request: &Request) -> anyhow::Result<hyper::Request<Full<Bytes>>> {
        let path = self.account_dir.join("token");
        let token = linux::file::read(&path, TOKEN_BYTES_MAX)
            .with_context(|| path.display().to_string())?;
        let token = HeaderValue::from_bytes(&[b"Bearer ", token.trim_ascii()].concat());
        let mut message = hyper::Request::builder()
            .method(request.method)
            .uri(&request.path)
            .header(HOST, self.authority())
            .header(ACCEPT, "application/json")
            .header(USER_AGENT, concat!("weft/", env!("CARGO_PKG_VERSION")))
            .header(AUTHORIZATION, token.context("invalid token")?);
        let mut body = Full::default();
        if let Some((kind, text)) = &request.body {
            (message, body) = (message.header(CONTENT_TYPE, *kind), text.clone().into());
        }
        Ok(message.body(body)?)
    }
}

async fn read(
    response: Response<Incoming>,
    mut take: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> anyhow::Result<()> {
    let (head, mut body) = response.into_parts();
    if !head.status.is_success() {
        let text = Limited::new(body, ERROR_BYTES_MAX).collect().await;
        let text = text.map(|text| text.to_bytes()).unwrap_or_default();
        let retry_after = head
            .headers
            .get(RETRY_AFTER)
            .and_then(|it| it.to_str().ok());
        return Err(Failure::of_status(Some(head.status.as_u16()), retry_after, &text).into());
    }
    take(&[])?;
    while let Some(frame) = body.frame().await {
        frame?.data_ref().map_or(Ok(()), |data| take(data))?;
    }
    Ok(())
}

/// Returns a number for jitter.
pub(crate) fn random() -> u64 {
    crate::base::random::bytes().map_or(0, u64::from_le_bytes)
}

#[cfg(test)]
mod tests;
