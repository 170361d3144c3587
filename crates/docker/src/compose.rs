//! Compose projects that span hosts: which services a host runs, and which storage they use
//! (docs/internals/compose.md).

pub mod advice;
pub mod mounts;
pub mod override_file;
pub mod placement;
pub mod plan;

use std::collections::{BTreeMap, BTreeSet};

/// The labels that Compose gives its containers.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";
/// See [`PROJECT_LABEL`].
pub const SERVICE_LABEL: &str = "com.docker.compose.service";
/// `True` on a container of `compose run`, and `False` on the others. An image that Compose has built lacks it.
pub const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";
/// The hash of the service's definition. An image that was committed from a container has that container's.
pub const CONFIG_HASH_LABEL: &str = "com.docker.compose.config-hash";
/// The directory of the project's file.
pub const WORKING_DIR_LABEL: &str = "com.docker.compose.project.working_dir";
/// The paths of the project's files, separated by commas.
pub const FILES_LABEL: &str = "com.docker.compose.project.config_files";
/// The paths that `--env-file` has named, separated by commas.
pub const ENV_FILES_LABEL: &str = "com.docker.compose.project.environment_file";

/// The names of a project's file. Compose takes the first that exists.
pub const FILE_NAMES: [&str; 4] = [
    "compose.yaml",
    "compose.yml",
    "docker-compose.yml",
    "docker-compose.yaml",
];
/// The names of its override file, in the same way.
pub const OVERRIDE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];
/// The file for Weft's document if the project's files are named, and none of them is an override file. An override
/// file that was left out may be meant for another environment.
pub const OWN_NAME: &str = "compose.weft.yaml";

/// A host's file gives this label to each service. Its value is that host's name if it runs the service, and otherwise the names of
/// the hosts that do.
pub const HOST_LABEL: &str = "weft.compose.host";
/// The volumes and directories of a service of which each host has its own, separated by commas, or `*` for all.
pub const SEPARATE_LABEL: &str = "weft.compose.separate";

/// The proxy sets this label to `true` on the containers of a project that `--compose-projects` lists.
pub const LISTED_LABEL: &str = "weft.compose.listed";

/// A project's name is one label of a DNS name.
const PROJECT_BYTES_MAX: usize = 63;

/// The labels of a container.
pub type Labels = BTreeMap<String, String>;

/// The Compose service to which a container belongs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// The name of the service's project.
    pub project: String,
    /// The service's name in the Compose file.
    pub name: String,
    /// Whether the container was created by `compose run`, or for a hook such as `pre_start`.
    pub is_one_off: bool,
}

impl Service {
    /// Returns the service that a container's labels name, if any.
    pub fn from_labels(labels: &BTreeMap<String, String>) -> Option<Self> {
        Some(Self {
            is_one_off: labels.get(ONE_OFF_LABEL)? == "True",
            ..Self::claimed_by(labels)?
        })
    }

    /// Returns the service of a container that may run a hook, such as `pre_start`. Compose gives a hook's container
    /// only the labels that it also puts on the images that it builds. The labels alone therefore cannot tell a hook
    /// from a plain container of such an image.
    pub fn of_possible_hook(labels: &BTreeMap<String, String>) -> Option<Self> {
        Self::claimed_by(labels).filter(|_| !labels.contains_key(ONE_OFF_LABEL))
    }

    /// Returns the service that the project and service labels name, marked as one-off.
    fn claimed_by(labels: &BTreeMap<String, String>) -> Option<Self> {
        let project = labels.get(PROJECT_LABEL).filter(|name| is_project(name))?;
        let name = labels.get(SERVICE_LABEL).filter(|name| is_service(name))?;

        Some(Self {
            project: project.clone(),
            name: name.clone(),
            is_one_off: true,
        })
    }

    /// Returns the DNS name that `name` has in the service's project. A name in `domain` is complete already.
    pub fn qualify(&self, name: &str, domain: &str) -> String {
        let name = name.trim_end_matches('.');
        if name.ends_with(&format!(".{domain}")) {
            return name.to_owned();
        }
        format!("{name}.{}.{domain}", self.project)
    }
}

fn is_project(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c);
    (1..=PROJECT_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed)
}

fn is_service(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    !name.is_empty() && name.chars().all(is_allowed)
}

/// A volume, or a directory of the host, that a container uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Storage {
    /// What the project's file calls it: a volume, a path on the host, or the target of an anonymous volume.
    pub name: String,
    /// The service of an anonymous volume; empty for other storage.
    pub owner: String,
    /// Whether the container can write there.
    pub is_writable: bool,
}

impl Storage {
    /// Returns a text that is the same on two hosts if they mean the same storage.
    pub fn identity(&self, project: &str) -> String {
        format!("{project}\0{}\0{}", self.owner, self.name)
    }
}

