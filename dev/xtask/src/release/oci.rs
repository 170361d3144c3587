//! The images of all architectures under one name, as an archive in the OCI image layout.

use std::fs;
use std::path::{Path, PathBuf};

use lab::Outcome;
use lab::program::{command, output};

use crate::package::image::Image;
use crate::package::tree::{Tree, VERSION, about};
use crate::pins::sha256;

pub(super) const FILE: &str = "weft-image.tar";
const MEDIA: &str = "application/vnd.oci.image";

/// Writes the archive into a directory, and returns its path.
pub(super) fn save(images: &[Image<'_>], repository: &str, into: &Path) -> Outcome<PathBuf> {
    let first = images.first().ok_or("there is no image")?;
    let layout = Tree::new(first.parts.0.with_file_name("oci"))?;

    let mut manifests = Vec::new();
    for image in images {
        let parts = image.parts.branch("blobs")?;
        output(command("gzip").arg("-9n").arg(parts.0.join("layer.tar")))?;
        let config = add(&layout, &parts.0.join("config.json"), "config.v1+json")?;
        let layer = add(&layout, &parts.0.join("layer.tar.gz"), "layer.v1.tar+gzip")?;
        let manifest = format!(
            r#"{{"schemaVersion":2,"mediaType":"{MEDIA}.manifest.v1+json","config":{{{config}}},"layers":[{{{layer}}}]}}"#
        );
        let manifest = add(
            &layout,
            &parts.write("manifest", manifest)?,
            "manifest.v1+json",
        )?;
        let architecture = image.origin.architecture.name();
        manifests.push(format!(
            r#"{{{manifest},"platform":{{"os":"linux","architecture":"{architecture}"}}}}"#
        ));
    }

    let all = layout.write("all", index(&manifests.join(",")))?;
    let all = add(&layout, &all, "index.v1+json")?;
    let name = qualified(repository);
    let named = format!(
        r#"{{{all},"annotations":{{"io.containerd.image.name":"{name}:{VERSION}","org.opencontainers.image.ref.name":"{VERSION}"}}}}"#
    );

    layout.write("index.json", index(&named))?;
    layout.write("oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#)?;

    let file = into.join(FILE);
    layout.pack(first.origin, &file).map(|()| file)
}

fn index(manifests: &str) -> String {
    format!(
        r#"{{"schemaVersion":2,"mediaType":"{MEDIA}.index.v1+json","manifests":[{manifests}]}}"#
    )
}

/// Moves a file into the layout, and returns the members of its descriptor.
fn add(layout: &Tree, file: &Path, kind: &str) -> Outcome<String> {
    let digest = sha256(file)?;
    let size = about(file, fs::metadata(file))?.len();
    about(
        file,
        fs::rename(file, layout.place(&format!("blobs/sha256/{digest}"))?),
    )?;
    Ok(format!(
        r#""mediaType":"{MEDIA}.{kind}","digest":"sha256:{digest}","size":{size}"#
    ))
}

/// Returns a repository's name as a kubelet asks containerd for it.
fn qualified(repository: &str) -> String {
    match repository.split_once('/') {
        None => format!("docker.io/library/{repository}"),
        Some((host, _)) if host == "localhost" || host.contains(['.', ':']) => {
            repository.to_owned()
        }
        Some(_) => format!("docker.io/{repository}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_without_a_registry_is_on_docker_hub() {
        assert_eq!(qualified("weft"), "docker.io/library/weft");
        assert_eq!(qualified("a/weft"), "docker.io/a/weft");
        for name in ["example.org/a/weft", "registry:5000/weft", "localhost/weft"] {
            assert_eq!(qualified(name), name);
        }
    }
}
