//! Turns a live DaemonSet into the one that replaces it. What Weft does not need to change stays as the operator set it.
//!
//! Weave Net's service account and permissions stay in the cluster. They include all that Weft needs, except to record
//! Events and to read the ranges of Services.

use serde_json::{Value, json};

use super::installers;
use super::live::{Error, Live};
use super::objects::{
    CONTAINER, DEFAULT_IMAGE, Options, items_of, mount_node, names, no_requests,
    overlapping_update, put, retain, run_weft,
};
use crate::model::{NAME, NAMESPACE, settings};

/// Weave Net's containers besides the main one, and those that [`undo`] adds.
const DROPPED: [&str; 4] = [NPC, "weave-init", UNDO, RELEASE];
const NPC: &str = "weave-npc";
const UNDO: &str = "weft-undo";
const RELEASE: &str = "weft-release-policy";
/// A flag of both `weave-npc` and Weft.
const ALLOW_MULTICAST: &str = "--allow-mcast";
/// The `minReadySeconds` of Weave Net, and of releases before 0.5.0.
const FORMER_MIN_READY_SECS: u64 = 5;

/// Returns the DaemonSet that replaces Weave Net's, or an older one of Weft.
pub fn replacement(live: &Live, options: &Options) -> Result<Value, Error> {
    let mut set = cleaned(live);
    let mut container = main_container(live)?.clone();
    let is_weft = is_weft(&container);
    if !is_weft {
        inherit_policy_flags(live, &mut container);
        installers::remove_commands(&mut container);
        if options.range.is_some() || options.secret.is_some() {
            return Err(Error(
                "a migration keeps the address range and the passphrase, because both programs share one network: \
                 remove --ipalloc-range and --secret".to_owned(),
            ));
        }
    } else if options.secret.is_some()
        && names(&container["env"]).any(|name| name.ends_with("_PASSWORD"))
    {
        retain(&mut container["env"], |variable| {
            variable["name"] != "WEAVE_PASSWORD" && variable["name"] != "WEFT_PASSWORD"
        });
    }

    // The readiness probe takes the place of this default.
    if set["spec"]["minReadySeconds"] == FORMER_MIN_READY_SECS {
        set["spec"]["minReadySeconds"] = 0.into();
    }

    // A new pod cannot start beside Weave Net's, or beside one that has the same host ports.
    let has_ports = items_of(&container["ports"]).next().is_some();
    if !is_weft || has_ports {
        stop_overlap(&mut set);
    } else if has_inherited_defaults(live, &container) {
        container["resources"]["requests"] = no_requests();
        set["spec"]["updateStrategy"] = overlapping_update();
    }

    let pod = &mut set["spec"]["template"]["spec"];
    run_weft(pod, &mut container, options);
    retain(&mut container["env"], |variable| !is_obsolete(variable));
    put(&mut pod["containers"], container);

    for list in ["containers", "initContainers"] {
        if let Some(containers) = pod.get_mut(list) {
            retain(containers, |container| {
                !DROPPED.iter().any(|name| container["name"] == *name)
            });
        }
    }
    drop_unused_volumes(pod);
    Ok(set)
}

/// Returns what the operator should know before the [`replacement`] of Weave Net's DaemonSet is applied.
pub fn notices(live: &Live) -> Result<Vec<String>, Error> {
    let container = main_container(live)?;
    if is_weft(container) {
        return Ok(Vec::new());
    }

    let pod = &live.daemon_set["spec"]["template"]["spec"];
    let all = names(&pod["initContainers"]).chain(names(&pod["containers"]));
    let others = all.filter(|name| *name != CONTAINER && !DROPPED.contains(name));

    let mut notices = installers::removed_commands(container);
    notices.extend(others.map(installers::kept_container));
    notices.extend(installers::unseen_passphrase(container));
    Ok(notices)
}

