//! Writes, checks or removes the placement in a project's files. The user runs the commands that change containers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use api::v1::compose::ROUTE;
use docker::compose::placement::{
    self, PLACEMENT_NAME, PlacementFile, WITHOUT_WEFT, check_host, file_of, parse_assignments,
};
use docker::compose::plan::{HEADER, Host, Plan, Project, Refusal};
use docker::network::options::Bridges;
use serde_json::json;
use wire::quote::printable;

use super::edits::{Edits, Found};
use super::files::Files;
use super::local_host::LocalHost;
use super::next_steps::{self, Existing, Step};
use super::programs::Compose;
use crate::base::error::{Failure, Outcome};
use crate::base::hints;
use crate::cli::args::compose::ComposeArgs;
use crate::client::Client;

/// Stands for all services that have no host yet.
const ALL_OTHERS: &str = "*";

/// What the command has found out before it changes anything.
struct Survey<'a> {
    client: &'a Client,
    local: Option<LocalHost>,
    compose: Compose,
    files: Files,
    /// The contents of the project's files, in their order.
    found: Vec<Found>,
    /// The project as the user's own lines define it, with the services of all profiles, and Compose's description of that.
    project: Project,
    description: String,
}

pub(super) fn run(client: &Client, args: &ComposeArgs) -> Outcome {
    let names_own =
        !args.services.is_empty() && args.services.iter().all(|word| !word.contains('='));
    let local = LocalHost::find(client, names_own)?;
    let compose = Compose::find(args)?;
    let files = Files::find(args)?;
    let found = files.all.iter().map(|path| Found::read(path));
    let found = found.collect::<anyhow::Result<Vec<_>>>()?;

    let description = compose.describe_own_project(&files, &found)?;
    let survey = Survey {
        client,
        local,
        project: Compose::parse(&description)?,
        description,
        compose,
        files,
        found,
    };
    if args.undo {
        return survey.undo();
    }

    // Without arguments, a host that has named its own services keeps them.
    let listed = survey
        .local
        .as_ref()
        .and_then(|local| local.listed(&survey.project.name));
    let own = match names_own {
        true => Some(args.services.iter().cloned().collect()),
        false if args.services.is_empty() && !survey.has_document_in_repository()? => {
            listed.cloned()
        }
        false => None,
    };
    survey.place(args, own.as_ref())
}

