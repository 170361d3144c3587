//! The three kinds of object that network policy follows.

use std::sync::Arc;

use policy::object::{Metadata, NamespaceObject, PodObject, PolicyObject};
use policy::{Labels, Pod, Policy};

use crate::watch::Resource;

fn key(metadata: &Metadata) -> String {
    format!("{}/{}", metadata.namespace, metadata.name)
}

impl Resource for PodObject {
    type Item = Arc<Pod>;
    const PATH: &str = "/api/v1/pods";
    const COUNT_MAX: usize = 600_000;

    fn version(&self) -> &str {
        &self.metadata.resource_version
    }

    fn entry(self) -> (String, Option<Arc<Pod>>) {
        (key(&self.metadata), self.pod().map(Arc::new))
    }
}

impl Resource for NamespaceObject {
    type Item = Labels;
    const PATH: &str = "/api/v1/namespaces";
    const COUNT_MAX: usize = 40_000;

    fn version(&self) -> &str {
        &self.metadata.resource_version
    }

    fn entry(self) -> (String, Option<Labels>) {
        (self.metadata.name.clone(), Some(self.labels()))
    }
}

impl Resource for PolicyObject {
    type Item = Arc<Policy>;
    const PATH: &str = "/apis/networking.k8s.io/v1/networkpolicies";
    const COUNT_MAX: usize = 600_000;

    fn version(&self) -> &str {
        &self.metadata.resource_version
    }

    fn entry(self) -> (String, Option<Arc<Policy>>) {
        (key(&self.metadata), Some(Arc::new(self.policy())))
    }
}
