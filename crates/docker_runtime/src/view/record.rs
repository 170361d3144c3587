//! The stored record of one Docker network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use daemon::runtime::WantedNetwork;
use docker::network::Network;
use docker::network::options::{self, Options};
use docker::options::PluginOptions;
use platform::store::{Store, StoreError};
use policy::containers::{Keys, is_meant_as_key, resembles_key, select_network_keys};
use serde::{Deserialize, Serialize};
use wire::quote::printable;

/// The name of the record with the options that the Engine gives to new bridges.
pub(crate) const BRIDGE_DEFAULTS: &str = "docker_bridge_defaults";
/// The name of the record with the ids of the networks that [`migrate`] has read.
const MIGRATED: &str = "docker_migrated_networks";
/// What precedes a network's id in the name of its record.
const ROW_PREFIX: &str = "docker_network/";

/// What Weft knows of a network. None of it changes while the network exists.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NetworkRecord {
    /// Its name and its driver. The Engine tells a driver neither, so they are empty until it has been asked.
    pub(crate) name: String,
    pub(crate) driver: String,
    /// Whether the driver is one of Weft's.
    pub(crate) is_own: bool,
    pub(crate) is_internal: bool,
    /// Whether Docker gives its containers IPv6 addresses.
    pub(crate) has_ipv6: bool,
    /// The options of its driver.
    pub(crate) options: Options,
    /// Its options of network policy. They are absent for a network that a release without policy has recorded.
    pub(crate) rules: Option<Rules>,
    /// Its pool, if it has the driver `weft` and has been listed.
    pub(crate) pool: Option<NamedPool>,
    /// Whether its containers get their default route over Weft's interface. Networks from before 0.6.0 keep Docker's.
    pub(crate) has_default_route: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Rules {
    /// The options that apply to all containers of the network.
    pub(crate) keys: Keys,
    /// Why the options are invalid or misplaced. Docker shows a driver only some of them when it creates the network.
    pub(crate) slip: Option<String>,
}

/// The pool of a named network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NamedPool {
    /// The subnet as Docker has it.
    pub(crate) pool: String,
    pub(crate) gateway: Option<Ipv4Addr>,
    /// A hash of the network's rules, and of whether it is internal.
    pub(crate) settings: u32,
}

impl NetworkRecord {
    /// Converts the Engine's description. The `former` record has what only a driver learns.
    pub(super) fn of(
        network: &Network,
        plugin: Option<&PluginOptions>,
        former: Option<&Arc<Self>>,
    ) -> Self {
        let is_named =
            plugin.and_then(PluginOptions::named_driver).as_ref() == Some(&network.driver);
        Self {
            name: network.name.clone(),
            driver: network.driver.clone(),
            is_own: plugin.is_some_and(|plugin| plugin.drivers().contains(&network.driver)),
            is_internal: network.internal,
            has_ipv6: network.enable_ipv6,
            options: network.options.clone().unwrap_or_default(),
            rules: Some(Rules::of(network)),
            pool: NamedPool::of(network).filter(|_| is_named),
            // An older network has had its record since the upgrade. One without has outlasted a reset.
            has_default_route: former.map_or(is_named, |former| former.has_default_route),
        }
    }

    pub(super) const fn is_described(&self) -> bool {
        !self.driver.is_empty()
    }

    /// Returns its name, if it has the driver `weft`.
    pub(crate) fn shared_name(&self) -> Option<&str> {
        self.pool.as_ref().map(|_| self.name.as_str())
    }

    /// Returns the options of network policy for all its containers. Fails if none may start on it.
    pub(crate) fn policy_keys(&self) -> Result<Keys, String> {
        let Rules { keys, slip } = self.rules.clone().unwrap_or_default();
        slip.map_or(Ok(keys), |slip| {
            Err(format!("the network must be created again: {slip}"))
        })
    }
}

impl Rules {
    fn of(network: &Network) -> Self {
        let keys = select_network_keys(network.options.clone().unwrap_or_default());
        let misplaced = || {
            let place = find_misplaced(network)?;
            Some(format!(
                "{place} would have no effect: give rules with -o, or in Compose as driver_opts"
            ))
        };
        Self {
            slip: keys.as_ref().err().cloned().or_else(misplaced),
            keys: keys.unwrap_or_default(),
        }
    }
}

impl NamedPool {
    fn of(network: &Network) -> Option<Self> {
        // A Compose file's IPv6 subnet remains in the description of a network without IPv6.
        let mut pools = network.ipam.config.iter().flatten();
        let pool = pools.find(|pool| !pool.subnet.contains(':'))?;
        let mut rules = network.options.clone().unwrap_or_default();
        rules.retain(|key, _| resembles_key(key));
        Some(Self {
            pool: pool.subnet.clone(),
            gateway: pool.gateway(),
            settings: WantedNetwork::hash_settings(&rules, network.internal),
        })
    }
}

/// Names a label or an IPAM option of a network that is meant as an option of policy.
pub(crate) fn find_misplaced(network: &Network) -> Option<String> {
    let find = |place: &str, all: Option<&Keys>| {
        let name = all?.keys().find(|name| is_meant_as_key(name))?;
        Some(format!("the {place} {}", printable(name)))
    };
    find("label", network.labels.as_ref())
        .or_else(|| find("IPAM option", network.ipam.options.as_ref()))
}

