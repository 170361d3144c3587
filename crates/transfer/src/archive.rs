//! A tree as a tar archive. A PAX header before each entry has its [`Extras`].

use std::collections::hash_map::Entry as Slot;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, Timespec, Timestamps, UTIME_OMIT};
use tar::{Archive, Builder, Entry, EntryType, Header};

use crate::tree::{Extras, Node, at, attribute_names, walk};

/// The key of the [`Extras`], as JSON.
const EXTRAS: &str = "WEFT.extras";
/// The longest target of a symbolic link in Linux.
const TARGET_BYTES_MAX: u64 = 4096;

/// Adds the bytes that pass to the progress, up to the weight of the current file.
struct Counted<'a, W> {
    out: W,
    progress: &'a AtomicU64,
    remaining: u64,
}

impl<W: Write> Write for Counted<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.out.write(bytes)?;
        self.advance(count as u64);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl<W> Counted<'_, W> {
    fn advance(&mut self, bytes: u64) {
        let bytes = bytes.min(self.remaining);
        self.remaining -= bytes;
        self.progress.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Writes a tree, without the files that the receiver has `kept`.
pub(crate) fn pack(
    root: &Path,
    kept: &HashSet<PathBuf>,
    out: impl Write,
    progress: &AtomicU64,
) -> io::Result<()> {
    let mut builder = Builder::new(Counted {
        out,
        progress,
        remaining: 0,
    });
    let mut linked = HashMap::new();
    for node in walk(root) {
        let node = node?;
        builder.get_mut().remaining = node.weight();
        if !kept.contains(&node.relative) {
            append(&mut builder, &node, &mut linked)?;
        }
        builder.get_mut().advance(u64::MAX);
    }
    builder.finish()
}

/// `linked` has the first path of each file with several.
fn append(
    builder: &mut Builder<impl Write>,
    node: &Node,
    linked: &mut HashMap<(u64, u64), PathBuf>,
) -> io::Result<()> {
    let Node { path, metadata, .. } = node;
    let name = Path::new(".").join(&node.relative);
    let extras = serde_json::to_vec(&node.extras()?)?;
    builder.append_pax_extensions([(EXTRAS, extras.as_slice())])?;

    let mut header = Header::new_gnu();
    header.set_metadata(metadata);
    header.set_size(0);
    if metadata.is_file() && metadata.nlink() > 1 {
        match linked.entry((metadata.dev(), metadata.ino())) {
            Slot::Occupied(first) => {
                header.set_entry_type(EntryType::Link);
                return builder.append_link(&mut header, name, first.get());
            }
            Slot::Vacant(first) => drop(first.insert(node.relative.clone())),
        }
    }

    if metadata.is_file() {
        let file = rustix::fs::open(path, OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty());
        builder.append_file(
            name,
            &mut File::from(file.map_err(|error| at(path)(error.into()))?),
        )
    } else if metadata.is_symlink() {
        // The library's own way would normalise the target, so it is the entry's data.
        let target = fs::read_link(path).map_err(at(path))?;
        header.set_size(target.as_os_str().len() as u64);
        builder.append_data(&mut header, name, target.as_os_str().as_bytes())
    } else if metadata.is_dir() || metadata.file_type().is_fifo() {
        builder.append_data(&mut header, name, io::empty())
    } else {
        Err(at(path)(io::Error::other(
            "a device file cannot be moved: remove it",
        )))
    }
}

/// Unpacks an archive into a directory. It replaces no file, follows no link, and writes nothing outside.
pub fn unpack(input: impl Read, root: &Path) -> io::Result<()> {
    let mut archive = Archive::new(input);
    archive.set_overwrite(false);
    archive.set_preserve_mtime(false);
    archive.set_preserve_ownerships(true);
    archive.set_preserve_permissions(true);

    // A directory gets its time and its default ACL after its files.
    let mut directories = HashMap::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let relative = inside(&entry.path()?, &directories)?;
        let path = root.join(&relative);
        let extras = extras_of(&mut entry)?;
        let kind = entry.header().entry_type();

        if kind.is_hard_link() {
            let first = inside(&entry.link_name()?.unwrap_or_default(), &directories)?;
            fs::hard_link(root.join(first), &path).map_err(at(&path))?;
            continue;
        }
        create(&mut entry, &path).map_err(at(&path))?;
        if kind.is_dir() {
            directories.insert(relative, extras);
        } else {
            apply(&extras, &path).map_err(at(&path))?;
        }
    }

    for (relative, extras) in directories {
        let path = root.join(relative);
        for name in attribute_names(&path)? {
            xattr::remove(&path, name).map_err(at(&path))?;
        }
        apply(&extras, &path).map_err(at(&path))?;
    }
    Ok(())
}

