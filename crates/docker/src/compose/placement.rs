//! Which hosts run each service of a project, as the project's directory says it (docs/internals/compose.md#the-files).
//!
//! ```text
//!   compose.yaml ─► /run/weft/compose.yaml ─► .weft/HOST.yaml ◄─ weft compose ◄─► .weft/placement.json
//!    same on all     written by the daemon     same on all
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{FILE_NAMES, FILES_LABEL, OVERRIDE_NAMES, OWN_NAME, WORKING_DIR_LABEL, is_service};
use crate::network::options::Refusal;

/// The name of the file with the [`PlacementFile`].
pub const PLACEMENT_NAME: &str = "placement.json";
/// Stands in for a host's name in the file that changes nothing.
pub const WITHOUT_WEFT: &str = "without-weft";
/// The variable that names another file in place of the one that the daemon writes.
pub const VARIABLE: &str = "WEFT_COMPOSE";
/// The names of the daemon's files in its run directory: the one that selects the host's file, and the variables for that.
pub const SELECTOR_NAME: &str = "compose.yaml";
/// See [`SELECTOR_NAME`].
pub const VARIABLES_NAME: &str = "compose.env";
/// The variable with the name of the host's driver for named networks.
pub const DRIVER_VARIABLE: &str = "WEFT_DRIVER";
/// The size limit of a [`PlacementFile`], in bytes.
pub const FILE_BYTES_MAX: usize = 1 << 20;

const DIRECTORY: &str = ".weft";
const HOST_BYTES_MAX: usize = 200;

/// The hosts of each service. A service without any runs nowhere.
pub type ServiceHosts = BTreeMap<String, BTreeSet<String>>;

/// The placement of a project.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementFile {
    /// The hosts of each service.
    pub services: ServiceHosts,
    /// The hosts that may deploy the project, and run none of its services.
    pub idle: BTreeSet<String>,
}

impl PlacementFile {
    /// Parses the file's text.
    pub fn parse(text: &str) -> Result<Self, String> {
        let file: Self = serde_json::from_str(text).map_err(|error| error.to_string())?;
        if let Some(name) = file.services.keys().find(|name| !is_service(name)) {
            return Err(format!("{name:?} is no service's name"));
        }
        if let Some(name) = file.hosts().into_iter().find(|name| !is_host(name)) {
            return Err(format!("{name:?} is no host's name"));
        }
        Ok(file)
    }

    /// Returns the file's text. Each service has a line of its own, so that changes of different services merge.
    pub fn to_text(&self) -> String {
        let list = |names: &BTreeSet<String>| Value::from_iter(names.iter().cloned());
        let line = |(service, hosts): (&String, _)| {
            format!("    {}: {}", Value::from(service.as_str()), list(hosts))
        };
        let lines = Vec::from_iter(self.services.iter().map(line)).join(",\n");
        format!(
            "{{\n  \"services\": {{\n{lines}\n  }},\n  \"idle\": {}\n}}\n",
            list(&self.idle)
        )
    }

    /// Returns all hosts.
    pub fn hosts(&self) -> BTreeSet<&str> {
        let busy = self.services.values().flatten();
        busy.chain(&self.idle).map(String::as_str).collect()
    }

    /// Returns the services of a host.
    pub fn services_of(&self, host: &str) -> BTreeSet<String> {
        let own = self.services.iter();
        let own = own.filter(|(_, hosts)| hosts.contains(host));
        own.map(|(service, _)| service.clone()).collect()
    }

    /// Applies a change of the services. A host that loses its last one becomes idle, because it goes on deploying.
    pub fn change(&mut self, change: impl FnOnce(&mut ServiceHosts)) {
        self.idle = self.hosts().into_iter().map(str::to_owned).collect();
        change(&mut self.services);
        for host in self.services.values().flatten() {
            self.idle.remove(host);
        }
    }
}

/// Parses several words like [`parse_assignment`].
pub fn parse_assignments(words: &[String]) -> Result<ServiceHosts, Refusal> {
    let mut services = ServiceHosts::new();
    for word in words {
        let (service, hosts) = parse_assignment(word)?;
        if services.insert(service.clone(), hosts).is_some() {
            return Err(Refusal {
                cause: format!("the service {service:?} is named twice"),
                hint: format!("for several hosts, write {service}=HOST,HOST"),
            });
        }
    }
    Ok(services)
}

/// Parses `SERVICE=HOST,...`.
pub fn parse_assignment(word: &str) -> Result<(String, BTreeSet<String>), Refusal> {
    let Some((service, hosts)) = word.split_once('=') else {
        return Err(Refusal {
            cause: format!("{word:?} names no host, but other services do"),
            hint: format!("write {word}=HOST"),
        });
    };
    let hosts = hosts.split(',').filter(|host| !host.is_empty());
    let hosts = BTreeSet::from_iter(hosts.map(str::to_owned));
    hosts.iter().try_for_each(|host| check_host(host))?;
    Ok((service.to_owned(), hosts))
}

