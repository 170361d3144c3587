//! Changes a project's files together, or not at all. A file keeps its encoding, its owner and its symbolic link.

use std::fs::{Metadata, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use docker::compose::override_file::OverrideFile;
use platform::files;
use platform::text::{decode, encode_like};

use super::files::FILE_BYTES_MAX;

/// A file as the command has found it.
#[derive(Clone)]
pub(super) struct Found {
    pub(super) path: PathBuf,
    /// Empty if there is no such file.
    bytes: Vec<u8>,
    pub(super) text: String,
}

impl Found {
    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let reading = || format!("reading {}", path.display());
        let bytes = if path.exists() {
            linux::system::file::read(path, FILE_BYTES_MAX).with_context(reading)?
        } else {
            ensure!(
                !path.is_symlink(),
                "{} is a link to a file that does not exist: create that, or remove the link",
                path.display()
            );
            Vec::new()
        };
        Ok(Self {
            path: std::path::absolute(path)?,
            text: decode(&bytes).with_context(reading)?,
            bytes,
        })
    }

    /// Separates the user's lines from Weft's document.
    pub(super) fn parse(&self) -> anyhow::Result<OverrideFile<'_>> {
        OverrideFile::parse(&self.text)
            .with_context(|| format!("cannot change {}", self.path.display()))
    }
}

/// The files that are to change, each with its new text. One without text is removed, because Compose refuses an empty file.
pub(super) struct Edits {
    changes: Vec<(Found, String)>,
    /// The project's first file, whose owner a new file gets. That may be another user than root.
    model: Metadata,
}

impl Edits {
    pub(super) fn new(model: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            changes: Vec::new(),
            model: model
                .metadata()
                .with_context(|| format!("reading {}", model.display()))?,
        })
    }

    /// Plans a file's text. Other line breaks are no change, because version control may have converted them.
    pub(super) fn set(&mut self, file: &Found, text: String) {
        if !file.text.lines().eq(text.lines()) {
            self.changes.push((file.clone(), text));
        }
    }

    pub(super) fn paths(&self) -> Vec<&Path> {
        Vec::from_iter(self.changes.iter().map(|(file, _)| file.path.as_path()))
    }

    /// Writes the files, and restores them if that or the `check` fails.
    pub(super) fn apply<T, E: From<anyhow::Error>>(
        &self,
        check: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        let mut done = Vec::new();
        let written = self.changes.iter().try_for_each(|(file, text)| {
            self.write(&file.path, &encode_like(&file.bytes, text))?;
            done.push(file);
            anyhow::Ok(())
        });

        let result = written.map_err(E::from).and_then(|()| check());
        for file in done.into_iter().filter(|_| result.is_err()) {
            let restoring = || format!("restoring {}", file.path.display());
            self.write(&file.path, &file.bytes)
                .with_context(restoring)?;
        }
        result
    }

    fn write(&self, path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
        if path.is_symlink() || path.exists() && !bytes.is_empty() {
            return files::rewrite(path, bytes, 0o777);
        }
        if bytes.is_empty() {
            files::remove(path)?;
            // The project's own directory is not empty.
            let mut parents = path.ancestors().skip(1);
            parents.find(|directory| std::fs::remove_dir(directory).is_err());
            return Ok(());
        }

        let missing = Vec::from_iter(path.ancestors().take_while(|path| !path.exists()));
        files::replace(path, bytes, 0o600)?;
        for created in missing {
            self.adopt(created)
                .with_context(|| format!("setting the owner of {}", created.display()))?;
        }
        Ok(())
    }

    /// Gives a new file or directory the permissions of the model, and its owner if this user may.
    fn adopt(&self, path: &Path) -> std::io::Result<()> {
        if path.metadata()?.uid() == 0 {
            std::os::unix::fs::lchown(path, Some(self.model.uid()), Some(self.model.gid()))?;
        }
        let mode = self.model.mode() & 0o666 | 0o600;
        let searchable = if path.is_dir() {
            (mode & 0o444) >> 2
        } else {
            0
        };
        std::fs::set_permissions(path, Permissions::from_mode(mode | searchable))
    }
}