/// Returns an entry's path below the root, if that is the root or lies in one of the archive's own directories.
fn inside(path: &Path, directories: &HashMap<PathBuf, Extras>) -> io::Result<PathBuf> {
    let relative = PathBuf::from_iter(path.components().filter(|part| *part != Component::CurDir));
    let is_plain = relative
        .components()
        .all(|part| matches!(part, Component::Normal(_)));
    if is_plain
        && relative
            .parent()
            .is_none_or(|parent| directories.contains_key(parent))
    {
        return Ok(relative);
    }
    Err(io::Error::other(format!(
        "the archive has the invalid path {path:?}"
    )))
}

fn extras_of(entry: &mut Entry<'_, impl Read>) -> io::Result<Extras> {
    let mut all = entry.pax_extensions()?.into_iter().flatten().flatten();
    let found = all.find(|extension| extension.key_bytes() == EXTRAS.as_bytes());
    Ok(serde_json::from_slice(
        found.map_or_default(|found| found.value_bytes()),
    )?)
}

fn create(entry: &mut Entry<'_, impl Read>, path: &Path) -> io::Result<()> {
    let header = entry.header();
    let (kind, mode) = (header.entry_type(), header.mode()?);
    let id = |id: u64| u32::try_from(id).map(Some).map_err(io::Error::other);
    let (uid, gid) = (id(header.uid()?)?, id(header.gid()?)?);

    if kind.is_symlink() {
        let mut target = Vec::new();
        entry.take(TARGET_BYTES_MAX).read_to_end(&mut target)?;
        std::os::unix::fs::symlink(OsStr::from_bytes(&target), path)?;
        std::os::unix::fs::lchown(path, uid, gid)
    } else if kind.is_fifo() {
        rustix::fs::mknodat(CWD, path, FileType::Fifo, Mode::empty(), 0)?;
        std::os::unix::fs::lchown(path, uid, gid)?;
        fs::set_permissions(path, Permissions::from_mode(mode))
    } else if kind.is_dir() || kind.is_file() || kind.is_gnu_sparse() {
        // The library's error names no cause.
        let cause = |error: io::Error| match std::error::Error::source(&error) {
            Some(cause) => io::Error::new(error.kind(), cause.to_string()),
            None => error,
        };
        entry.unpack(path).map(drop).map_err(cause)
    } else {
        Err(io::Error::other(
            "the archive has an entry of an unknown type",
        ))
    }
}

fn apply(extras: &Extras, path: &Path) -> io::Result<()> {
    for (name, value) in &extras.attributes {
        let [name, value] = [name, value].map(|text| hex::decode(text).map_err(io::Error::other));
        xattr::set(path, OsStr::from_bytes(&name?), &value?)?;
    }
    let times = Timestamps {
        last_access: Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_OMIT,
        },
        last_modification: Timespec {
            tv_sec: extras.modified.0,
            tv_nsec: extras.modified.1,
        },
    };
    Ok(rustix::fs::utimensat(
        CWD,
        path,
        &times,
        AtFlags::SYMLINK_NOFOLLOW,
    )?)
}