/// Stores records by their networks' ids, and removes those that are `None`.
pub(super) fn save(store: &Store, changes: &[(String, Option<Arc<NetworkRecord>>)]) {
    let mut batch = store.batch();
    for (id, record) in changes {
        let name = format!("{ROW_PREFIX}{id}");
        match record {
            Some(record) => batch.put(&name, &**record),
            None => batch.remove(&name),
        }
    }
    store.commit_eventually(&batch);
}

/// Reads the stored records.
pub(super) fn load(store: &Store) -> Result<BTreeMap<String, Arc<NetworkRecord>>, StoreError> {
    migrate(store)?;
    let mut records = BTreeMap::new();
    for (name, _) in store.rows(ROW_PREFIX)? {
        let id = name.trim_prefix(ROW_PREFIX).to_owned();
        records.insert(id, Arc::new(store.get(&name)?.unwrap_or_default()));
    }
    Ok(records)
}

/// Reads each network once from the three records of releases up to 0.5.0. Those stay, for a return to that release.
fn migrate(store: &Store) -> Result<(), StoreError> {
    #[derive(Deserialize)]
    struct Former<T> {
        #[serde(default)]
        name: String,
        is_internal: bool,
        #[serde(flatten)]
        rest: T,
    }
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Policies {
        networks: BTreeMap<String, Former<Rules>>,
        default_port_address: Option<IpAddr>,
    }

    let names = [
        "docker_networks",
        "docker_network_policies",
        "docker_named_networks",
    ];
    let multicast: BTreeMap<String, bool> = store.get(names[0])?.unwrap_or_default();
    let policies: Policies = store.get(names[1])?.unwrap_or_default();
    let named: BTreeMap<String, Former<NamedPool>> = store.get(names[2])?.unwrap_or_default();

    let mut records = BTreeMap::<String, NetworkRecord>::new();
    for (id, is_on) in multicast {
        let options = &mut records.entry(id).or_default().options;
        options.insert(options::MULTICAST.to_owned(), is_on.to_string());
    }
    for (id, former) in policies.networks {
        let record = records.entry(id).or_default();
        record.is_internal = former.is_internal;
        record.rules = Some(former.rest);
    }
    for (id, former) in named {
        let record = records.entry(id).or_default();
        record.name = former.name;
        record.is_internal = former.is_internal;
        record.pool = Some(former.rest);
    }

    let mut migrated: BTreeSet<String> = store.get(MIGRATED)?.unwrap_or_default();
    records.retain(|id, _| migrated.insert(id.clone()));
    if records.is_empty() {
        return Ok(());
    }

    let mut batch = store.batch();
    batch.put(MIGRATED, &migrated);
    for (id, record) in records {
        let name = format!("{ROW_PREFIX}{id}");
        // A record from before a return to 0.5.0 says more.
        if store.get::<NetworkRecord>(&name)?.is_none() {
            batch.put(
                &name,
                &NetworkRecord {
                    is_own: true,
                    ..record
                },
            );
        }
    }
    if let Some(address) = policies.default_port_address {
        batch.put(
            BRIDGE_DEFAULTS,
            &BTreeMap::from([(options::HOST_BINDING, address)]),
        );
    }
    store.commit_eventually(&batch);
    Ok(())
}

#[cfg(test)]
mod tests {
    use lab::scratch::Scratch;
    use serde_json::json;

    use super::*;

    #[test]
    fn the_three_records_of_earlier_releases_become_one_for_each_network() {
        let directory = Scratch::new("docker-records");
        let store = Store::open(directory.path()).unwrap();
        let rules =
            json!({"keys": {"weft.network.egress": "dns"}, "is_internal": true, "slip": null});
        let pool = json!({"name": "shop", "pool": "0.0.0.0/0", "gateway": "0.1.2.3", "is_internal": true, "settings": 7});
        for (name, value) in [
            ("docker_networks", json!({"a": false, "b": true})),
            (
                "docker_network_policies",
                json!({"networks": {"a": rules}, "default_port_address": "127.0.0.1"}),
            ),
            ("docker_named_networks", json!({"a": pool})),
        ] {
            store.put(name, &value).unwrap();
        }

        let records = load(&store).unwrap();
        let (shop, old) = (&records["a"], &records["b"]);
        assert_eq!(shop.shared_name(), Some("shop"));
        assert_eq!(shop.policy_keys().unwrap()["weft.network.egress"], "dns");
        assert_eq!(shop.pool.as_ref().unwrap().settings, 7);
        assert!(shop.is_own && shop.is_internal && !shop.has_default_route);
        assert_eq!(
            (options::multicast(&old.options), &old.rules),
            (Ok(true), &None)
        );
        let defaults: Options = store.get(BRIDGE_DEFAULTS).unwrap().unwrap();
        assert_eq!(defaults[options::HOST_BINDING], "127.0.0.1");

        save(&store, &[("b".to_owned(), None)]);
        assert_eq!(Vec::from_iter(load(&store).unwrap().into_keys()), ["a"]);
        let former: Option<serde_json::Value> = store.get("docker_named_networks").unwrap();
        assert_eq!(former, Some(json!({"a": pool})));
    }
}
