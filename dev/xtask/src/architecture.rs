//! The processors that Weft is released for, and how this machine handles their programs.

use std::path::Path;
use std::process::Command;

use lab::program::command;
use lab::{Outcome, setup};

/// A kind of processor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    pub(crate) const ALL: [Self; 2] = [Self::Amd64, Self::Arm64];

    /// Returns this machine's.
    pub(crate) fn native() -> Outcome<Self> {
        let found = Self::ALL
            .into_iter()
            .find(|architecture| architecture.is_native());
        found.ok_or_else(|| "this needs an x86-64 or arm64 machine".to_owned())
    }

    /// Returns its name in Debian and in container images.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Returns its name in the kernel, RPM, Rust and QEMU.
    pub(crate) const fn machine(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    pub(crate) fn is_native(self) -> bool {
        self.machine() == std::env::consts::ARCH
    }

    /// Returns Rust's name of the target.
    pub(crate) fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.machine())
    }

    /// Returns the name of a program of GCC or binutils that works on its files.
    pub(crate) fn tool(self, name: &str) -> String {
        if self.is_native() {
            return name.to_owned();
        }
        format!("{}-linux-gnu-{name}", self.machine())
    }

    /// Returns a command that runs one of its static programs on this machine.
    pub(crate) fn command(self, program: &Path) -> Command {
        if self.is_native() {
            return command(program);
        }
        let mut emulator = command(format!("qemu-{}", self.machine()));
        emulator.arg(program);
        emulator
    }

    /// Installs the compiler and the emulator that another machine needs for it.
    pub(crate) fn install_tools(self) -> Outcome<()> {
        setup::require(match self {
            _ if self.is_native() => &[],
            Self::Amd64 => setup::FOR_AMD64,
            Self::Arm64 => setup::FOR_ARM64,
        })
    }
}