/// The Compose projects that span hosts, each with the services that this host runs. A project that is named here is
/// called "listed".
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    /// This host's services, by project (`--compose-projects`).
    services: BTreeMap<String, BTreeSet<String>>,
    /// The storage that the operator shares or copies between hosts, by project (`--compose-shared`).
    shared: BTreeMap<String, BTreeSet<String>>,
}

/// Where a service runs, by its container's [`HOST_LABEL`], or else by the [`Listing`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// Neither says.
    Unlisted,
    /// The service runs on this host.
    Here,
    /// The service belongs on another host.
    Elsewhere,
}

impl Listing {
    /// Parses the values of `--compose-projects` and `--compose-shared`.
    pub fn parse(projects: &[String], shared: &[String]) -> Result<Self, String> {
        let services = parse_lists("--compose-projects", "shop=db,cache", projects)?;
        let shared = parse_lists("--compose-shared", "shop=media,./config", shared)?;

        if let Some(name) = services.values().flatten().find(|name| !is_service(name)) {
            return Err(format!(
                "invalid --compose-projects: {name:?} is no service name; list each service of this host, as in shop=db,cache"
            ));
        }
        Ok(Self { services, shared })
    }

    /// Returns whether no project is listed.
    pub fn is_empty(&self) -> bool {
        self.services.is_empty()
    }

    /// Returns each project with this host's services.
    pub const fn projects(&self) -> &BTreeMap<String, BTreeSet<String>> {
        &self.services
    }

    /// Returns where a service runs.
    pub fn placement(&self, service: &Service) -> Placement {
        match self.services.get(&service.project) {
            None => Placement::Unlisted,
            Some(names) if names.contains(&service.name) => Placement::Here,
            Some(_) => Placement::Elsewhere,
        }
    }

    /// Returns where the service of a container with these labels runs, as seen by this `host`.
    pub fn placement_by(&self, service: &Service, labels: &Labels, host: &str) -> Placement {
        match labels.get(HOST_LABEL) {
            Some(named) if named == host => Placement::Here,
            Some(_) => Placement::Elsewhere,
            None => self.placement(service),
        }
    }

    /// Returns whether the operator shares this storage between hosts, or wants a copy on each.
    pub fn is_shared(&self, project: &str, labels: &Labels, storage: &Storage) -> bool {
        let of_setting = self.shared.get(project).into_iter().flatten();
        let of_label = labels.get(SEPARATE_LABEL).into_iter();
        let of_label = of_label.flat_map(|list| list.split(',').map(str::trim));
        let mut names = of_setting.map(String::as_str).chain(of_label);
        names.any(|name| name == "*" || without_final_slash(name) == storage.name)
    }

    /// Returns the values of `--compose-projects` in which a project has these services, or is missing.
    pub fn values_with(&self, project: &str, services: Option<&BTreeSet<String>>) -> Vec<String> {
        let mut projects = self.services.clone();
        match services {
            Some(services) => projects.insert(project.to_owned(), services.clone()),
            None => projects.remove(project),
        };

        let value = |(project, services): (String, BTreeSet<String>)| {
            format!("{project}={}", Vec::from_iter(services).join(","))
        };
        projects.into_iter().map(value).collect()
    }

    /// Returns why the network driver does not start a service that runs [elsewhere](Placement::Elsewhere), and what
    /// to do.
    pub fn start_refusal(&self, service: &Service, labels: &Labels) -> String {
        let Service { project, name, .. } = service;
        if let Some(hosts) = labels.get(HOST_LABEL) {
            let place = match hosts.as_str() {
                "" => "its own host".to_owned(),
                hosts => hosts.escape_debug().to_string(),
            };
            return format!(
                "this host does not run the service {name} of the project {project}: start it on {place}, or change that with \
                 'weft compose {name}=HOST' in the project's directory"
            );
        }
        let own = self.services.get(project).into_iter().flatten();
        let wanted = Vec::from_iter(own.chain([name]).map(String::as_str));

        format!(
            "this host does not run the service {name} of the project {project}: start it on its own host, or, to run it \
             here, run 'weft compose {}' in the project's directory",
            wanted.join(" ")
        )
    }
}

/// Parses values of the form `PROJECT=ITEM,...`.
fn parse_lists(
    flag: &str,
    example: &str,
    values: &[String],
) -> Result<BTreeMap<String, BTreeSet<String>>, String> {
    let mut lists = BTreeMap::<String, BTreeSet<String>>::new();
    for value in values.iter().filter(|value| !value.is_empty()) {
        let Some((project, items)) = value.split_once('=') else {
            return Err(format!(
                "invalid {flag} {value:?}: give a project and a list, as in {example}"
            ));
        };

        if !is_project(project) {
            return Err(format!(
                "invalid {flag} {value:?}: a project's name has only small letters, digits, - and _; 'docker compose ls' shows it"
            ));
        }

        let items = items
            .split(',')
            .map(str::trim)
            .filter(|item| !item.is_empty());
        let list = lists.entry(project.to_owned()).or_default();
        list.extend(items.map(str::to_owned));
    }
    Ok(lists)
}

