//! Request and response rewriting: supplies `docker::rewrite` with data from Docker Engine and the daemon.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use daemon::runtime::{Daemon, Wanted};
use docker::call::{Asked, Call, CreateQuery, Platform};
use docker::object::Object;
use docker::options::ProxyOptions;
use docker::rewrite::{self, Address, Creation, Image, Injection, Names, RewriteError};
use platform::task;
use policy::containers::{EGRESS, INGRESS, KEYS, has_rule_list};
use wire::Cidr;

use crate::compose::{self, Compose, NetworkKind};
use crate::joins::Joins;
use crate::refusal::Refusal;
use docker_engine::client::{Docker, DockerError};
use docker_engine::labels::select_labels;

/// This file exists if SELinux is enabled. Containers can then read only files with a suitable SELinux label.
const SELINUX: &str = "/sys/fs/selinux/enforce";

/// The size limit of the host's `resolv.conf`.
const RESOLV_CONF_BYTES_MAX: usize = 64 << 10;

/// Rewrites requests and responses.
pub(crate) struct Changes {
    daemon: Daemon,
    docker: Docker,
    options: Arc<ProxyOptions>,
    joins: Joins,
    /// The path of the host's `resolv.conf`.
    resolv_conf: PathBuf,
    compose: Compose,
    has_selinux: bool,
}

impl Changes {
    pub(crate) fn new(
        daemon: &Daemon,
        docker: Docker,
        options: Arc<ProxyOptions>,
        joins: Joins,
        compose: Compose,
    ) -> Self {
        Self {
            daemon: daemon.clone(),
            docker,
            options,
            joins,
            resolv_conf: daemon.host_root.join("etc/resolv.conf"),
            compose,
            has_selinux: Path::new(SELINUX).exists(),
        }
    }

    /// Returns the Docker Engine client.
    pub(crate) const fn docker(&self) -> &Docker {
        &self.docker
    }

    /// Returns the tracker of container attachments.
    pub(crate) const fn joins(&self) -> &Joins {
        &self.joins
    }

    /// Rewrites a request body. Returns `None` to leave it unchanged.
    pub(crate) async fn change(
        &self,
        call: &Call,
        body: &[u8],
    ) -> Result<Option<Vec<u8>>, Refusal> {
        match call {
            Call::Create(query) => self.create(query, body).await,
            Call::ConnectToWeave if rewrite::connects_copied_entry(body) => Err(Refusal {
                status: 200,
                message: "the proxy attaches the container when it starts".to_owned(),
            }),
            Call::DisconnectFromWeave if self.is_awaiting_attachment(body).await => Err(Refusal {
                status: 200,
                message: "the proxy attaches the container when it starts".to_owned(),
            }),
            Call::Commit(id) if self.options.rewrite_commit => {
                rewrite::commit(body, &self.docker.describe(id).await?).map_err(Refusal::failed)
            }
            Call::Start(id) | Call::Restart(id) => {
                if !self.docker.inspect(id).await?.waits {
                    return Ok(None);
                }
                Ok(rewrite::start(body, &self.injection().await)?)
            }
            Call::Commit(_)
            | Call::ConnectToWeave
            | Call::DisconnectFromWeave
            | Call::Inspect(_)
            | Call::InspectExec(_)
            | Call::Other => Ok(None),
        }
    }

    /// Returns whether a disconnect request is for a container that is not running, and that the proxy will attach
    /// when it starts. Tools that recreate containers copy the entry `weave` from an inspect response, disconnect the
    /// new container from that network, and then connect it again.
    async fn is_awaiting_attachment(&self, body: &[u8]) -> bool {
        let Some(reference) = docker::call::connected_container(body) else {
            return false;
        };
        let container = self.docker.inspect(&reference).await;
        container.is_ok_and(|container| {
            container.is_from_proxy && container.pid.is_none() && !container.is_on_weave_network
        })
    }