/// Returns Weave Net's saved DaemonSet with a first container that gives each node's state back to it, and one that
/// removes Weft's policy rules once `weave-npc` has its own.
pub fn undo(saved: &Live, options: &Options) -> Result<Value, Error> {
    let mut set = cleaned(saved);
    let main = main_container(saved)?;
    if is_weft(main) {
        return Err(Error("this DaemonSet runs Weft: give the one of Weave Net that was saved before the migration".to_owned()));
    }
    stop_overlap(&mut set);

    let is_needed = |variable: &&Value| {
        ["DB_PREFIX", "HOST_ROOT", "WEAVE_NO_FASTDP"]
            .iter()
            .any(|name| variable["name"] == *name)
    };
    let mut container = json!({
        "name": UNDO,
        "image": options.image.as_deref().unwrap_or(DEFAULT_IMAGE),
        "imagePullPolicy": "IfNotPresent",
        "command": ["weft", "kube", "restore-weave"],
        "securityContext": {"privileged": true},
        "env": Vec::from_iter(items_of(&main["env"]).filter(is_needed)),
        "volumeMounts": main["volumeMounts"],
    });
    let pod = &mut set["spec"]["template"]["spec"];
    mount_node(pod, &mut container, options);

    if policy_controller(saved).is_some() {
        container["command"] = json!(["weft", "kube", "restore-weave", "--keep-policy"]);
        put(
            &mut pod["containers"],
            json!({
                "name": RELEASE,
                "image": container["image"],
                "imagePullPolicy": "IfNotPresent",
                "command": ["weft", "kube", "release-policy"],
                "securityContext": {"privileged": true},
                "volumeMounts": [{"name": "xtables-lock", "mountPath": "/run/xtables.lock"}],
            }),
        );
    }

    let others = items_of(&pod["initContainers"])
        .filter(|other| other["name"] != UNDO)
        .cloned();
    pod["initContainers"] = [container].into_iter().chain(others).collect();
    Ok(set)
}

/// Returns the arguments that the daemon would get, as far as the DaemonSet itself has them.
pub fn daemon_arguments(live: &Live) -> Result<Vec<String>, Error> {
    let container = main_container(live)?;
    // Kubernetes replaces `$(NAME)` by the value of a variable.
    let literal = |value: &Value| {
        value
            .as_str()
            .filter(|text| !text.is_empty() && !text.contains("$("))
            .map(str::to_owned)
    };
    let variable = |name: &str| {
        let definitions = items_of(&container["env"]).filter(|entry| entry["name"] == name);
        literal(&definitions.last()?["value"])
    };

    let given = Option::<Vec<String>>::from_iter(items_of(&container["args"]).map(literal));
    Ok(settings::daemon_arguments(
        &variable,
        &given.unwrap_or_default(),
    ))
}

fn main_container(live: &Live) -> Result<&Value, Error> {
    let mut containers = items_of(&live.daemon_set["spec"]["template"]["spec"]["containers"]);
    let container = containers.find(|container| container["name"] == CONTAINER);
    let container = container.ok_or_else(|| {
        Error(format!(
            "the DaemonSet {NAME} has no container named {CONTAINER}"
        ))
    })?;

    if is_weft(container) || installers::only_launches(&container["command"]) {
        return Ok(container);
    }
    Err(Error(format!(
        "the container {CONTAINER} has a command of its own, which would be lost: move its settings to variables or to 'args'"
    )))
}

/// Weave Net takes an empty passphrase for none, whereas Weft refuses it.
fn is_obsolete(variable: &Value) -> bool {
    let is_empty =
        variable["valueFrom"].is_null() && variable["value"].as_str().is_none_or(str::is_empty);
    variable["name"] == "INIT_CONTAINER" || variable["name"] == "WEAVE_PASSWORD" && is_empty
}

fn is_weft(container: &Value) -> bool {
    container["command"][0] == "weft"
}

fn policy_controller(live: &Live) -> Option<&Value> {
    items_of(&live.daemon_set["spec"]["template"]["spec"]["containers"])
        .find(|container| container["name"] == NPC)
}