/// Fails unless a host can have a file.
pub fn check_host(name: &str) -> Result<(), Refusal> {
    is_host(name).ok_or_else(|| Refusal {
        cause: format!("{name:?} cannot be the name of a host in a placement"),
        hint: "use the nickname that 'weft status' shows; if that has other characters than letters, digits, - . and _, change it"
            .to_owned(),
    })
}

fn is_host(name: &str) -> bool {
    is_service(name) && name.len() <= HOST_BYTES_MAX && name != WITHOUT_WEFT
}

/// Returns the name of a host's file.
pub fn file_of(host: &str) -> String {
    format!("{host}.yaml")
}

/// Returns the directory of a project's placement, relative to the project's. Several projects may share that, and differ in
/// their last file, so a file with an unusual name has a directory of its own.
pub fn directory_for<'a>(files: impl DoubleEndedIterator<Item = &'a Path>) -> String {
    let is_usual = |name: &&str| {
        FILE_NAMES.contains(name) || OVERRIDE_NAMES.contains(name) || *name == OWN_NAME
    };
    let mut names = files.filter_map(|path| path.file_name()?.to_str());
    match names.rfind(|name| !is_usual(name)) {
        None => DIRECTORY.to_owned(),
        Some(name) => {
            let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
            let is_odd = |c: char| !c.is_ascii_alphanumeric() && c != '-';
            format!("{DIRECTORY}/{}", stem.replace(is_odd, "_"))
        }
    }
}

/// Returns the path of the placement of a container's project, by the container's labels.
pub fn path_for(labels: &BTreeMap<String, String>) -> Option<PathBuf> {
    let directory = directory_for(labels.get(FILES_LABEL)?.split(',').map(Path::new));
    let project = Path::new(labels.get(WORKING_DIR_LABEL)?);
    Some(project.join(directory).join(PLACEMENT_NAME))
}

/// Returns the YAML document that makes Compose read the host's file in `directory`. It must be a document of its own, because
/// only then does that file override the user's lines.
pub fn inclusion(directory: &str) -> String {
    format!(
        "# Each host reads its own file in {directory}. To run this project without Weft, put this line into .env:\n\
         # {VARIABLE}={directory}/{}\n\
         include:\n  \
         - path: ${{{VARIABLE}:-${{WEFT_RUN_DIR:-/run/weft}}/{SELECTOR_NAME}}}\n    \
         project_directory: {directory}\n",
        file_of(WITHOUT_WEFT)
    )
}

/// Returns the text of the daemon's file that selects its host's file, unless its name cannot be that of a file.
pub fn selector(host: &str, run_directory: &Path) -> Option<String> {
    let variables = run_directory.join(VARIABLES_NAME);
    let variables = Value::from(variables.to_str()?.replace('$', "$$"));
    is_host(host).then(|| {
        format!(
            "include:\n  - path: \"{}\"\n    env_file: {variables}\n",
            file_of(host)
        )
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn placed(words: &str) -> PlacementFile {
        let mut file = PlacementFile::default();
        for word in words.split(' ') {
            file.change(|services| services.extend(parse_assignment(word)));
        }
        file
    }

    #[test]
    fn a_host_that_loses_its_services_keeps_its_file() {
        let file = placed("db=a web=b,c db=b");
        assert_eq!(file.hosts(), ["a", "b", "c"].into());
        assert_eq!(file.idle, ["a".to_owned()].into());
        assert_eq!(file.services_of("b").len(), 2);
        assert!(placed("db=a db=b db=a,b").idle.is_empty());
    }

    #[test]
    fn a_hosts_name_cannot_lead_out_of_the_directory() {
        for word in ["db=../x", "db=a b", "db=without-weft", "db"] {
            assert!(parse_assignment(word).is_err(), "{word}");
        }
        assert!(parse_assignments(&["db=a".to_owned(), "db=b".to_owned()]).is_err());
        assert!(PlacementFile::parse(r#"{"idle":["/etc/x"]}"#).is_err());
        assert_eq!(selector("a/b", Path::new("/run/weft")), None);
    }

    #[test]
    fn projects_in_one_directory_have_separate_placements() {
        let directory = |files: &str| directory_for(files.split(',').map(Path::new));
        assert_eq!(directory("/a/compose.yaml,/a/compose.weft.yaml"), ".weft");
        assert_eq!(
            directory("compose.yaml,compose.prod.yml,compose.override.yaml"),
            ".weft/compose_prod"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_placement_is_read_as_it_was_written(words in "[ab]=[a-c,/\"]{0,4}( [ab]=[a-c,]{0,4}){0,3}") {
            let file = placed(&words);
            prop_assert_eq!(PlacementFile::parse(&file.to_text()), Ok(file));
        }
    }
}
