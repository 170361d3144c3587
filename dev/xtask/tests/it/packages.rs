//! The packages that the tests install.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use lab::program::{command, output};

/// Returns the directory that `WEFT_PACKAGES` names, or else one with packages of the `weft` that lies beside `xtask`.
pub(crate) fn directory() -> PathBuf {
    std::env::var_os("WEFT_PACKAGES").map_or_else(build, PathBuf::from)
}

/// Returns a directory with the packages. They take a minute to compress, so the tests of one run share them.
fn build() -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("packages");
    let lock = File::create(directory.with_extension("lock")).expect("it is Cargo's directory");
    lock.lock().expect("it is a local file");
    let run = std::env::var("WEFT_TEST_RUN").unwrap_or_else(|_| std::process::id().to_string());
    let stamp = directory.with_extension("run");
    if !fs::read_to_string(&stamp).is_ok_and(|built| built == run) {
        let _ = fs::remove_dir_all(&directory);
        let mut build = command(env!("CARGO_BIN_EXE_xtask"));
        build
            .args(["package", "--weft"])
            .arg(lab::host::built_weft());
        // The sources may have come without their history.
        build.envs([
            ("DEBFULLNAME", "Weft"),
            ("DEBEMAIL", "root@localhost"),
            ("SOURCE_DATE_EPOCH", "1700000000"),
        ]);
        output(build.arg("--into").arg(&directory)).expect("the packages are made");
        fs::write(stamp, run).expect("it is Cargo's directory");
    }
    directory
}
