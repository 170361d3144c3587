//! Reads the passphrase from its flag, file or variable.

use std::fs::File;
use std::os::fd::AsFd;

use anyhow::{Context, anyhow, ensure};
use mesh::Password;
use zeroize::Zeroizing;

use crate::encoding::take_text;
use crate::error::Failure;

/// Size limit of a passphrase with its line end. That is the capacity of the pipe through which a daemon gets it.
const FILE_BYTES_MAX: usize = 64 << 10;
const LINE_END: &str = "\r\n";

/// Takes the value of a flag or variable. An empty one is no passphrase.
pub(crate) fn from_text(text: String) -> anyhow::Result<Option<Password>> {
    let (size, password) = (text.len(), Password::new(text));
    let limit = FILE_BYTES_MAX - LINE_END.len();
    ensure!(
        size <= limit,
        "the passphrase is longer than the limit of {limit} bytes"
    );
    Ok(password)
}

/// Reads all of standard input, without the buffer of `io::stdin`, which would keep a copy.
pub(crate) fn read_input() -> anyhow::Result<String> {
    read_whole(&std::io::stdin().as_fd().try_clone_to_owned()?.into())
}

/// Reads a file, or standard input for `-`, and removes one line end.
pub(crate) fn read_file(path: &str) -> Result<Option<Password>, Failure> {
    if path.is_empty() {
        return Err(
            anyhow!("--password-file is empty: give the path of the passphrase file").into(),
        );
    }
    let read = || {
        let mut text = match path {
            "-" => read_input()?,
            path => read_whole(&File::open(path)?)?,
        };
        for end in LINE_END.chars().rev() {
            if text.ends_with(end) {
                text.pop();
            }
        }
        from_text(text)
    };
    let source = if path == "-" { "standard input" } else { path };
    match read().with_context(|| format!("reading the passphrase from {source}"))? {
        Some(password) => Ok(Some(password)),
        None => Err(anyhow!("passphrase file {path} is empty").into()),
    }
}

/// Reads into the memory that the passphrase stays in, so that no copy is left behind.
fn read_whole(file: &File) -> anyhow::Result<String> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(FILE_BYTES_MAX + 1));
    linux::file::read_into(file, FILE_BYTES_MAX, &mut bytes)?;
    Ok(take_text(&mut bytes)?)
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use super::*;

    #[test]
    fn a_daemon_reads_the_passphrase_that_it_is_handed_whatever_that_ends_in() {
        let longest = "x".repeat(65_534);
        for text in ["x", "x\n", "x\r", "x\r\n", "x\n\r", &longest] {
            let password = from_text(text.to_owned()).unwrap().expect("not empty");
            let pipe = daemon::lifecycle::supervise::hand_over(&password).expect("it fits");
            let path = format!("/proc/self/fd/{}", pipe.as_raw_fd());
            let read = read_file(&path).ok().flatten().expect("there is one");
            assert_eq!(read.expose(), text);
        }
        assert!(from_text(longest + "x").is_err());
    }
}
