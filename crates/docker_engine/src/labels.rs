//! The labels of Docker's containers that are meant for network policy.

use docker::container::{HEALTH_LABEL, is_known_label};
use docker::rewrite::Image;
use policy::containers::{Keys, has_rule_list, resembles_label, select_keys};
use wire::quote::printable;

use crate::client::{Docker, DockerError};

/// Picks the options of network policy from labels. A label that is meant for Weft, but unknown, is an error.
pub fn select_labels(mut labels: Keys) -> Result<Keys, String> {
    labels.retain(|name, _| !is_known_label(name));
    match labels.keys().find(|name| name.starts_with("weft.dns")) {
        Some(name) => Err(format!(
            "unknown label {}: write {HEALTH_LABEL}",
            printable(name)
        )),
        None => select_keys(labels, true),
    }
}

/// Returns the labels of an existing container that ask something of network policy, or may be meant to. Of those of
/// its image, only rules count, because an image must not weaken the policy. An empty label removes an image's rules.
pub async fn labels_for_policy(
    docker: &Docker,
    image: &str,
    labels: &Keys,
) -> Result<Keys, DockerError> {
    let mut labels = labels.clone();
    labels.retain(|name, _| resembles_label(name) && !is_known_label(name));
    if select_labels(labels.clone()).is_ok_and(|keys| keys.is_empty()) {
        return Ok(Keys::new());
    }

    let image = find_image(docker, image).await?;
    labels.retain(|name, value| match image.label(name) {
        Some(_) if has_rule_list(name) => !value.is_empty(),
        inherited => inherited != Some(value),
    });
    Ok(labels)
}

/// Returns the image of a container. One that has been removed has no labels.
pub async fn find_image(docker: &Docker, id: &str) -> Result<Image, DockerError> {
    match docker.describe_image(id).await {
        Err(DockerError::NoSuchImage(_)) => Ok(Image::default()),
        described => Ok(Image::parse(&described?)?),
    }
}
