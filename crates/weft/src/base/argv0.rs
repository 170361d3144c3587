//! `argv[0]` and exit codes: the name the binary was invoked by, and the exit statuses of each command.

use std::fmt;
use std::path::Path;

/// The name the binary was invoked by, which it uses in its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CalledAs {
    /// `weft`: messages are Weft's own.
    Weft,
    /// `weave`: messages are Weave Net's wherever docs/protocol/cli-api.md quotes one.
    Weave,
}

impl CalledAs {
    /// Determines the name from `argv[0]`.
    pub(crate) fn called(argument_zero: Option<&str>) -> Self {
        let name = argument_zero.map(Path::new).and_then(Path::file_name);
        if name.is_some_and(|name| name == "weave") {
            Self::Weave
        } else {
            Self::Weft
        }
    }

    /// Returns the name as a string.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Weft => "weft",
            Self::Weave => "weave",
        }
    }
}

/// Returns the command that `argv[0]` implies: `wg-quick` passes its program only an interface name.
pub(crate) fn verb(argument_zero: Option<&str>) -> Option<&'static str> {
    let name = argument_zero.map(Path::new).and_then(Path::file_name);
    name.is_some_and(|name| name == "weft-wg").then_some("wg")
}

impl fmt::Display for CalledAs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The exit statuses of a command. Any other failure is 1, and success is 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Codes {
    /// The arguments are invalid.
    pub(crate) usage: u8,
    /// The daemon does not have what was asked for.
    pub(crate) not_found: u8,
    /// The daemon cannot be reached.
    pub(crate) unreachable: u8,
}

/// Weave Net's exit statuses (docs/protocol/cli-api.md 2). The one for an unreachable daemon is curl's.
pub(crate) const WEAVE_NET: Codes = Codes {
    usage: 1,
    not_found: 4,
    unreachable: 7,
};
/// The exit statuses of commands that only Weft has.
const WEFT: Codes = Codes {
    usage: 2,
    not_found: 1,
    unreachable: 3,
};
/// The exit statuses of commands that take the daemon's flags, where usage errors have their own status
/// (docs/protocol/cli-api.md 3).
pub(crate) const DAEMON: Codes = Codes {
    usage: 125,
    ..WEAVE_NET
};

/// Returns the exit statuses of a command, which may be unknown.
pub(crate) fn codes(verb: Option<&str>) -> Codes {
    match verb {
        Some(
            "acknowledge" | "claim" | "client" | "completion" | "compose" | "doctor" | "expel"
            | "explain" | "flows" | "init" | "invite" | "join" | "kube" | "log" | "man" | "ping"
            | "policy" | "publish" | "unpublish" | "reload" | "restart" | "rotate-keys"
            | "takeover" | "upgrade" | "verify-encryption",
        ) => WEFT,
        Some("launch" | "daemon" | "supervise") => DAEMON,
        _ => WEAVE_NET,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_binary_goes_by_the_name_it_is_called() {
        assert_eq!(
            CalledAs::called(Some("/usr/local/bin/weave")),
            CalledAs::Weave
        );
        assert_eq!(CalledAs::called(Some("weft")), CalledAs::Weft);
        assert_eq!(CalledAs::called(None), CalledAs::Weft);
    }
}
