//! POSIX access control lists, in the format of the kernel's `posix_acl_xattr.h`.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{XattrFlags, setxattr};

const ATTRIBUTE: &str = "system.posix_acl_access";
const VERSION: u32 = 2;
const USER_OBJ: u16 = 0x01;
const USER: u16 = 0x02;
const GROUP_OBJ: u16 = 0x04;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;
const NO_ID: u32 = u32::MAX;
const ALL: u16 = 7;
const SEARCH: u16 = 1;

/// Lets one user pass through a private directory, without listing it. A directory that is not private stays unchanged.
pub fn allow_search(directory: &Path, uid: u32) -> io::Result<()> {
    if std::fs::metadata(directory)?.mode() & 0o077 != 0 {
        return Ok(());
    }
    let mut value = VERSION.to_le_bytes().to_vec();
    for (tag, permissions, id) in [
        (USER_OBJ, ALL, NO_ID),
        (USER, SEARCH, uid),
        (GROUP_OBJ, 0, NO_ID),
        (MASK, SEARCH, NO_ID),
        (OTHER, 0, NO_ID),
    ] {
        value.extend(tag.to_le_bytes());
        value.extend(permissions.to_le_bytes());
        value.extend(id.to_le_bytes());
    }
    Ok(setxattr(directory, ATTRIBUTE, &value, XattrFlags::empty())?)
}
