//! Socket activation: keeps Weft's own connections from starting a Docker Engine that systemd has stopped.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use linux::system::systemd;
use parking_lot::Mutex;
use platform::{clock, task};
use tokio::net::UnixStream;

/// How long a service counts as running after systemd said so. A burst of requests then costs one query.
const RUNNING_VALID: Duration = Duration::from_millis(100);

/// The Unix socket of a Docker Engine; cheap to clone.
#[derive(Debug, Clone)]
pub struct EngineSocket {
    path: PathBuf,
    cache: Arc<Mutex<ServiceCache>>,
}

#[derive(Debug, Default)]
struct ServiceCache {
    /// The inode and change time of the socket for which `service` was looked up.
    file: Option<(u64, i64)>,
    /// The service that a connection would start.
    service: Option<String>,
    /// When systemd last reported that the service is not stopped.
    running_at: Option<Instant>,
}

impl EngineSocket {
    /// Connects to nothing yet.
    pub fn new(path: PathBuf) -> Self {
        Self {
            path,
            cache: Arc::default(),
        }
    }

    /// Returns the path of the socket.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Connects, unless that would start a service that has been stopped.
    pub async fn connect(&self) -> io::Result<UnixStream> {
        if systemd::is_running() {
            let this = self.clone();
            match task::run_blocking(move || this.stopped_service()).await {
                Ok(Some(service)) => {
                    return Err(io::Error::other(format!("systemd has stopped {service}")));
                }
                Ok(None) => {}
                Err(error) => tracing::debug!(%error, "cannot ask systemd about Docker's socket"),
            }
        }
        UnixStream::connect(&self.path).await
    }

    /// Returns the name of the systemd service behind the socket, if that service is stopped. Blocks.
    fn stopped_service(&self) -> io::Result<Option<String>> {
        let mut cache = self.cache.lock();
        let metadata = std::fs::metadata(&self.path)?;
        let file = Some((metadata.ino(), metadata.ctime()));
        if cache.file != file {
            *cache = ServiceCache {
                file,
                service: systemd::activated_service(&self.path)?,
                running_at: None,
            };
        }

        let is_recent = cache
            .running_at
            .is_some_and(|at| clock::now() - at < RUNNING_VALID);
        if let Some(service) = cache.service.clone().filter(|_| !is_recent) {
            if systemd::is_stopped(&service)? {
                return Ok(Some(service));
            }
            cache.running_at = Some(clock::now());
        }
        Ok(None)
    }
}