impl Survey<'_> {
    /// `own` has this host's services, if the placement is to speak of no other host.
    fn place(&self, args: &ComposeArgs, own: Option<&BTreeSet<String>>) -> Outcome {
        let stored = Found::read(&self.files.placement_directory().join(PLACEMENT_NAME))?;
        let mut placement = match stored.text.as_str() {
            "" => PlacementFile::default(),
            text => PlacementFile::parse(text)
                .map_err(|why| anyhow!("{}: {why}", stored.path.display()))?,
        };
        self.choose(&mut placement, args, own)
            .map_err(|refusal| self.refuse(&refusal))?;

        let local = self
            .local
            .as_ref()
            .filter(|local| placement.hosts().contains(local.name()));
        let existing = local
            .map(|_| Existing::find(&self.project.name))
            .transpose()?;
        let plans = self.plan(&placement, local.zip(existing.as_ref()))?;

        let holder = self.holder(own.is_some())?;
        let mut texts = BTreeMap::from_iter(
            plans
                .iter()
                .map(|(host, plan)| (file_of(host), plan.document.clone())),
        );
        texts.insert(file_of(WITHOUT_WEFT), format!("{HEADER}{{}}\n"));
        texts.insert(PLACEMENT_NAME.to_owned(), placement.to_text());
        let edits = self.edits(Some(holder), texts)?;
        if args.check {
            return self.check(&edits);
        }

        let has_new_setting = edits.apply(|| {
            self.verify(&plans)?;
            match local {
                Some(local) => local.list(self.client, &self.project.name, own),
                None => Ok(false),
            }
        })?;

        let warnings = BTreeSet::from_iter(plans.values().flat_map(|plan| &plan.warnings));
        hints::warn(warnings.iter().map(|warning| printable(warning)));
        hints::warn(self.files.warning());

        let command_line = self.compose.command_line(&self.files);
        let own_plan =
            local.and_then(|local| Some((plans.get(local.name())?, local.driver().ok()?)));
        let steps = match own_plan.as_ref().zip(existing) {
            Some(((plan, driver), existing)) => {
                next_steps::after_placing(&command_line, plan, &existing, driver, own.is_some())
            }
            None => vec![Step::on_each_host(&command_line)],
        };
        let done = json!({
            "project": self.project.name,
            "services": own_plan.map_or_default(|(plan, _)| plan.services.clone()),
            "placement": placement.services,
            "override_file": holder.path,
            "changed": has_new_setting || !edits.paths().is_empty(),
            "commands": Vec::from_iter(steps.iter().flat_map(|step| &step.commands)),
            "warnings": warnings,
        });
        let steps = String::from_iter(steps.iter().map(ToString::to_string));
        self.client.say(
            &done,
            &(self.summary(&placement, own, &holder.path) + &steps),
        )
    }

    /// Brings a placement up to date with the project and the arguments.
    fn choose(
        &self,
        placement: &mut PlacementFile,
        args: &ComposeArgs,
        own: Option<&BTreeSet<String>>,
    ) -> Result<(), Refusal> {
        let names = BTreeSet::from_iter(self.project.services());
        placement.idle.extend(args.idle.iter().cloned());
        placement.change(|services| services.retain(|name, _| names.contains(name)));

        if let (Some(own), Some(local)) = (own, &self.local) {
            self.project.check_names(own)?;
            placement.change(|services| {
                services.retain(|_, hosts| !hosts.remove(local.name()) || !hosts.is_empty());
                for name in own {
                    services
                        .entry(name.clone())
                        .or_default()
                        .insert(local.name().to_owned());
                }
            });
        } else {
            let mut given = parse_assignments(&args.services)?;
            let default = given.remove(ALL_OTHERS);
            self.project.check_names(&given.keys().cloned().collect())?;
            for (name, hosts) in self.project.constraints() {
                if given
                    .insert(name.clone(), hosts.clone())
                    .is_some_and(|other| other != hosts)
                {
                    return Err(Refusal {
                        cause: format!("the constraint node.hostname gives {name} another host"),
                        hint: "change or remove the constraint".to_owned(),
                    });
                }
            }

            let is_new = |name: &&String| {
                !placement.services.contains_key(*name) && !given.contains_key(*name)
            };
            let new = Vec::from_iter(names.into_iter().filter(is_new).cloned());
            match (default, new.first()) {
                (Some(hosts), _) => given.extend(new.into_iter().map(|name| (name, hosts.clone()))),
                (None, Some(first)) => {
                    return Err(Refusal {
                        cause: format!("these services have no host: {}", new.join(" ")),
                        hint: format!(
                            "add {first}=HOST, or {first}= to run it nowhere; '{ALL_OTHERS}=HOST' places all of them"
                        ),
                    });
                }
                (None, None) => {}
            }
            placement.change(|services| services.extend(given));
        }

        placement.hosts().into_iter().try_for_each(check_host)?;
        (!placement.hosts().is_empty()).ok_or_else(|| Refusal {
            cause: "the placement has no host".to_owned(),
            hint: "write SERVICE=HOST".to_owned(),
        })
    }

    /// Plans the part of each host. What the `local` one knows leads to warnings and refusals, and changes no file.
    fn plan(
        &self,
        placement: &PlacementFile,
        local: Option<(&LocalHost, &Existing)>,
    ) -> Result<BTreeMap<String, Plan>, Failure> {
        let (driver, bridges) = match local {
            Some((local, _)) => (
                local.driver().map_err(|refusal| self.refuse(&refusal))?,
                self.client.get_json("/v1/docker-bridges")?,
            ),
            None => ("weft".to_owned(), Bridges::default()),
        };

        let plan = |name: &str| {
            let host = Host {
                name,
                driver: &driver,
                networks: local.map(|(_, existing)| &existing.networks),
                bridges: &bridges,
            };
            let plan = self.project.plan(placement, &host)?;
            local.map_or(Ok(()), |(local, _)| local.check_subnets(&plan))?;
            Ok((name.to_owned(), plan))
        };
        let plans = placement.hosts().into_iter().map(plan);
        plans
            .collect::<Result<_, Refusal>>()
            .map_err(|refusal| self.refuse(&refusal))
    }

    /// Returns whether another file than the override file has Weft's document.
    fn has_document_in_repository(&self) -> anyhow::Result<bool> {
        Ok(self.holder(false)?.parse()?.has_document())
    }

    /// Returns the file for Weft's document. A host that speaks only for itself leaves the project's own files alone, which its
    /// next deploy would replace.
    fn holder(&self, is_for_one_host: bool) -> anyhow::Result<&Found> {
        let mut shared = self.files.all.iter().zip(&self.found);
        let shared = shared.rfind(|(path, _)| self.files.is_deployed(path));
        let (_, shared) = shared.context("name the project's own file with -f")?;
        if !is_for_one_host || shared.parse()?.has_document() {
            return Ok(shared);
        }
        let mut all = self.files.all.iter().zip(&self.found);
        let own = all.find(|(path, _)| **path == self.files.override_path);
        Ok(own.map_or(shared, |(_, found)| found))
    }

    /// Plans Weft's document in the `holder` alone, and these `texts` as Weft's only files in the placement's directory.
    fn edits(
        &self,
        holder: Option<&Found>,
        mut texts: BTreeMap<String, String>,
    ) -> anyhow::Result<Edits> {
        let mut edits = Edits::new(&self.files.all[0])?;
        let directory = self.files.placement_directory();
        for entry in std::fs::read_dir(&directory)
            .into_iter()
            .flatten()
            .flatten()
        {
            let is_ours = |file: Found| file.text.starts_with(HEADER.trim_end());
            let name = entry.file_name().to_string_lossy().into_owned();
            if name == PLACEMENT_NAME || Found::read(&entry.path()).is_ok_and(is_ours) {
                texts.entry(name).or_default();
            }
        }
        for (name, text) in texts {
            edits.set(&Found::read(&directory.join(name))?, text);
        }

        let inclusion = placement::inclusion(&self.files.relative_placement_directory());
        for file in &self.found {
            let parsed = file.parse()?;
            let text = match holder.is_some_and(|holder| holder.path == file.path) {
                true => parsed.with_document(&inclusion),
                false => parsed.without_document(),
            };
            edits.set(file, text);
        }
        Ok(edits)
    }

    /// Fails unless Compose reads the user's lines as before, and accepts each host's part.
    fn verify(&self, plans: &BTreeMap<String, Plan>) -> anyhow::Result<()> {
        let file =
            |host: &str| std::path::absolute(self.files.placement_directory().join(file_of(host)));
        let unplaced = self
            .compose
            .describe_project(&self.files, &file(WITHOUT_WEFT)?, true)?;
        ensure!(
            unplaced == self.description,
            "a further document would change the last value in the Compose file: end that file with a line break"
        );

        let different =
            BTreeMap::from_iter(plans.iter().map(|(host, plan)| (&plan.services, host)));
        for host in different.into_values() {
            let described = self
                .compose
                .describe_project(&self.files, &file(host)?, false);
            let described = described.with_context(|| format!("checking the part of {host}"))?;
            ensure!(
                Compose::parse(&described)?.is_placed(),
                "Compose does not read the placement: name the project's files with -f"
            );
        }
        Ok(())
    }

    fn check(&self, edits: &Edits) -> Outcome {
        let outdated = Vec::from_iter(
            edits
                .paths()
                .into_iter()
                .map(|path| shown(path).display().to_string()),
        );
        if outdated.is_empty() {
            return self.client.say(
                &json!({ "project": self.project.name }),
                "The placement is up to date.\n",
            );
        }
        Err(self.refuse(&Refusal {
            cause: format!("the placement is out of date in {}", outdated.join(", ")),
            hint: "run the command without --check, and commit the files".to_owned(),
        }))
    }

    fn summary(
        &self,
        placement: &PlacementFile,
        own: Option<&BTreeSet<String>>,
        holder: &Path,
    ) -> String {
        let project = &self.project.name;
        let joined =
            |names: &BTreeSet<String>| Vec::from_iter(names.iter().map(String::as_str)).join(", ");
        if let Some(own) = own {
            return format!(
                "This host runs {} of the project {project}, as {} says.\n",
                joined(own),
                holder.display()
            );
        }

        let rows = placement.services.iter();
        let rows = rows.map(|(service, hosts)| vec![service.clone(), joined(hosts)]);
        format!(
            "{}Commit {} and {}. The end of that file says how to run the project without Weft.\n",
            report::table::table(&["SERVICE", "HOSTS"], rows, usize::MAX),
            shown(&self.files.placement_directory()).display(),
            shown(holder).display()
        )
    }

    fn undo(&self) -> Outcome {
        let name = &self.project.name;
        let edits = self.edits(None, BTreeMap::new())?;
        let has_new_setting = edits.apply(|| match &self.local {
            Some(local) => {
                self.client
                    .delete_json::<()>(&format!("{ROUTE}/projects/{name}"))?;
                local.list(self.client, name, None)
            }
            None => Ok(false),
        })?;

        let has_changed = has_new_setting || !edits.paths().is_empty();
        let done = json!({ "project": name, "override_file": self.files.override_path, "changed": has_changed });
        let text = format!(
            "The project {name} is no longer split, so Compose would run all its services here.\n\
             Its containers and networks stay as they are until you create them again.\n"
        );
        self.client.say(&done, &text)
    }

    fn refuse(&self, refusal: &Refusal) -> Failure {
        Failure::with_hint(
            self.client.program,
            &printable(&refusal.cause),
            &printable(&refusal.hint),
        )
    }
}

/// Returns a path relative to the current directory, if it is in that.
fn shown(path: &Path) -> PathBuf {
    let current = std::env::current_dir().unwrap_or_default();
    path.strip_prefix(current).unwrap_or(path).to_owned()
}
