//! The admin group: the Unix group whose members may control the daemon in addition to root.

use std::io;
use std::path::{Path, PathBuf};

/// A Unix group on this host.
#[derive(Debug, Clone)]
pub struct AdminGroup {
    id: u32,
}

/// Why the admin group cannot be found.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// The group is not in the `group` file.
    #[error("no group {0:?} in {1}: create it with groupadd")]
    Unknown(String, PathBuf),
    /// The `group` file cannot be read.
    #[error("reading {0}: {1}")]
    File(PathBuf, #[source] io::Error),
}

impl AdminGroup {
    /// Looks a group up in the `group` file of a directory.
    pub fn find(name: &str, directory: &Path) -> Result<Self, GroupError> {
        let path = directory.join("group");
        let groups = match read_database(&path) {
            Ok(groups) => groups,
            Err(error) => return Err(GroupError::File(path, error)),
        };
        let Some(id) = group(&groups, name) else {
            return Err(GroupError::Unknown(name.to_owned(), path));
        };
        Ok(Self { id })
    }

    /// Returns the name of the group with this ID in the `group` file of a directory.
    pub fn name_of(id: u32, directory: &Path) -> Option<String> {
        let groups = read_database(&directory.join("group")).ok()?;
        let mut names = groups.lines().filter_map(|line| line.split(':').next());
        let name = names.find(|name| group(&groups, name) == Some(id));
        name.map(str::to_owned)
    }

    /// Returns the group ID.
    pub const fn id(&self) -> u32 {
        self.id
    }
}

/// Reads `/etc/group`, which need not be UTF-8.
fn read_database(path: &Path) -> io::Result<String> {
    const BYTES_MAX: usize = 16 << 20;
    let bytes = linux::system::file::read(path, BYTES_MAX)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the ID of a group, given the contents of `/etc/group`.
fn group(groups: &str, name: &str) -> Option<u32> {
    groups.lines().find_map(|line| {
        let mut fields = line.split(':');
        let is_match = fields.next() == Some(name);
        let id = fields.nth(1)?.parse().ok()?;
        is_match.then_some(id)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_found_by_its_whole_name() {
        let groups = "root:x:0:\nnets:x:42:cid\nbroken\nnet:x:40:ann,bob\nadmin:x:41\n";
        let ids = ["net", "admin", "broken", ""].map(|name| group(groups, name));
        assert_eq!(ids, [Some(40), Some(41), None, None]);
    }

    #[test]
    fn a_group_that_does_not_exist_is_named() {
        let error = AdminGroup::find("no such group", Path::new("/etc")).unwrap_err();
        let text = "no group \"no such group\" in /etc/group: create it with groupadd";
        assert_eq!(error.to_string(), text);
    }
}
