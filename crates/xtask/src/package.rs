//! `cargo xtask package`: what `packaging/` and a static binary make: a package for Debian, and an image for Docker.
//!
//! Both depend on nothing but the sources, the compiler and the packages of this machine: no time, user or path of the build.

mod check;
mod deb;
mod image;
mod manual;
mod notices;
mod tree;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use lab::program::{command, output};

use crate::options::{Options, exit_code};
use lab::Outcome;
use lab::cargo::build_static;
use lab::cargo::workspace_root;
use lab::setup;
use tree::{Origin, Tree, about};

/// Writes both.
pub(crate) fn run_package(arguments: &[&str]) -> ExitCode {
    exit_code("package", package(arguments).map(|()| true))
}

fn package(arguments: &[&str]) -> Outcome<()> {
    let (mut given, mut into, mut is_checked) = (None, workspace_root().join("target/dist"), false);
    let mut options = Options::of(arguments);
    while let Some(name) = options.next_name() {
        match name {
            "--weft" => given = Some(PathBuf::from(options.value()?)),
            "--into" => into = about(Path::new("--into"), std::path::absolute(options.value()?))?,
            "--check" => is_checked = true,
            _ => return options.unknown(),
        }
    }
    let mut missing = setup::ensure(setup::FOR_PACKAGES);
    missing.extend(setup::ensure(if is_checked {
        setup::FOR_PACKAGE_CHECKS
    } else {
        &[]
    }));
    if !missing.is_empty() {
        return Err(format!("please install: {}", missing.join(" ")));
    }
    let (origin, weft) = (
        Origin::find()?,
        given.clone().map_or_else(build_static, Ok)?,
    );
    let shared = Tree::new(into.join("shared"))?;
    let stripped = shared.place("usr/bin/weft")?;
    output(
        command("objcopy")
            .args(["--strip-all", "--remove-section=.comment"])
            .args([&weft, &stripped]),
    )?;
    shared.copy(
        &workspace_root().join("packaging/debian/copyright"),
        "usr/share/doc/weft/copyright",
    )?;
    shared.write_compressed("usr/share/doc/weft/third-party", &notices::of_crates()?)?;
    let files = [
        deb::build(&shared, &origin, &into)?,
        image::build(&shared, &origin, &into)?,
    ];
    for file in &files {
        println!(
            "{:>11} bytes  {}",
            about(file, fs::metadata(file))?.len(),
            file.display()
        );
    }
    if is_checked {
        check::lint(&files[0])?;
        check::install_in_fresh_root(&files[0], &into)?;
        check::build_again(&files, given.as_deref())?;
    }
    Ok(())
}
