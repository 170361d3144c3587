//! An emulated machine that consists of a kernel of Debian's and of what is packed into its memory.
//!
//! Kernels are kept under `target/vm`, each with the modules a network may need.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::limited;
use crate::architecture::Architecture;
use lab::Outcome;
use lab::apt::{Apt, MIRROR};
use lab::cargo::workspace_root;
use lab::program::output as run;
use lab::program::{find, libraries, search_path};

/// What turns a kernel into a system.
const INIT: &str = include_str!("init.sh");

/// Of a kernel's package, what is needed.
const PARTS: [&str; 13] = [
    "*/boot/vmlinuz-*",
    "*/modules.builtin*",
    "*/modules.order",
    "*/kernel/arch/*/crypto/*",
    "*/kernel/crypto/*",
    "*/kernel/lib/*",
    "*/kernel/net/*",
    "*/kernel/drivers/net/dummy.ko*",
    "*/kernel/drivers/net/ethernet/intel/e1000/*",
    "*/kernel/drivers/net/tun.ko*",
    "*/kernel/drivers/net/veth.ko*",
    "*/kernel/drivers/net/vxlan*",
    "*/kernel/drivers/net/wireguard/*",
];

/// The file beside a kernel that says which parts were taken of it.
const TAKEN: &str = "parts";

/// Archives beside a kernel: its modules, and what it starts with, which is these and the programs.
const MODULES: &str = "modules.cpio";
const MEMORY: &str = "memory.cpio";

/// Programs of this machine that the emulated one gets, and where; the kernel itself looks for `modprobe`. What
/// else the script calls is in busybox.
const PROGRAMS: [(&str, &str); 8] = [
    ("sh", "bin/sh"),
    ("busybox", "bin/busybox"),
    ("kmod", "sbin/modprobe"),
    ("ip", "bin/ip"),
    ("tc", "bin/tc"),
    ("nft", "bin/nft"),
    ("ping", "bin/ping"),
    ("wg", "bin/wg"),
];

/// Where the firewall program that originals call has its parts.
const FIREWALL_PARTS: &str = "/usr/lib/x86_64-linux-gnu/xtables";

/// What an emulated machine runs.
pub(super) struct Load<'a> {
    script: &'a str,
    /// Programs and files, and where they go.
    files: Vec<(PathBuf, String)>,
}

impl<'a> Load<'a> {
    /// This script, which drives these.
    pub(super) fn new(script: &'a str, weft: &Path, xtask: &Path) -> Self {
        let files = [(weft, "bin/weft"), (xtask, "bin/xtask")];
        let files = files.map(|(path, place)| (path.to_owned(), place.to_owned()));
        let files = files.into();
        Self { script, files }
    }

    /// And the daemon of an original, with what that needs.
    pub(super) fn with_original(mut self, original: &Path) -> Outcome<Self> {
        let firewall = find("iptables-legacy").ok_or("please install iptables")?;
        self.files
            .push((original.to_owned(), "bin/original".to_owned()));
        let tool = Some(original.with_file_name("weaveutil")).filter(|tool| tool.exists());
        self.files
            .extend(tool.map(|tool| (tool, "bin/weaveutil".to_owned())));
        self.files.push((firewall, "bin/iptables".to_owned()));
        let parts = explain(Path::new(FIREWALL_PARTS), fs::read_dir(FIREWALL_PARTS))?;
        for part in parts.flatten().map(|part| part.path()) {
            let place = part.display().to_string();
            self.files.push((part, place));
        }
        Ok(self)
    }
}

/// One of Debian's kernels, ready to be started.
pub(crate) struct Guest {
    architecture: Architecture,
    directory: PathBuf,
}

impl Guest {
    /// The newest patch of a kernel that a release has, or the one that was fetched earlier with the same parts.
    pub(crate) fn get(architecture: Architecture, version: &str, suite: &str) -> Outcome<Self> {
        let directory =
            workspace_root().join(format!("target/vm/{version}-{}/files", architecture.name()));
        let parts = PARTS.join("\n");
        if !fs::read_to_string(directory.join(TAKEN)).is_ok_and(|taken| taken == parts) {
            println!("    fetching it into {}", directory.display());
            let part = directory.with_extension("part");
            let _ = fs::remove_dir_all(&part);
            fetch(&part, architecture, version, suite)?;
            explain(&part, fs::write(part.join(TAKEN), parts))?;
            let _ = fs::remove_dir_all(&directory);
            explain(&part, fs::rename(&part, &directory))?;
        }
        Ok(Self {
            architecture,
            directory,
        })
    }

