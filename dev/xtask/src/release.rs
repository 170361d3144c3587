//! `cargo xtask release`: every file of a release page, for both architectures, in `target/dist/release`.

mod cluster;
mod notes;
mod oci;
mod rpm;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use lab::bundle::{Bundle, HELM, SYFT};
use lab::cargo::{find_tool, workspace_root};
use lab::program::{command, libraries, output};
use lab::{Outcome, setup};

use crate::architecture::Architecture;
use crate::emulated;
use crate::options::{Options, exit_code};
use crate::package::image::Image;
use crate::package::tree::{Origin, Tree, VERSION, about};
use crate::package::{self, IMAGE, check, deb, notices, system};
use crate::pins::Pins;
use crate::static_build::Profile;

/// The manifests, and the options of `weft kube manifest` that make each.
const MANIFESTS: [(&str, &[&str]); 2] = [
    ("weft-kubernetes-unencrypted.yaml", &["--no-encryption"]),
    ("weft-kubernetes-encrypted.yaml", &["--secret", "weft"]),
];

/// What the command line asks for.
#[derive(Debug, Default)]
struct Plan {
    /// The image's name without a tag.
    repository: String,
    /// The tag that is being published.
    tag: Option<String>,
    /// Binaries that need not be built.
    given: Vec<(Architecture, PathBuf)>,
    is_checked: bool,
}

/// Builds the release, or updates the pinned packages.
pub(crate) fn run(arguments: &[&str]) -> ExitCode {
    let outcome = match arguments {
        ["--update-pins"] => Pins::current(&Architecture::ALL).and_then(|pins| pins.save()),
        _ => Plan::read(arguments).and_then(|plan| plan.run()),
    };
    exit_code("release", outcome.map(|()| true))
}

impl Plan {
    fn read(arguments: &[&str]) -> Outcome<Self> {
        let mut plan = Self::default();
        let mut options = Options::of(arguments);
        IMAGE.clone_into(&mut plan.repository);

        while let Some(name) = options.next_name() {
            match name {
                "--image" => plan.repository = repository(options.value()?)?,
                "--tag" => plan.tag = Some(options.value()?.to_owned()),
                "--amd64" => plan
                    .given
                    .push((Architecture::Amd64, options.value()?.into())),
                "--arm64" => plan
                    .given
                    .push((Architecture::Arm64, options.value()?.into())),
                "--check" => plan.is_checked = true,
                "--update-pins" => return Err("--update-pins takes no other option".to_owned()),
                _ => return options.unknown(),
            }
        }
        Ok(plan)
    }

    fn run(&self) -> Outcome<()> {
        // Run the steps that can fail early before the hour of compiling.
        let notes = notes::of_this_version(self.tag.as_deref())?;
        setup::require(setup::FOR_PACKAGES)?;
        setup::require(setup::FOR_RELEASE)?;
        if self.is_checked && !setup::is_root() {
            return Err("--check needs root; please run it with sudo".to_owned());
        }
        if self.is_checked {
            setup::require(setup::FOR_PACKAGE_CHECKS)?;
            setup::require(setup::FOR_EMULATED_SYSTEMS)?;
        }
        let helm = tool("helm", &HELM)?;
        let syft = tool("syft", &SYFT)?;
        let pins = Pins::locked()?;
        let origins: Vec<_> = Architecture::ALL
            .into_iter()
            .map(Origin::find)
            .collect::<Outcome<_>>()?;
        for architecture in Architecture::ALL {
            architecture.install_tools()?;
            pins.of_image(architecture)?;
        }

        let dist = workspace_root().join("target/dist");
        let work = Tree::new(dist.join("work"))?;
        let files = Tree::new(dist.join("release.part"))?;
        let mut images = Vec::new();
        for origin in &origins {
            let core = package::core(&self.binary(origin.architecture, &pins)?, origin, &work.0)?;
            println!("packaging for {}", origin.architecture.name());
            let system = system::files(&core, origin)?;
            deb::build(&system, origin, &files.0)?;
            rpm::build(&system, origin, &files.0)?;
            archive(&core, origin, &files.0)?;
            let image = Image::new(&core, origin, &pins)?;
            image.save_for_docker(&self.repository, &files.0)?;
            bill_of_materials(&syft, &image, &files.0)?;
            images.push(image);
        }
        oci::save(&images, &self.repository, &files.0)?;
        self.manifests(&images[0], &files)?;
        self.chart(&helm, &origins[0], &work, &files.0)?;
        files.write(notes::FILE, notes)?;
        files.write("SHA256SUMS", files.shell("sha256sum *")?)?;

        let done = dist.join("release");
        let _ = fs::remove_dir_all(&done);
        let names = files.shell("ls")?;
        about(&done, fs::rename(&files.0, &done))?;
        package::print_sizes(&Vec::from_iter(names.lines().map(|name| done.join(name))))?;
        if self.is_checked {
            try_files(&done, &helm)?;
        }
        Ok(())
    }

