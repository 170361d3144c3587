//! Create requests: a container gets the wait program in front of its entry point, a host name and a DNS server.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::error::RewriteError;
use super::injection::{Injection, Names, add_dns};
use super::mount;
use crate::call::Version;
use crate::container::NETWORK_MODE_LABEL;
use crate::membership;
use crate::naming::{FOLLOWS_NAME_LABEL, fits};
use crate::object::{Object, WrongType};
use crate::{PATIENCE, PROGRAM};

/// The API version of Docker Engine 27, the first that ignores host settings at the top level of a request.
const IGNORES_TOP_LEVEL: Version = (1, 46);

/// A request to create a container.
#[derive(Debug, Clone)]
pub struct Creation {
    pub(super) body: Object,
    pub(super) host_config: Object,
    variables: Vec<String>,
    /// Whether the request must be rewritten even if the container does not join Weft's network.
    pub(super) is_changed: bool,
}

/// The defaults that an image sets for its containers.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Image {
    entrypoint: Option<Vec<String>>,
    cmd: Option<Vec<String>>,
    env: Option<Vec<String>>,
    working_dir: Option<String>,
    volumes: Option<Object>,
    labels: Option<BTreeMap<String, String>>,
}

/// A rewritten request for a container that joins the network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Joined {
    /// The new body.
    pub body: Vec<u8>,
    /// The requested addresses; empty for any.
    pub addresses: Vec<String>,
    /// A warning for the log.
    pub warning: Option<String>,
}

/// Adds a warning, which Docker's client prints, to the response to a create request. Returns `None` if that is
/// malformed.
pub fn add_warning(response: &[u8], warning: String) -> Option<Vec<u8>> {
    let mut response = Object::parse(response)?;
    let mut warnings = response.texts("Warnings").ok()?.unwrap_or_default();
    warnings.push(warning);
    response.set("Warnings", &warnings);
    Some(response.to_json())
}

impl Image {
    /// Returns the value of a label.
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.as_ref()?.get(name).map(String::as_str)
    }

    /// Parses Docker Engine's description of an image.
    pub fn parse(json: &[u8]) -> Result<Self, serde_json::Error> {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct Described {
            config: Option<Image>,
        }
        let described: Described = serde_json::from_slice(json)?;
        Ok(described.config.unwrap_or_default())
    }
}

impl Creation {
    /// Parses a request as the Docker Engine with this newest API version does. Returns `None` if it is no JSON object.
    pub fn parse(json: &[u8], engine: Version) -> Result<Option<Self>, WrongType> {
        let Some(body) = Object::parse(json) else {
            return Ok(None);
        };

        // An older Engine reads the top level only while there is no `HostConfig`. It ignores unknown fields in either.
        let host_config = if engine < IGNORES_TOP_LEVEL && !body.has("HostConfig") {
            body.clone()
        } else {
            body.object("HostConfig")?
        };

        Ok(Some(Self {
            host_config,
            variables: body.texts("Env")?.unwrap_or_default(),
            body,
            is_changed: false,
        }))
    }

    /// Returns the name of the image.
    pub fn image(&self) -> Result<String, WrongType> {
        self.body.text("Image")
    }

    /// Returns the names or ids of the Docker networks that the container is to be on.
    pub fn networks(&self) -> Result<Vec<String>, WrongType> {
        let mode = self.host_config.text("NetworkMode")?;
        let endpoints = self
            .body
            .object("NetworkingConfig")?
            .object("EndpointsConfig")?;
        let further = endpoints.keys().filter(|name| *name != mode);
        Ok([mode.as_str()]
            .into_iter()
            .chain(further)
            .map(str::to_owned)
            .collect())
    }

    /// Returns the labels that the request gives.
    pub fn labels(&self) -> Result<BTreeMap<String, String>, WrongType> {
        let labels = self.body.object("Labels")?;
        let values = labels
            .keys()
            .map(|name| Ok((name.to_owned(), labels.text(name)?)));
        values.collect()
    }

