//! The package for Fedora, Red Hat Enterprise Linux, SUSE and their relatives.

use std::path::{Path, PathBuf};

use lab::Outcome;
use lab::cargo::workspace_root;
use lab::program::{command, output};

use crate::package::tree::{Origin, Tree, VERSION, package_version};

/// Writes it into a directory, and returns its path.
pub(super) fn build(system: &Tree, origin: &Origin, into: &Path) -> Outcome<PathBuf> {
    let tree = system.branch("rpm")?;
    let work = Tree::new(system.0.with_file_name("rpmbuild"))?;

    // These distributions keep licences and zsh's completions elsewhere, and have no ufw.
    tree.shell("rm -r etc; mv usr/share/zsh/vendor-completions usr/share/zsh/site-functions")?;
    tree.copy(
        &workspace_root().join("LICENSE"),
        "usr/share/licenses/weft/LICENSE",
    )?;
    // An installation may leave out the documentation, but not these.
    tree.shell("cp usr/share/doc/weft/copyright usr/share/doc/weft/third-party.gz usr/share/licenses/weft/")?;
    tree.settle(origin)?;

    let machine = origin.architecture.machine();
    let name = format!("weft-{VERSION}-1.{machine}.rpm");
    let mut build = command("rpmbuild");
    for (macro_name, value) in [
        ("weft_version", package_version()),
        ("weft_files", tree.0.display().to_string()),
        ("weft_date", origin.date("+%a %b %d %Y")?),
        ("packager", origin.maintainer.clone()),
        ("_topdir", work.0.display().to_string()),
        ("_dbpath", work.0.display().to_string()),
        ("_rpmdir", into.display().to_string()),
        ("_rpmfilename", name.clone()),
    ] {
        build.args([
            "--define",
            &format!("{macro_name} {}", value.replace('%', "%%")),
        ]);
    }

    build.args(["-bb", "--target", &format!("{machine}-linux")]);
    build.arg(workspace_root().join("packaging/rpm/weft.spec"));
    output(build.env("SOURCE_DATE_EPOCH", &origin.seconds)).map(|_| into.join(name))
}