    fn binary(&self, architecture: Architecture, pins: &Pins) -> Outcome<PathBuf> {
        let Some((_, given)) = self
            .given
            .iter()
            .find(|(candidate, _)| *candidate == architecture)
        else {
            return architecture.build_weft(Profile::Dist, pins, &self.repository);
        };
        let version = output(architecture.command(given).args(["version", "--json"]));
        if libraries(given).is_empty()
            && version.is_ok_and(|version| version.contains(&format!("\"{VERSION}\"")))
        {
            return Ok(given.clone());
        }
        let given = given.display();
        let name = architecture.name();
        Err(format!("{given} is not a static weft {VERSION} for {name}"))
    }

    fn manifests(&self, image: &Image<'_>, files: &Tree) -> Outcome<()> {
        let program = image.root.0.join("usr/bin/weft");
        let name = format!("{}:{VERSION}", self.repository);
        for (file, options) in MANIFESTS {
            let mut weft = image.origin.architecture.command(&program);
            weft.args(["kube", "manifest", "--image", &name])
                .args(options);
            files.write(file, output(&mut weft)?)?;
        }
        Ok(())
    }

    /// Packages the chart with the release's image as its default.
    fn chart(&self, helm: &Path, origin: &Origin, work: &Tree, into: &Path) -> Outcome<()> {
        let chart = Tree::new(work.0.join("chart"))?;
        output(
            command("cp")
                .arg("-rLT")
                .args([&workspace_root().join("packaging/helm/weft"), &chart.0]),
        )?;

        let values = chart.shell("cat values.yaml")?;
        let line = format!("\n  repository: {IMAGE}\n");
        if values.matches(&line).count() != 1 {
            return Err(format!(
                "the chart's values.yaml lacks the line `{}`",
                line.trim()
            ));
        }
        chart.write(
            "values.yaml",
            values.replace(&line, &format!("\n  repository: {}\n", self.repository)),
        )?;

        chart.settle(origin)?;
        output(
            command(helm)
                .arg("package")
                .arg(&chart.0)
                .arg("--destination")
                .arg(into),
        )
        .map(drop)
    }
}

/// Checks the name of an image, which goes into JSON and YAML as it is.
fn repository(name: &str) -> Outcome<String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "._-:".contains(c);
    let is_part =
        |part: &str| part.starts_with(char::is_alphanumeric) && part.chars().all(is_allowed);
    let has_tag = name
        .rsplit('/')
        .next()
        .is_some_and(|last| last.contains(':'));
    if name.split('/').all(is_part) && !has_tag {
        return Ok(name.to_owned());
    }
    Err(format!(
        "--image {name}: give a repository in lower case and without a tag, such as registry.example.org/weft"
    ))
}

/// Returns a program of this machine, or else that of a bundle.
fn tool(name: &str, bundle: &Bundle) -> Outcome<PathBuf> {
    let fetch = || {
        Ok(bundle
            .get()
            .map_err(|error| format!("{error}; or install {name}"))?
            .join("bin")
            .join(name))
    };
    find_tool(name).map_or_else(fetch, Ok)
}