    /// Sets each of these labels to an empty value unless the request has it, so that the image's value does not
    /// apply.
    pub fn mask_labels<'a>(
        &mut self,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Result<(), WrongType> {
        let mut labels = self.body.object("Labels")?;
        for name in names {
            if !labels.has(name) {
                labels.set(name, &"");
                self.body.set("Labels", &labels);
            }
        }
        Ok(())
    }

    /// Takes the container off Docker's default bridge, so that it has only the interface that Weft attaches.
    pub fn leave_docker_network(&mut self) -> Result<(), WrongType> {
        // A request that copies an existing container already has the label, and the mode `none` that the proxy set
        // for that container. The label is kept then, because it still has the mode that the user asked for.
        let mut labels = self.body.object("Labels")?;
        if !labels.has(NETWORK_MODE_LABEL) || !self.has_no_docker_network() {
            let mode = if self.has_no_docker_network() {
                "none"
            } else {
                "bridge"
            };
            labels.set(NETWORK_MODE_LABEL, &mode);
            self.body.set("Labels", &labels);
        }

        self.host_config.set("NetworkMode", &"none");
        self.body.set("NetworkingConfig", &Object::default());
        Ok(())
    }

    /// Returns the containers of `--volumes-from`.
    pub fn volume_sources(&self) -> Result<Vec<String>, WrongType> {
        let sources = self.host_config.texts("VolumesFrom")?.unwrap_or_default();
        Ok(sources
            .iter()
            .filter_map(|source| source.split(':').next())
            .map(str::to_owned)
            .collect())
    }

    /// Returns whether the container gets no network from Docker Engine.
    pub fn has_no_docker_network(&self) -> bool {
        self.host_config
            .text("NetworkMode")
            .is_ok_and(|mode| mode == "none")
    }

    /// Returns whether the request itself chooses addresses with `WEAVE_CIDR`.
    pub fn chooses_addresses(&self) -> bool {
        membership::addresses("", &self.variables, false).is_ok_and(|chosen| !chosen.is_empty())
    }

    /// Returns the addresses that the container asks for; none is any address in the default subnet.
    pub fn addresses(
        &self,
        image: &Image,
        injection: &Injection,
    ) -> Result<Vec<String>, RewriteError> {
        let mode = self.host_config.text("NetworkMode")?;
        // The first occurrence of a variable counts.
        let variables = self.variables.iter().chain(image.env.iter().flatten());
        membership::addresses(&mode, variables, injection.gives_unasked)
            .map_err(RewriteError::Alone)
    }

    /// Rewrites the request so that the container joins the network. `name` is empty if the request gives none.
    pub fn join(
        mut self,
        name: &str,
        image: &Image,
        injection: &Injection,
    ) -> Result<Joined, RewriteError> {
        let addresses = self.addresses(image, injection)?;
        let (mut entrypoint, _) = self.own_entrypoint(image)?;
        if entrypoint.is_empty() && self.body.texts("Cmd")?.unwrap_or_default().is_empty() {
            return Err(RewriteError::NoCommand);
        }

        entrypoint.insert(0, PROGRAM.to_owned());
        self.body.set("Entrypoint", &entrypoint);

        self.refuse_hidden_paths(image)?;
        mount::add(
            &mut self.host_config,
            &injection.program,
            &injection.mount_options,
        )?;

        let has_timeout = self.variables.iter().any(|text| text.starts_with(PATIENCE));
        if let Some(secs) = injection.wait_secs.filter(|_| !has_timeout) {
            self.variables.push(format!("{PATIENCE}{secs}"));
            self.body.set("Env", &self.variables);
        }

        let warning = match &injection.names {
            Some(names) => self.set_names(name, names)?,
            None => None,
        };

        Ok(Joined {
            body: self.into_json(),
            addresses,
            warning,
        })
    }

