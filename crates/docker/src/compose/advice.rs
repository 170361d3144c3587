//! The call of `weft compose` that refusals and health conditions advise.

use std::collections::BTreeMap;
use std::path::Path;

use super::{
    ENV_FILES_LABEL, FILE_NAMES, FILES_LABEL, Listing, OVERRIDE_NAMES, Service, WORKING_DIR_LABEL,
};

/// Returns the advice, with a shell command, that puts this host's services of a project on networks with the driver `weft`.
/// `labels` are those of a container of `service`, and say how Compose was called.
pub fn advice_to_move(
    listing: &Listing,
    service: &Service,
    labels: &BTreeMap<String, String>,
) -> String {
    let label = |name| labels.get(name).map_or("", String::as_str);
    let paths = |name| label(name).split(',').filter(|path| !path.is_empty());
    let directory = label(WORKING_DIR_LABEL);
    let is_found_by_compose = |path: &str| {
        path.rsplit_once('/').is_some_and(|(parent, name)| {
            parent == directory && (FILE_NAMES.contains(&name) || OVERRIDE_NAMES.contains(&name))
        })
    };

    // Compose was given `--project-directory`. Without it, a bind mount such as `./data` would be another directory.
    if let Some(first) = paths(FILES_LABEL).next()
        && Path::new(directory).join(first).parent() != Some(Path::new(directory))
    {
        return format!(
            "copy {first} into {directory}, so that its relative paths lead to the same data, and there move its project with 'weft compose -p {}'",
            service.project
        );
    }

    // The name selects the volumes, and the file may give another.
    let mut words = vec!["weft", "compose", "-p", &service.project];
    if !paths(FILES_LABEL).all(is_found_by_compose) {
        words.extend(paths(FILES_LABEL).flat_map(|path| ["-f", path]));
    }
    words.extend(paths(ENV_FILES_LABEL).flat_map(|path| ["--env-file", path]));
    match listing.projects().get(&service.project) {
        Some(listed) if !listed.is_empty() => words.extend(listed.iter().map(String::as_str)),
        Some(_) | None => words.push(&service.name),
    }

    // Only a text with a NUL cannot be quoted, and no path has one.
    let command = shlex::try_join(words).unwrap_or_default();
    let command = match shlex::try_quote(directory) {
        Ok(quoted) if !directory.is_empty() => format!("cd {quoted} && {command}"),
        Ok(_) | Err(_) => command,
    };
    format!("move its project with \"{command}\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_to_move_a_project_repeats_how_compose_was_called() {
        let listing = Listing::parse(&["shop=web,db".to_owned()], &[]).unwrap();

        for (project, directory, files, env_files, expected) in [
            (
                "shop",
                "/srv/shop",
                "/srv/shop/compose.yaml,/srv/shop/compose.override.yml",
                "",
                "cd /srv/shop && weft compose -p shop db web",
            ),
            (
                "shop",
                "/my apps",
                "/my apps/compose.yaml,/my apps/live.yaml",
                "/etc/live.env",
                "cd '/my apps' && weft compose -p shop -f '/my apps/compose.yaml' -f '/my apps/live.yaml' --env-file /etc/live.env db web",
            ),
            ("blog", "", "", "", "weft compose -p blog web"),
            (
                "shop",
                "/srv/shop",
                "/opt/release/compose.yaml",
                "",
                "copy /opt/release/compose.yaml into /srv/shop, so that its relative paths lead to the same data, and there move its project with 'weft compose -p shop'",
            ),
        ] {
            let labels = [
                (WORKING_DIR_LABEL, directory),
                (FILES_LABEL, files),
                (ENV_FILES_LABEL, env_files),
            ];
            let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let service = Service {
                project: project.to_owned(),
                name: "web".to_owned(),
                is_one_off: false,
            };
            let advice = advice_to_move(&listing, &service, &labels.into());
            assert_eq!(
                advice
                    .trim_prefix("move its project with \"")
                    .trim_suffix('"'),
                expected
            );
        }
    }
}