    /// Returns the image that a request names, or `None` if the Engine lacks it.
    async fn find_image(
        &self,
        creation: &Creation,
        platform: Option<&Platform>,
    ) -> Result<Option<Image>, Refusal> {
        let name = creation.image().map_err(Refusal::failed)?;
        let described = match platform {
            Some(platform) => self.docker.describe_image_for(&name, platform).await,
            None => self.docker.describe_image(&name).await,
        };
        match described {
            Err(DockerError::NoSuchImage(_)) => Ok(None),
            described => Image::parse(&described?).map(Some).map_err(Refusal::failed),
        }
    }

    /// Rewrites the body of a create request. Returns `None` to leave it unchanged.
    async fn create(&self, query: &CreateQuery, body: &[u8]) -> Result<Option<Vec<u8>>, Refusal> {
        let version = self.docker.version().await?;
        let Some(mut creation) = Creation::parse(body, version).map_err(Refusal::failed)? else {
            return Ok(None);
        };
        creation.remove_copied_entry().map_err(Refusal::failed)?;

        let networks = creation.networks().unwrap_or_default();
        if self.compose.has_named_network(networks).await {
            if creation.chooses_addresses() {
                return Err(Refusal {
                    status: 400,
                    message: "WEAVE_CIDR would have no effect on a named network: remove it, and use --ip".to_owned(),
                });
            }
            return Ok(creation.into_json_if_changed());
        }
        self.adapt(query, creation).await
    }

    /// Rewrites a create request whose networks do not span hosts by their name.
    async fn adapt(
        &self,
        query: &CreateQuery,
        mut creation: Creation,
    ) -> Result<Option<Vec<u8>>, Refusal> {
        let hook = self.compose.find_hook(&creation).await?;
        let service = hook
            .as_ref()
            .map(|hook| hook.service.clone())
            .or_else(|| creation.service());
        let mut is_listed = false;
        if let Some(service) = &service {
            self.compose.refuse_bridges(&creation, service).await?;
            is_listed = self.compose.is_listed(service);
        }

        // The Engine reports a missing image itself, and clients recognise its message and pull the image.
        let Some(image) = self.find_image(&creation, query.platform.as_ref()).await? else {
            return Ok(None);
        };

        let mut injection = self.injection().await;
        // `confine` may take a container with rules off the network that it has asked for, so look at that network
        // first.
        let is_excluded = creation.addresses(&image, &injection).is_err();
        let network = if is_excluded || is_listed {
            self.compose.network_kind(&creation).await
        } else {
            NetworkKind::Bridge
        };
        if let Some(hook) = &hook
            && (!is_excluded || is_listed || network == NetworkKind::Weft)
        {
            hook.confine(&mut creation)?;
        }
        self.confine(&mut creation, &image, &injection)?;

        let marked = if is_listed {
            creation.mark_listed()
        } else {
            creation.mark_unlisted(&image)
        };
        marked.map_err(Refusal::failed)?;
        if let (Some(service), Some(names)) = (&service, &injection.names) {
            compose::use_project_names(&mut creation, service, names, (network, is_listed))
                .map_err(Refusal::failed)?;
        }
        if is_listed && network == NetworkKind::Other {
            return creation
                .without_waiting(&image, None)
                .map_err(Refusal::failed);
        }

        if creation.has_no_docker_network()
            && let Ok(addresses) = creation.addresses(&image, &injection)
            && let Some(names) = &mut injection.names
        {
            names.server = self.dns_server_on_link(&addresses).await.or(names.server);
        }
        self.join(&query.name, creation, (&image, &injection), network)
            .await
    }