    /// Starts it; it runs the script, says the outcome on its console, and turns itself off.
    /// On the way it sleeps for so many seconds.
    pub(super) fn command(&self, load: &Load<'_>, asleep: u64) -> Outcome<Command> {
        let memory = self.directory.join(MEMORY);
        let copied = fs::copy(self.directory.join(MODULES), &memory);
        explain(&memory, copied)?;
        pack_programs(&self.directory.join("programs"), &memory, load)?;
        Ok(self.emulator(asleep))
    }

    /// Like [`command`](Self::command), but the machine has the files of a directory in place of this machine's programs.
    pub(crate) fn command_with_system(&self, root: &Path, script: &str) -> Outcome<Command> {
        let memory = self.directory.join(MEMORY);
        explain(&memory, fs::copy(self.directory.join(MODULES), &memory))?;
        pack_with_script(root, &memory, script)?;
        Ok(self.emulator(0))
    }

    fn emulator(&self, asleep: u64) -> Command {
        let (board, processor, console) = match self.architecture {
            Architecture::Amd64 => ("pc", "max", "ttyS0"),
            // The core of many cloud servers. `max` has pointer authentication, which is very slow to emulate.
            Architecture::Arm64 => ("virt", "neoverse-n1", "ttyAMA0"),
        };
        let memory = self.directory.join(MEMORY);
        let mut command = limited(
            &format!("qemu-system-{}", self.architecture.machine()),
            asleep,
        );
        command
            .args([
                "-accel",
                "tcg,thread=multi",
                "-machine",
                board,
                "-cpu",
                processor,
            ])
            .args(["-smp", "2", "-m", "2G"])
            .args(["-display", "none", "-monitor", "none", "-serial", "stdio"])
            .args(["-nic", "none", "-no-reboot", "-kernel"])
            .arg(self.directory.join("kernel"))
            .arg("-initrd")
            .arg(&memory)
            .arg("-append")
            // What the kernel does not know is the environment of its first process.
            .arg(format!(
                "console={console} quiet loglevel=1 panic=-1 rdinit=/init ASLEEP={asleep}"
            ));
        command
    }
}

fn explain<T>(path: &Path, result: io::Result<T>) -> Outcome<T> {
    result.map_err(|error| format!("{}: {error}", path.display()))
}

/// Downloads a kernel and leaves `kernel` and `modules.cpio` in a directory.
fn fetch(directory: &Path, architecture: Architecture, version: &str, suite: &str) -> Outcome<()> {
    let apt = Apt::new(
        &directory.join("apt"),
        Some(architecture.name()),
        &[(MIRROR, suite)],
    )?;
    let names = apt.run(
        "apt-cache",
        &["pkgnames", &format!("linux-image-{version}.")],
    )?;
    let name = newest(&names, architecture)
        .ok_or_else(|| format!("Debian {suite} has no kernel {version}"))?;
    for package in apt.download(&[name])? {
        unpack(directory, &package, name)?;
    }
    let _ = fs::remove_dir_all(directory.join("root"));
    Ok(())
}

/// Of packages of kernels, one in a line, the newest that is of no flavour such as `cloud` or `rt`.
fn newest(names: &str, architecture: Architecture) -> Option<&str> {
    let is_plain = |name: &&str| {
        let release = name.strip_suffix(&format!("-{}", architecture.name()));
        release.is_some_and(|release| release.ends_with(|last: char| last.is_ascii_digit()))
    };
    let numbers = |name: &&str| -> Vec<u32> {
        let parts = name.split(|next: char| !next.is_ascii_digit());
        parts.filter_map(|part| part.parse().ok()).collect()
    };
    names.lines().filter(is_plain).max_by_key(numbers)
}

