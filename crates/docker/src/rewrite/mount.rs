//! The mount of the wait program, and its conflicts with the user's own paths.

use super::error::RewriteError;
use crate::object::{Object, WrongType};
use crate::{DIRECTORY, PROGRAM};

/// Removes the wait program's mount from a configuration that was copied from another container, as tools do that
/// recreate containers. Its source may be a directory of Weave Net or of another Weft installation.
pub(super) fn remove(host_config: &mut Object) -> Result<(), WrongType> {
    if let Some(mut binds) = host_config.texts("Binds")? {
        binds.retain(|bind| !bind.contains(&format!(":{DIRECTORY}:ro")));
        host_config.set("Binds", &binds);
    }
    Ok(())
}

/// Mounts `directory` at `/w`. Fails if the user mounts anything there.
pub(super) fn add(
    host_config: &mut Object,
    directory: &str,
    options: &str,
) -> Result<(), RewriteError> {
    let own = format!("{directory}:{DIRECTORY}:ro{options}");
    let mut binds = host_config.texts("Binds")?.unwrap_or_default();
    binds.retain(|bind| *bind != own);
    refuse_hidden(
        binds
            .iter()
            .map(|bind| bind.split(':').nth(1).unwrap_or(bind)),
    )?;

    refuse_hidden(host_config.object("Tmpfs")?.keys())?;
    for mount in host_config.objects("Mounts")? {
        refuse_hidden([mount.text("Target")?.as_str()])?;
    }
    binds.push(own);
    host_config.set("Binds", &binds);
    Ok(())
}

/// Fails if the wait program would hide a volume of the described container, which a new one is to share.
pub fn check_shared_volumes(description: &[u8]) -> Result<(), RewriteError> {
    let Some(container) = Object::parse(description) else {
        return Ok(());
    };

    for mount in container.objects("Mounts")? {
        let source = mount.text("Source")?;
        let is_wait_program = mount.text("Type")? == "bind"
            && ["/w", "/w-noop", "/w-nomcast"]
                .iter()
                .any(|end| source.ends_with(end));
        if !is_wait_program && container.text("Path")? != PROGRAM {
            refuse_hidden([mount.text("Destination")?.as_str()])?;
        }
    }
    Ok(())
}

/// Fails if one of these paths in the container is `/w` or below it.
pub(super) fn refuse_hidden<'a>(
    paths: impl IntoIterator<Item = &'a str>,
) -> Result<(), RewriteError> {
    let hidden = paths.into_iter().find(|path| is_hidden(path));
    hidden.map_or(Ok(()), |path| Err(RewriteError::Reserved(path.to_owned())))
}

fn is_hidden(path: &str) -> bool {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.first().copied() == DIRECTORY.strip_prefix('/')
}