    /// Rewrites a create request so that the container joins Weft's network, unless its settings exclude it.
    async fn join(
        &self,
        name: &str,
        creation: Creation,
        (image, injection): (&Image, &Injection),
        network: NetworkKind,
    ) -> Result<Option<Vec<u8>>, Refusal> {
        match creation.clone().join(name, image, injection) {
            Ok(joined) => {
                for source in creation.volume_sources().map_err(Refusal::failed)? {
                    // The Engine reports an unknown container itself.
                    rewrite::check_shared_volumes(
                        &self.docker.describe(&source).await.unwrap_or_default(),
                    )?;
                }
                let addresses = joined.addresses.join(" ");
                tracing::info!("Creating container with WEAVE_CIDR \"{addresses}\"");
                if let Some(warning) = joined.warning {
                    tracing::warn!("{warning}");
                }
                Ok(Some(joined.body))
            }
            Err(RewriteError::Alone(exclusion)) => {
                tracing::info!("Leaving container alone because {exclusion}");
                let needs_dns = network == NetworkKind::Weft;
                let names = injection.names.as_ref().filter(|_| needs_dns);
                creation
                    .without_waiting(image, names)
                    .map_err(Refusal::failed)
            }
            Err(RewriteError::NoCommand) => Ok(None),
            Err(error @ (RewriteError::Type(_) | RewriteError::Reserved(_))) => Err(error.into()),
        }
    }

    /// Checks the labels of network policy, keeps the image from setting any, and takes a container with rules off
    /// Docker's bridge.
    fn confine(
        &self,
        creation: &mut Creation,
        image: &Image,
        injection: &Injection,
    ) -> Result<(), Refusal> {
        let refused = |message: String| Refusal {
            status: 400,
            message,
        };
        let mut labels = creation.labels().map_err(Refusal::failed)?;
        let is_inherited = |key: &&str| {
            !labels.contains_key(*key) && image.label(key).is_some_and(|value| !value.is_empty())
        };
        if let Some(key) = [INGRESS, EGRESS].into_iter().find(is_inherited) {
            return Err(refused(format!(
                "the image has the label {key}, but an image cannot choose its rules: give them with --label {key}=VALUE, \
                 or add --label {key}= to run without"
            )));
        }

        // An empty label removes the image's rules. Any other empty rules come from an unset variable, and are an error.
        labels.retain(|name, value| {
            !value.is_empty() || !has_rule_list(name) || image.label(name).is_none()
        });
        let keys = select_labels(labels).map_err(refused)?;
        let options = self
            .daemon
            .endpoints
            .check_policy(&keys)
            .map_err(|error| refused(error.to_string()))?;
        if let (Err(RewriteError::Alone(why)), Some(key)) =
            (creation.addresses(image, injection), keys.keys().next())
        {
            return Err(refused(format!(
                "the label {key} would have no effect, because {why}: on a Weft network, give it as \
                 --network name=weave,driver-opt={key}=VALUE"
            )));
        }

        let masked = KEYS
            .into_iter()
            .filter(|key| self.daemon.endpoints.enforces_policy() || image.label(key).is_some());
        creation.mask_labels(masked).map_err(Refusal::failed)?;
        if options.has_rules()
            && (!options.allows_other_networks() || creation.has_no_docker_network())
        {
            creation.leave_docker_network().map_err(Refusal::failed)?;
        }
        Ok(())
    }

    /// Returns the DNS server for a container without a Docker network, which can reach only the subnets of the
    /// addresses that it requests. Returns `None` unless this host has an address in one of those subnets
    /// (`weft expose`).
    async fn dns_server_on_link(&self, addresses: &[String]) -> Option<IpAddr> {
        let default = self
            .daemon
            .peers
            .read_allocation(|ipam| ipam.default_subnet)
            .await
            .ok()?;
        let prefix = self.daemon.endpoints.families().configured.prefix();
        let mut wanted = Vec::from_iter(
            addresses
                .iter()
                .flat_map(|text| Wanted::parse(text, prefix)),
        );
        if addresses.is_empty() {
            wanted.push(Wanted::In(None));
        }
        let mut subnets = wanted.into_iter().filter_map(|wanted| match wanted {
            Wanted::Exactly(address) => Some(Cidr::from(address)),
            Wanted::In(subnet) => subnet
                .or(default)
                .map(|subnet| subnet.cidr(subnet.base()).into()),
        });

        let (_, exposed) = self.daemon.endpoints.bridge().await.ok()?;
        let host = subnets.find_map(|subnet| {
            let mut exposed = exposed.iter();
            exposed.find(|cidr| subnet.contains(cidr.address()) && cidr.contains(subnet.address()))
        })?;
        self.daemon
            .dns
            .as_ref()?
            .address_through_gateway(host.address())
            .await
    }