fn without_final_slash(path: &str) -> &str {
    path.strip_suffix('/')
        .filter(|rest| !rest.is_empty())
        .unwrap_or(path)
}

/// Returns the short names that a container of `local` shares with a container of another project, each with those
/// projects.
///
/// `names` has the DNS names of all containers on all hosts, without the domain. `local` maps the ids of this host's
/// containers to their projects.
pub fn ambiguous_names<'a>(
    names: &BTreeMap<&'a str, BTreeSet<&'a str>>,
    local: &BTreeMap<String, String>,
) -> BTreeMap<&'a str, BTreeSet<&'a str>> {
    let mut projects = BTreeMap::<&str, BTreeSet<&str>>::new();
    let mut used_here = BTreeSet::new();

    for (container, own_names) in names {
        for (short, project) in own_names.iter().filter_map(|name| name.split_once('.')) {
            if project.contains('.') || !own_names.contains(short) {
                continue;
            }
            match local.get(*container) {
                Some(own) if own != project => continue,
                Some(_) => drop(used_here.insert(short)),
                None => {}
            }
            projects.entry(short).or_default().insert(project);
        }
    }

    projects.retain(|short, projects| projects.len() > 1 && used_here.contains(short));
    projects
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn service(project: &str, name: &str) -> Service {
        Service {
            project: project.to_owned(),
            name: name.to_owned(),
            is_one_off: false,
        }
    }

    fn listing(projects: &[&str]) -> Result<Listing, String> {
        Listing::parse(
            &Vec::from_iter(projects.iter().map(ToString::to_string)),
            &[],
        )
    }

    #[test]
    fn a_host_runs_only_the_services_that_it_lists() {
        let listing = listing(&["shop=db, cache", "shop=web", "blog="]).unwrap();

        assert_eq!(listing.placement(&service("shop", "web")), Placement::Here);
        assert_eq!(
            listing.placement(&service("shop", "job")),
            Placement::Elsewhere
        );
        assert_eq!(
            listing.placement(&service("blog", "db")),
            Placement::Elsewhere
        );
        assert_eq!(
            listing.placement(&service("wiki", "db")),
            Placement::Unlisted
        );
    }

    #[test]
    fn a_containers_labels_come_before_the_settings() {
        let listing = listing(&["shop=db"]).unwrap();
        let labels = [(HOST_LABEL, "a"), (SEPARATE_LABEL, "cache, ./logs/")];
        let labels = Labels::from(labels.map(|(name, value)| (name.to_owned(), value.to_owned())));

        let placement = |name, host| listing.placement_by(&service("shop", name), &labels, host);
        assert_eq!(placement("web", "a"), Placement::Here);
        assert_eq!(placement("db", "b"), Placement::Elsewhere);
        for (name, is_separate) in [("cache", true), ("./logs", true), ("data", false)] {
            let storage = Storage {
                name: name.to_owned(),
                owner: String::new(),
                is_writable: true,
            };
            assert_eq!(listing.is_shared("shop", &labels, &storage), is_separate);
        }
    }

    #[test]
    fn a_malformed_listing_is_refused() {
        for value in ["shop", "Shop=db", "shop=*", "shop=db web", "=db", "a.b=db"] {
            assert!(listing(&[value]).is_err(), "{value}");
        }
    }

    #[test]
    fn an_image_that_compose_has_built_names_no_service() {
        let labels = [(PROJECT_LABEL, "shop"), (SERVICE_LABEL, "web")];
        let mut labels =
            BTreeMap::from(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
        assert_eq!(Service::from_labels(&labels), None);

        labels.insert(ONE_OFF_LABEL.to_owned(), "False".to_owned());
        assert_eq!(Service::from_labels(&labels), Some(service("shop", "web")));
    }

    #[test]
    fn only_a_short_name_of_two_projects_is_ambiguous() {
        let names = BTreeMap::from([
            ("a", BTreeSet::from(["db", "db.shop"])),
            ("b", BTreeSet::from(["db", "db.blog"])),
            ("c", BTreeSet::from(["web", "web.shop"])),
            ("replica", BTreeSet::from(["web", "web.shop"])),
            ("listed", BTreeSet::from(["web.wiki"])),
        ]);
        let local = BTreeMap::from(["a", "c"].map(|id| (id.to_owned(), "shop".to_owned())));

        let expected = BTreeMap::from([("db", BTreeSet::from(["blog", "shop"]))]);
        assert_eq!(ambiguous_names(&names, &local), expected);
        assert!(ambiguous_names(&names, &BTreeMap::new()).is_empty());
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn an_accepted_listing_has_only_plain_names(value in "[a-cA=, *._é-]{0,12}") {
            for (project, services) in listing(&[&value]).unwrap_or_default().projects() {
                prop_assert!(is_project(project) && services.iter().all(|name| is_service(name)));
            }
        }
    }
}