    /// Rewrites the request for a container that the proxy does not attach: removes an inherited wait program, and adds
    /// the DNS settings if any are given. Returns `None` if nothing changes.
    pub fn without_waiting(
        mut self,
        image: &Image,
        names: Option<&Names>,
    ) -> Result<Option<Vec<u8>>, WrongType> {
        let (entrypoint, had_program) = self.own_entrypoint(image)?;
        if had_program {
            self.body.set("Entrypoint", &entrypoint);
        }
        if let Some(names) = names {
            add_dns(&mut self.host_config, names, None)?;
        }
        let is_changed = had_program || names.is_some() || self.is_changed;
        Ok(is_changed.then(|| self.into_json()))
    }

    /// Returns the request's body, or `None` if nothing in it has been changed.
    pub fn into_json_if_changed(self) -> Option<Vec<u8>> {
        self.is_changed.then(|| self.into_json())
    }

    fn into_json(mut self) -> Vec<u8> {
        self.body.set("HostConfig", &self.host_config);
        self.body.to_json()
    }

    /// Returns the entry point that Docker Engine would use, without the wait program, and whether that was in it. An
    /// inherited command is written into the request, because a request with an entry point inherits none.
    fn own_entrypoint(&mut self, image: &Image) -> Result<(Vec<String>, bool), WrongType> {
        let given = self.body.texts("Entrypoint")?;
        let first = given.iter().flatten().next();
        if first.is_none() && self.body.texts("Cmd")?.unwrap_or_default().is_empty() {
            self.body
                .set("Cmd", &image.cmd.as_deref().unwrap_or_default());
        }

        if first.is_some_and(|first| first == PROGRAM) {
            mount::remove(&mut self.host_config)?;
        }

        let mut entrypoint = given
            .or_else(|| image.entrypoint.clone())
            .unwrap_or_default();
        let had_program = entrypoint.first().is_some_and(|first| first == PROGRAM);
        // `[""]` clears the image's entry point.
        if had_program || entrypoint == [""] {
            entrypoint.remove(0);
        }
        Ok((entrypoint, had_program))
    }

    /// Fails if the wait program's mount would hide the container's working directory or one of its volumes.
    fn refuse_hidden_paths(&self, image: &Image) -> Result<(), RewriteError> {
        let directory = Some(self.body.text("WorkingDir")?).filter(|given| !given.is_empty());
        mount::refuse_hidden(directory.as_deref().or(image.working_dir.as_deref()))?;
        mount::refuse_hidden(self.body.object("Volumes")?.keys())?;
        mount::refuse_hidden(image.volumes.iter().flat_map(Object::keys))
    }

    /// Sets the host name and the DNS settings. Returns a warning if the host name would be too long.
    fn set_names(&mut self, name: &str, names: &Names) -> Result<Option<String>, WrongType> {
        let mut labels = self.body.object("Labels")?;
        let values: BTreeMap<String, String> =
            serde_json::from_slice(&labels.to_json()).unwrap_or_default();
        let derived = names.naming.host_name(name, &values);
        let given = self.body.text("Hostname")?;
        // The label is always set, because an image may have inherited it from another container.
        if !labels.has(FOLLOWS_NAME_LABEL) {
            labels.set(FOLLOWS_NAME_LABEL, &given.is_empty().to_string());
            self.body.set("Labels", &labels);
        }

        let own_domain = given.split_once('.').map_or("", |(_, domain)| domain);
        add_dns(
            &mut self.host_config,
            names,
            (!derived.is_empty()).then_some(own_domain),
        )?;

        if derived.is_empty() || !given.is_empty() || self.host_config.text("UTSMode")? == "host" {
            return Ok(None);
        }

        let domain = names.domain.trim_end_matches('.');
        if !fits(&derived, domain) {
            return Ok(Some(format!(
                "Container name [{derived}] too long to be used as hostname"
            )));
        }

        self.body.set("Hostname", &derived);
        if self.body.text("Domainname")?.is_empty() {
            if names.maps_users && self.host_config.text("UsernsMode")? != "host" {
                self.body.set("Hostname", &format!("{derived}.{domain}"));
            } else {
                self.body.set("Domainname", &domain);
            }
        }
        Ok(None)
    }
}