    /// Returns the address of the DNS server for new containers.
    fn dns_server(&self) -> Option<IpAddr> {
        let server = self.daemon.dns.as_ref()?.address()?.ip();
        // With a loopback address, containers would send DNS queries to themselves.
        Some(server).filter(|server| !server.is_loopback())
    }

    /// Returns the warning for new containers that get no DNS server because Weft's cannot listen.
    fn dns_warning(&self) -> Option<String> {
        let is_missed = self.options.names.is_some() && self.dns_server().is_none();
        let error = self
            .daemon
            .dns
            .as_ref()
            .filter(|_| is_missed)?
            .listen_error()?;
        Some(format!(
            "the container cannot resolve Weft's names, because {error}; free that address, and create the container again"
        ))
    }

    /// Returns whether the response to `call` may have to be rewritten.
    pub(crate) fn may_rewrite_response(&self, call: &Call) -> bool {
        match call {
            Call::Inspect(_) | Call::InspectExec(_) => self.options.rewrite_inspect,
            Call::Create(_) => self.dns_warning().is_some(),
            Call::Commit(_)
            | Call::ConnectToWeave
            | Call::DisconnectFromWeave
            | Call::Start(_)
            | Call::Restart(_)
            | Call::Other => false,
        }
    }

    /// Returns the settings that are currently injected into containers.
    async fn injection(&self) -> Injection {
        let options = &self.options;
        let maps_users = options.names.is_some() && self.docker.maps_users().await;
        let directory = |name: &str| {
            self.daemon
                .state_dir
                .join(name)
                .to_string_lossy()
                .into_owned()
        };
        let path = self.resolv_conf.clone();
        let resolv_conf =
            task::run_blocking(move || linux::system::file::read(&path, RESOLV_CONF_BYTES_MAX))
                .await;
        let host_search = names::resolv::search_domains(&String::from_utf8_lossy(
            &resolv_conf.unwrap_or_default(),
        ));

        let names = match (&self.daemon.dns, &options.names) {
            (Some(dns), Some(naming)) => Some(Names {
                server: self.dns_server(),
                domain: dns.domain().to_string(),
                host_search,
                naming: naming.clone(),
                maps_users,
            }),
            _ => None,
        };

        Injection {
            program: directory(if options.multicast_route {
                "w"
            } else {
                "w-nomcast"
            }),
            idle_program: directory("w-noop"),
            mount_options: if self.has_selinux { ",z" } else { "" }.to_owned(),
            wait_secs: options.wait_secs,
            gives_unasked: options.gives_unasked,
            names,
        }
    }

    /// Puts the container's Weft address into an inspect response, or a warning into a create response. Returns `None`
    /// if the response is to stay unchanged, as when the container has no address.
    pub(crate) async fn describe(&self, asked: &Asked, body: &[u8]) -> Option<Vec<u8>> {
        if matches!(asked.call, Call::Create(_)) {
            return rewrite::add_warning(body, self.dns_warning()?);
        }

        let response = Object::parse(body)?;
        let is_exec = matches!(asked.call, Call::InspectExec(_));
        let id = response
            .text(if is_exec { "ContainerID" } else { "Id" })
            .ok()?;

        self.joins.wait_for_attempt(&id).await;
        let (mac, cidr) = self.daemon.endpoints.address_of(&id).await?;
        let address = Address {
            mac: mac.to_string(),
            ip: cidr.address(),
            prefix_len: cidr.prefix_len(),
        };

        let version = match asked.version {
            Some(version) => version,
            None => self.docker.newest().await.ok()?,
        };
        let changed = if is_exec {
            rewrite::inspect_exec(body, &address, version)
        } else {
            rewrite::inspect(body, &address, version)
        };
        changed.unwrap_or_else(|error| {
            tracing::warn!(id, %error, "cannot parse container description");
            None
        })
    }
}
