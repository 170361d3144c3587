//! What the daemon offers to Compose and to `weft compose`: the file that names this host, and the routes under `/v1/compose`.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use api::v1::compose::{
    CLAIM_ROUTE, Claimed, HostParts, MOVE_ROUTE, MoveProgress, ROUTE, ServiceName,
};
use axum::extract::{Path, State};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use daemon::runtime::{Config, RuntimeError};
use docker::compose::placement::{DRIVER_VARIABLE, SELECTOR_NAME, VARIABLES_NAME, selector};
use docker::options::PluginOptions;
use platform::files;

use crate::guard::Guard;
use crate::projects::Projects;
use crate::view::runtime_error;

/// The projects, once the runtime has started.
type Started = Arc<OnceLock<Arc<Projects>>>;

/// The files through which Compose finds this host's part of a project.
pub(crate) struct Selector {
    directory: PathBuf,
    /// The name of the driver, and the text of the file that Compose includes. A host that cannot run such a part has neither.
    contents: Option<(String, String)>,
}

impl Selector {
    pub(crate) fn new(config: &Config) -> Self {
        let directory = config.host.run_dir.clone();
        let driver = config.plugin.as_ref().and_then(PluginOptions::named_driver);
        Self {
            contents: driver.zip(selector(&config.mesh.nickname, &directory)),
            directory,
        }
    }

    /// Writes the files. They stay when the daemon stops.
    pub(crate) fn write(&self) -> anyhow::Result<()> {
        let path = self.directory.join(SELECTOR_NAME);
        let Some((driver, text)) = &self.contents else {
            return files::remove(&path);
        };
        let variables = format!("{DRIVER_VARIABLE}='{driver}'\n");
        files::publish(&self.directory.join(VARIABLES_NAME), variables.as_bytes())?;
        files::publish(&path, text.as_bytes())
    }
}

pub(crate) fn routes(projects: Started) -> Router {
    Router::new()
        .route(ROUTE, get(status))
        .route(CLAIM_ROUTE, post(claim))
        .route(MOVE_ROUTE, post(begin_move).get(move_progress))
        .route(&format!("{ROUTE}/projects/{{project}}"), delete(forget))
        .with_state(projects)
}

fn guard(projects: &Started) -> Result<&Arc<Guard>, RuntimeError> {
    let unused = || {
        RuntimeError::NotFound("this daemon does not use Docker, or is still starting".to_owned())
    };
    projects
        .get()
        .map(|projects| &projects.guard)
        .ok_or_else(unused)
}

async fn status(State(projects): State<Started>) -> Result<Json<Vec<HostParts>>, RuntimeError> {
    guard(&projects)?
        .status()
        .await
        .map(Json)
        .map_err(runtime_error)
}

async fn claim(
    State(projects): State<Started>,
    Json(name): Json<ServiceName>,
) -> Result<Json<Claimed>, RuntimeError> {
    guard(&projects)?.claim(&name).await.map(Json)
}

async fn begin_move(
    State(projects): State<Started>,
    Json(name): Json<ServiceName>,
) -> Result<Json<MoveProgress>, RuntimeError> {
    guard(&projects)?.begin_move(&name).await.map(Json)
}

async fn move_progress(
    State(projects): State<Started>,
) -> Result<Json<Option<MoveProgress>>, RuntimeError> {
    Ok(Json(guard(&projects)?.move_progress()))
}

async fn forget(
    State(projects): State<Started>,
    Path(project): Path<String>,
) -> Result<Json<()>, RuntimeError> {
    guard(&projects)?.forget_absent(&project);
    Ok(Json(()))
}
