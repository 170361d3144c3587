//! Reads and compares directory trees.

use std::collections::{BTreeMap, HashSet};
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, Read as _};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use walkdir::WalkDir;

/// SELinux labels belong to a host, and its Docker sets them.
const HOSTS_OWN_ATTRIBUTE: &str = "security.selinux";

/// A file of any type.
pub(crate) struct Node {
    pub(crate) path: PathBuf,
    /// Its path below the root. That of the root is empty.
    pub(crate) relative: PathBuf,
    pub(crate) metadata: Metadata,
}

/// What a tar header has no room for.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Extras {
    /// The time of the last modification, in seconds and nanoseconds.
    pub(crate) modified: (i64, i64),
    /// The names and values of its extended attributes, in hexadecimal.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) attributes: BTreeMap<String, String>,
}

/// The regular files and the symbolic links of a tree.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Inventory(Vec<Item>);

#[derive(Debug, Serialize, Deserialize)]
struct Item {
    /// The path below the root, in hexadecimal.
    path: String,
    /// The hashes of its contents and of its metadata.
    contents: String,
    metadata: String,
}

/// Returns a function that adds a path to an error.
pub(crate) fn at(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Walks a tree in a fixed order, parents first. It leaves out sockets, which only their server can create.
pub(crate) fn walk(root: &Path) -> impl Iterator<Item = io::Result<Node>> {
    let entries = WalkDir::new(root).sort_by_file_name().into_iter();
    let entries = entries.filter_entry(|entry| !entry.file_type().is_socket());
    entries.map(move |entry| {
        let entry = entry?;
        Ok(Node {
            metadata: entry.metadata()?,
            relative: entry
                .path()
                .strip_prefix(root)
                .map_err(io::Error::other)?
                .to_owned(),
            path: entry.into_path(),
        })
    })
}

impl Node {
    pub(crate) fn extras(&self) -> io::Result<Extras> {
        let mut attributes = BTreeMap::new();
        for name in attribute_names(&self.path)? {
            let value = xattr::get(&self.path, &name).map_err(at(&self.path))?;
            attributes.insert(
                hex::encode(name.as_bytes()),
                hex::encode(value.unwrap_or_default()),
            );
        }
        Ok(Extras {
            modified: (self.metadata.mtime(), self.metadata.mtime_nsec()),
            attributes,
        })
    }

    /// Returns how much of the progress it stands for.
    pub(crate) fn weight(&self) -> u64 {
        self.metadata.blocks() * 512
    }

    /// Adds to a hash all that a copy must keep, except the contents.
    fn describe(&self, hasher: &mut Sha256) -> io::Result<()> {
        let metadata = &self.metadata;
        let size = (!metadata.is_dir()).then_some(metadata.len());
        let target = metadata
            .is_symlink()
            .then(|| fs::read_link(&self.path))
            .transpose()?;
        let owner = (metadata.uid(), metadata.gid());
        let described = (
            &self.relative,
            metadata.mode(),
            owner,
            size,
            target,
            self.extras()?,
        );
        hasher.update(format!("{described:?}"));
        Ok(())
    }

    fn metadata_hash(&self) -> io::Result<String> {
        let mut hasher = Sha256::new();
        self.describe(&mut hasher)?;
        Ok(hex::encode(hasher.finalize()))
    }
}

pub(crate) fn attribute_names(path: &Path) -> io::Result<Vec<OsString>> {
    match xattr::list(path) {
        Ok(names) => Ok(names.filter(|name| name != HOSTS_OWN_ATTRIBUTE).collect()),
        Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(Vec::new()),
        Err(error) => Err(at(path)(error)),
    }
}

fn has_contents(node: &Node) -> bool {
    node.metadata.is_file() || node.metadata.is_symlink()
}

fn contents_hash(Node { path, metadata, .. }: &Node) -> io::Result<String> {
    if metadata.is_symlink() {
        return Ok(format!("{:?}", fs::read_link(path).map_err(at(path))?));
    }
    let mut file = File::open(path).map_err(at(path))?;
    let mut hasher = Sha256::new();
    let mut buffer = [0; 64 << 10];
    loop {
        match file.read(&mut buffer).map_err(at(path))? {
            0 => return Ok(hex::encode(hasher.finalize())),
            count => hasher.update(&buffer[..count]),
        }
    }
}

/// Returns the hash of the names and the metadata in a tree.
pub(crate) fn digest(root: &Path) -> io::Result<String> {
    let mut hasher = Sha256::new();
    walk(root).try_for_each(|node| node?.describe(&mut hasher))?;
    Ok(hex::encode(hasher.finalize()))
}

/// Returns how many bytes a tree takes on its disk.
pub fn size_of(root: &Path) -> io::Result<u64> {
    walk(root).map(|node| Ok(node?.weight())).sum()
}

impl Inventory {
    /// Reads all files of a tree.
    pub fn of(root: &Path) -> io::Result<Self> {
        let mut items = Vec::new();
        for node in walk(root) {
            let node = node?;
            if has_contents(&node) {
                items.push(Item {
                    path: hex::encode(node.relative.as_os_str().as_bytes()),
                    contents: contents_hash(&node)?,
                    metadata: node.metadata_hash()?,
                });
            }
        }
        Ok(Self(items))
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = PathBuf> {
        let path = |item: &Item| OsString::from_vec(hex::decode(&item.path).unwrap_or_default());
        self.0.iter().map(path).map(PathBuf::from)
    }

    /// Returns the hash of the files' names and contents.
    pub fn fingerprint(&self) -> String {
        let mut hasher = Sha256::new();
        for Item { path, contents, .. } in &self.0 {
            hasher.update(format!("{path} {contents}\n"));
        }
        hex::encode(hasher.finalize())
    }

    /// Returns a file that the tree at `root` lacks, or has with other contents.
    pub fn find_lost(&self, root: &Path) -> Option<PathBuf> {
        let is_equal = self.find_in(root, |item, node| Ok(contents_hash(node)? == item.contents));
        let mut paths = self.paths().zip(is_equal);
        paths.find_map(|(path, is_equal)| (!is_equal).then_some(path))
    }

    /// Returns for each file whether it is a whole copy of the one below `root`. A hard link is sent again with its partners.
    pub(crate) fn compare(&self, root: &Path) -> Vec<bool> {
        self.find_in(root, |item, node| {
            Ok(node.metadata.nlink() == 1
                && node.metadata_hash()? == item.metadata
                && contents_hash(node)? == item.contents)
        })
    }

    /// Tests each item against the file of its path. Only a walk finds those, so that no item leads out of the tree.
    fn find_in(&self, root: &Path, test: impl Fn(&Item, &Node) -> io::Result<bool>) -> Vec<bool> {
        let mut results = vec![false; self.0.len()];
        if results.is_empty() {
            return results;
        }
        let indexes = BTreeMap::from_iter(self.paths().zip(0..));
        for node in walk(root).flatten().filter(has_contents) {
            if let Some(&index) = indexes.get(&node.relative) {
                results[index] = test(&self.0[index], &node).unwrap_or(false);
            }
        }
        results
    }
}

/// Removes everything below a root but these files and their directories.
pub(crate) fn remove_all_but(root: &Path, kept: &HashSet<PathBuf>) -> io::Result<()> {
    for entry in WalkDir::new(root).min_depth(1).contents_first(true) {
        let entry = entry?;
        let path = entry.path();
        if entry.file_type().is_dir() {
            match fs::remove_dir(path) {
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {}
                removed => removed.map_err(at(path))?,
            }
        } else if !path
            .strip_prefix(root)
            .is_ok_and(|relative| kept.contains(relative))
        {
            fs::remove_file(path).map_err(at(path))?;
        }
    }
    Ok(())
}