/// Gives the main container those flags of `weave-npc` that mean something to Weft.
fn inherit_policy_flags(live: &Live, container: &mut Value) {
    let words = policy_controller(live).into_iter();
    let words = words.flat_map(|npc| items_of(&npc["command"]).chain(items_of(&npc["args"])));
    let mut words = words.filter_map(Value::as_str);

    let mut flags = Vec::new();
    while let Some(word) = words.next() {
        flags.extend(match word.split_once('=') {
            Some((ALLOW_MULTICAST, _)) => Some(word.to_owned()),
            Some(("--metrics-addr", address)) => Some(format!("--npc-metrics-addr={address}")),
            None if word == "--metrics-addr" => words
                .next()
                .map(|address| format!("--npc-metrics-addr={address}")),
            Some(_) | None => None,
        });
    }

    // Weave Net lets multicast pass all policies by default, and pods may rely on that.
    if policy_controller(live).is_some()
        && !flags.iter().any(|flag| flag.starts_with(ALLOW_MULTICAST))
    {
        flags.push(ALLOW_MULTICAST.to_owned());
    }

    if !flags.is_empty() {
        let own = items_of(&container["args"]).cloned();
        container["args"] = flags.into_iter().map(Value::from).chain(own).collect();
    }
}

/// Returns the DaemonSet without what the API server and `kubectl apply` have added.
fn cleaned(live: &Live) -> Value {
    let mut set = json!({
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": NAME, "namespace": NAMESPACE},
        "spec": live.daemon_set["spec"],
    });

    let is_generated = |key: &str| {
        key.ends_with("/last-applied-configuration") || key.starts_with("deprecated.daemonset.")
    };
    for field in ["labels", "annotations"] {
        let mut entries = live.daemon_set["metadata"][field]
            .as_object()
            .cloned()
            .unwrap_or_default();
        entries.retain(|key, _| !is_generated(key));
        if !entries.is_empty() {
            set["metadata"][field] = entries.into();
        }
    }
    set
}

/// Returns whether the requests and the update strategy are still the defaults of Weave Net or of a release before 0.5.0, and
/// nothing else keeps two pods from sharing a node.
fn has_inherited_defaults(live: &Live, container: &Value) -> bool {
    let spec = &live.daemon_set["spec"];
    let pod = &spec["template"]["spec"];
    let all = items_of(&pod["containers"]).chain(items_of(&pod["initContainers"]));
    let min_ready_secs = spec["minReadySeconds"].as_u64().unwrap_or(0);
    // An operator's own container may need room or a port, and their own `minReadySeconds` could make the update hang.
    if all.count() > 1 || ![0, FORMER_MIN_READY_SECS].contains(&min_ready_secs) {
        return false;
    }

    let limits = &spec["updateStrategy"]["rollingUpdate"];
    let has_wefts_strategy = limits["maxSurge"] == 1 || limits["maxUnavailable"] == 2;
    let requests = &container["resources"]["requests"];
    if *requests == json!({"cpu": "50m", "memory": "64Mi"}) {
        return has_wefts_strategy;
    }

    // Until a migration is complete, some nodes have Weave Net's pod.
    *requests == json!({"cpu": "50m"})
        && (has_wefts_strategy || limits["maxUnavailable"] == 1)
        && is_rolled_out(live)
}

/// Returns whether every node has a pod of the current template.
fn is_rolled_out(live: &Live) -> bool {
    let status = &live.daemon_set["status"];
    status["updatedNumberScheduled"].is_number()
        && status["updatedNumberScheduled"] == status["desiredNumberScheduled"]
        && status["observedGeneration"] == live.daemon_set["metadata"]["generation"]
}

/// Makes an update end a node's pod before it starts the next. Any strategy that does so already stays.
fn stop_overlap(set: &mut Value) {
    let strategy = &mut set["spec"]["updateStrategy"];
    if strategy["type"] != "OnDelete" && strategy["rollingUpdate"]["maxUnavailable"] == 0 {
        // A node that is switched off counts as one of the two.
        *strategy =
            json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": 2}});
    }
}

fn drop_unused_volumes(pod: &mut Value) {
    let containers = items_of(&pod["containers"]).chain(items_of(&pod["initContainers"]));
    let used = containers.flat_map(|container| {
        names(&container["volumeMounts"]).chain(names(&container["volumeDevices"]))
    });
    let used = Vec::from_iter(used.map(Value::from));
    retain(&mut pod["volumes"], |volume| used.contains(&volume["name"]));
}
