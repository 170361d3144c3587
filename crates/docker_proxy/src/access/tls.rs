//! TLS termination for the proxy's TCP ports, with the same files as Docker's own flags (docs/protocol/docker.md A2).

use std::sync::Arc;

use anyhow::{Context, anyhow};
use docker::options::TlsOptions;
use platform::tls::{certificates, provider, read};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};

/// Builds the TLS acceptor. The files are read once, so later changes to them do not affect it.
pub(super) fn acceptor(options: &TlsOptions) -> anyhow::Result<TlsAcceptor> {
    let provider = Arc::new(provider());
    let config = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .context("TLS")?;
    let config = match &options.authority {
        None => config.with_no_client_auth(),
        Some(path) => {
            let unread = "Couldn't read CA certificate";
            let mut roots = RootCertStore::empty();
            for certificate in certificates(path).context(unread)? {
                roots.add(certificate).context(unread)?;
            }
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
            config.with_client_cert_verifier(verifier.build().context(unread)?)
        }
    };

    let pair = || -> anyhow::Result<ServerConfig> {
        let chain = certificates(&options.certificate)?;
        let key = PrivateKeyDer::from_pem_slice(&read(&options.key)?);
        let key = key.map_err(|error| anyhow!("{}: {error}", options.key.display()))?;
        Ok(config.with_single_cert(chain, key)?)
    };
    let mut config = pair().context("Couldn't load X509 key pair")?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}