/// Writes the archive of the static binary.
fn archive(core: &Tree, origin: &Origin, into: &Path) -> Outcome<()> {
    let tree = Tree::new(core.0.with_file_name("archive"))?;
    let name = format!("weft-{VERSION}-linux-{}", origin.architecture.name());
    for path in [
        "usr/bin/weft",
        "usr/share/doc/weft/copyright",
        "usr/share/doc/weft/third-party.gz",
    ] {
        let file = path.rsplit('/').next().unwrap_or(path);
        tree.copy(&core.0.join(path), &format!("{name}/{file}"))?;
    }
    tree.copy(
        &workspace_root().join("LICENSE"),
        &format!("{name}/LICENSE"),
    )?;
    tree.pack(origin, &into.join(format!("{name}.tar.gz")))
}

/// Lists the image's Debian packages and the binary's crates in SPDX. The binary's C library is the image's `libc6`.
fn bill_of_materials(syft: &Path, image: &Image<'_>, into: &Path) -> Outcome<()> {
    let architecture = image.origin.architecture;
    let tree = image.root.branch("scanned")?;
    tree.write(
        "usr/share/doc/weft/Cargo.lock",
        notices::lock_file(architecture)?,
    )?;

    let file = into.join(format!("weft-{VERSION}-{}.spdx.json", architecture.name()));
    let mut scan = command(syft);
    scan.args([
        "scan",
        "dir:.",
        "--base-path=.",
        "--source-name=weft",
        "--source-version",
        VERSION,
    ])
    .arg("--override-default-catalogers=dpkg-db-cataloger,rust-cargo-lock-cataloger")
    .arg(format!("--output=spdx-json={}", file.display()))
    .env("SYFT_CHECK_FOR_APP_UPDATE", "false");
    output(scan.current_dir(&tree.0)).map(drop)
}

/// Installs each file as a user would, from a copy outside the repository, and sends traffic.
fn try_files(release: &Path, helm: &Path) -> Outcome<()> {
    let copy =
        Tree::new(std::env::temp_dir().join(format!("weft-release-{}", std::process::id())))?;
    output(command("cp").arg("-rT").args([release, &copy.0]))?;
    copy.shell("sha256sum --check --strict SHA256SUMS")?;
    let native = Architecture::native()?.name();
    copy.shell(&format!(
        "tar -xf weft-{VERSION}-linux-{native}.tar.gz --strip-components=1"
    ))?;
    let weft = copy.0.join("weft");
    let deb = copy.0.join(format!("weft_{VERSION}_{native}.deb"));
    check::lint(&deb)?;
    check::install_in_fresh_root(&deb, &copy.0)?;
    cluster::install(&copy.0, &weft, helm)?;
    for architecture in Architecture::ALL {
        emulated::try_release(architecture, &copy.0, &weft)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_named_in_lower_case_and_without_a_tag() {
        for name in ["weft", "registry.example.org:5000/a-b/weft"] {
            assert_eq!(Plan::read(&["--image", name]).unwrap().repository, name);
        }
        for name in [
            "",
            "a//b",
            "example.org/Owner/weft",
            "weft:1",
            "weft@sha256:0",
            "a\"b",
            "-a",
        ] {
            let error = Plan::read(&["--image", name]).unwrap_err();
            assert!(error.contains("without a tag"), "{name}: {error}");
        }
    }

    #[test]
    #[ignore = "needs actionlint"]
    fn the_workflows_pass_actionlint() {
        let Some(bundle) = lab::bundle::ACTIONLINT.require() else {
            return;
        };
        let mut lint = command(bundle.join("bin/actionlint"));
        lint.arg("-shellcheck").arg(bundle.join("bin/shellcheck"));
        let workflows = fs::read_dir(workspace_root().join(".github/workflows")).unwrap();
        let workflows = Vec::from_iter(workflows.map(|entry| entry.unwrap().path()));
        assert!(workflows.len() >= 4, "{workflows:?}");
        output(lint.args(workflows).current_dir(workspace_root())).unwrap();
    }
}
