//! Reads files with a size limit, because a path from a user may name a disk image or `/dev/zero`.
//!
//! The limits are in docs/reference/settings.md, "File size limits".

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// Reads a whole file. A larger one is an error that states the limit; the caller adds the path.
pub fn read(path: &Path, limit_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    read_into(&File::open(path)?, limit_bytes, &mut bytes)?;
    Ok(bytes)
}

/// Like [`read`], for a file that is open. An empty buffer with a capacity above the limit is never reallocated, so it
/// leaves no copy of a secret behind.
pub fn read_into(file: &File, limit_bytes: usize, buffer: &mut Vec<u8>) -> io::Result<()> {
    if file.take(limit_bytes as u64 + 1).read_to_end(buffer)? > limit_bytes {
        let message = format!(
            "the file is larger than the limit of {} KiB",
            limit_bytes >> 10
        );
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::fd::OwnedFd;

    use super::*;

    #[test]
    fn a_file_may_reach_the_limit_but_not_exceed_it() {
        let read_pipe = |size| {
            let (output, mut input) = io::pipe().unwrap();
            input.write_all(&vec![7; size]).unwrap();
            drop(input);
            let mut bytes = Vec::new();
            read_into(&OwnedFd::from(output).into(), 2048, &mut bytes).map(|()| bytes.len())
        };
        assert_eq!(read_pipe(2048).unwrap(), 2048);
        assert_eq!(read_pipe(2049).unwrap_err().kind(), ErrorKind::FileTooLarge);
        let endless = read(Path::new("/dev/zero"), 2048).unwrap_err();
        assert_eq!(
            endless.to_string(),
            "the file is larger than the limit of 2 KiB"
        );
    }
}