fn unpack(directory: &Path, package: &Path, name: &str) -> Outcome<()> {
    let root = directory.join("root");
    explain(&root, fs::create_dir_all(&root))?;
    let mut archive = Command::new("dpkg-deb");
    archive
        .arg("--fsys-tarfile")
        .arg(package)
        .stdout(Stdio::piped());
    let mut archive = archive
        .spawn()
        .map_err(|error| format!("dpkg-deb: {error}"))?;
    let bytes = archive.stdout.take().expect("started with a pipe");
    let mut tar = Command::new("tar");
    // Newer packages have modules below `usr`, where older systems have a link.
    tar.args(["-x", "--wildcards", "--transform=s,^\\./usr/,./,"]);
    let unpacked = run(tar.args(PARTS).current_dir(&root).stdin(bytes));
    let _ = archive.wait();
    unpacked?;
    let kernel = only_file(&root.join("boot"), "vmlinuz-")?;
    explain(&kernel, fs::rename(&kernel, directory.join("kernel")))?;
    // Some versions of kmod look here.
    let link = root.join("usr/lib/modules");
    explain(&link, fs::create_dir_all(root.join("usr/lib")))?;
    explain(&link, symlink("../../lib/modules", &link))?;
    let mut depmod = Command::new("depmod");
    depmod.env("PATH", search_path()).arg("-b").arg(&root);
    run(depmod.arg(name.trim_start_matches("linux-image-")))?;
    pack(&root, &directory.join(MODULES))
}

fn only_file(directory: &Path, start: &str) -> Outcome<PathBuf> {
    let entries = explain(directory, fs::read_dir(directory))?;
    let mut names = entries.flatten().map(|entry| entry.file_name());
    let name = names.find(|name| name.to_string_lossy().starts_with(start));
    let name = name.ok_or_else(|| format!("{} has no {start}", directory.display()))?;
    Ok(directory.join(name))
}

/// Adds the programs with their libraries, and the scripts, to an archive.
fn pack_programs(root: &Path, archive: &Path, load: &Load<'_>) -> Outcome<()> {
    let add = |from: &Path, to: &str| {
        let to = root.join(to.trim_start_matches('/'));
        explain(&to, fs::create_dir_all(to.parent().unwrap_or(root)))?;
        explain(from, fs::copy(from, &to).map(drop))
    };
    let own = PROGRAMS.iter().map(|(program, place)| {
        let path = find(program).ok_or_else(|| format!("please install {program}"))?;
        Ok::<_, String>((path, (*place).to_owned()))
    });
    for program in own.chain(load.files.iter().cloned().map(Ok)) {
        let (path, place) = program?;
        add(&path, &place)?;
        for library in libraries(&path) {
            add(&library, &library.to_string_lossy())?;
        }
    }
    pack_with_script(root, archive, load.script)?;
    explain(root, fs::remove_dir_all(root))
}

/// Adds a directory to an archive, together with the first process and the script that it runs.
fn pack_with_script(root: &Path, archive: &Path, script: &str) -> Outcome<()> {
    for (name, text) in [("init", INIT), ("script.sh", script)] {
        let path = root.join(name);
        explain(&path, fs::write(&path, text))?;
        explain(
            &path,
            fs::set_permissions(&path, Permissions::from_mode(0o755)),
        )?;
    }
    pack(root, archive)
}

/// Adds all of a directory to an archive, which may hold others already.
fn pack(root: &Path, archive: &Path) -> Outcome<()> {
    let mut command = Command::new("sh");
    command.args(["-c", "find . | busybox cpio -o -H newc >>\"$0\""]);
    run(command.arg(archive).current_dir(root)).map(drop)
}

impl Drop for Guest {
    fn drop(&mut self) {
        // It is large, and made anew each time.
        let _ = fs::remove_file(self.directory.join(MEMORY));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_kernel_is_found_by_numbers_and_has_no_flavour() {
        let ends = [
            "9+deb13-amd64",
            "15+deb13-amd64",
            "16+deb13-rt-amd64",
            "16+deb13-amd64-dbg",
        ];
        let names = ends.map(|end| format!("linux-image-6.18.{end}"));
        assert_eq!(
            newest(&names.join("\n"), Architecture::Amd64),
            Some(names[1].as_str())
        );
    }
}
