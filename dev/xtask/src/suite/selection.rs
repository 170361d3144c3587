//! The arguments of `cargo xtask test`, and the runs that they select.

use lab::Outcome;
use lab::kernels::Kernel;

use super::needs::Need;
use super::tiers::{Part, Run, Tier};

/// What the command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Selection {
    Quick,
    /// One part of the extended tier, or all but the long one.
    Extended(Option<Part>),
    /// The tests with the previous release, and its guide tests: those that the words select, or else all.
    Compatibility(Vec<String>),
    /// Crates, and parts of tests' names, of both tiers.
    Words(Vec<String>),
    /// The tests that need root, on an emulated kernel: those that the words select, or else all that need nothing else.
    OnKernel(Kernel, Vec<String>),
}

impl Selection {
    pub(super) fn read(arguments: &[&str]) -> Outcome<Self> {
        match arguments {
            [] | ["--quick"] => Ok(Self::Quick),
            ["--extended"] => Ok(Self::Extended(None)),
            ["--extended", "--part", name] => {
                let part = Part::NAMED.iter().find(|(known, _)| known == name);
                let names = Part::NAMED.map(|(known, _)| known).join(", ");
                let (_, part) =
                    part.ok_or_else(|| format!("`{name}` is no part; the parts are {names}"))?;
                Ok(Self::Extended(Some(*part)))
            }
            ["--compat", words @ ..] if words.iter().all(|word| is_word(word)) => {
                let words = words.iter().map(|word| (*word).to_owned()).collect();
                Ok(Self::Compatibility(words))
            }
            ["--kernel", version, words @ ..] if words.iter().all(|word| is_word(word)) => {
                let words = words.iter().map(|word| (*word).to_owned()).collect();
                Ok(Self::OnKernel(Kernel::named(version)?, words))
            }
            words if words.iter().all(|word| is_word(word)) => Ok(Self::Words(
                words.iter().map(|word| (*word).to_owned()).collect(),
            )),
            _ => Err(format!(
                "`{}` selects no tests; give --extended [--part NAME], or [--compat | --kernel VERSION] and the names of crates or tests",
                arguments.join(" ")
            )),
        }
    }

    /// Returns the selected runs. A word that selects none is an error, so that a typo does not go unnoticed beside other words.
    pub(super) fn select<'a>(&self, all: &[Run<'a>]) -> Outcome<Vec<Run<'a>>> {
        let is_selected: &dyn Fn(&Run<'_>) -> bool = match self {
            Self::Quick => &|run| run.tier() == Tier::Quick,
            Self::Extended(None) => {
                &|run| ![Tier::Quick, Tier::Extended(Part::Long)].contains(&run.tier())
            }
            Self::Extended(Some(part)) => &|run| run.tier() == Tier::Extended(*part),
            Self::Compatibility(words) if words.is_empty() => &checks_compatibility,
            Self::Compatibility(words) => {
                let runs = Vec::from_iter(all.iter().copied().filter(checks_compatibility));
                return select_by_words(words, &runs);
            }
            Self::Words(words) => return select_by_words(words, all),
            Self::OnKernel(_, words) if words.is_empty() => &needs_only_the_kernel,
            Self::OnKernel(_, words) => return select_for_kernel(words, all),
        };
        Ok(all.iter().copied().filter(is_selected).collect())
    }

    /// Whether it builds the previous release.
    pub(super) const fn is_compatibility(&self) -> bool {
        matches!(self, Self::Compatibility(_))
    }

    /// Whether it includes the examples in documentation comments.
    pub(super) const fn has_examples(&self) -> bool {
        matches!(self, Self::Extended(None | Some(Part::Core)))
    }
}

fn checks_compatibility(run: &Run<'_>) -> bool {
    run.test.target.is_previous || run.test.needs(Need::PreviousRelease)
}

fn needs_only_the_kernel(run: &Run<'_>) -> bool {
    let is_kernel = |need| [Need::Root, Need::IdleMachine].contains(&need);
    run.test.needs(Need::Root) && run.needs().all(is_kernel)
}

fn select_for_kernel<'a>(words: &[String], all: &[Run<'a>]) -> Outcome<Vec<Run<'a>>> {
    let mut runs = select_by_words(words, all)?;
    runs.retain(|run| run.test.needs(Need::Root) && !run.test.needs(Need::EmulatedMachine));
    if runs.is_empty() {
        return Err("none of these tests depends on the kernel; leave out --kernel".to_owned());
    }
    Ok(runs)
}

fn is_word(argument: &str) -> bool {
    !argument.is_empty() && !argument.starts_with('-')
}

/// The name of a crate selects that crate alone. Any other word selects the tests whose name contains it.
fn select_by_words<'a>(words: &[String], all: &[Run<'a>]) -> Outcome<Vec<Run<'a>>> {
    let mut is_selected = vec![false; all.len()];
    for word in words {
        let is_crate = all.iter().any(|run| run.test.target.package == *word);
        let matches = |run: &Run<'_>| {
            if is_crate {
                run.test.target.package == *word
            } else {
                run.test.name.contains(word)
            }
        };
        if !all.iter().any(matches) {
            return Err(format!(
                "`{word}` is neither a crate nor a part of a test's name"
            ));
        }
        for (run, is_selected) in all.iter().zip(&mut is_selected) {
            *is_selected |= matches(run);
        }
    }
    let selected = all
        .iter()
        .zip(is_selected)
        .filter(|(_, is_selected)| *is_selected);
    Ok(selected.map(|(run, _)| *run).collect())
}

#[cfg(test)]
mod tests {
    use super::super::{catalogue, tiers};
    use super::*;

    /// Returns the sorted names of the runs that several commands select in this workspace.
    fn selected(commands: &[&[&str]]) -> Outcome<Vec<String>> {
        let tests = catalogue::read(&lab::cargo::workspace_root())?;
        let all = tiers::runs(&tests);
        let mut names = Vec::new();
        for arguments in commands {
            let runs = Selection::read(arguments)?.select(&all)?;
            names.extend(runs.iter().map(Run::to_string));
        }
        names.sort();
        Ok(names)
    }

    #[test]
    fn the_two_tiers_have_every_run_once_and_so_have_the_quick_tier_and_the_parts() {
        let tests = catalogue::read(&lab::cargo::workspace_root()).unwrap();
        let mut all = Vec::from_iter(tiers::runs(&tests).iter().map(Run::to_string));
        all.sort();
        assert!(all.len() > 2900, "{}", all.len());

        let parts = Part::NAMED.map(|(name, _)| ["--extended", "--part", name]);
        assert_eq!(selected(&[&[], &["--extended"], &parts[3]]).unwrap(), all);
        assert_eq!(
            selected(&[&[], &parts[0], &parts[1], &parts[2], &parts[3]]).unwrap(),
            all
        );
    }

    #[test]
    fn a_crate_selects_only_its_own_tests_and_another_word_those_of_any_crate() {
        let of_crate = selected(&[&["policy"]]).unwrap();
        assert!(of_crate.iter().all(|name| name.starts_with("policy ")));
        let by_name = selected(&[&["policy::"]]).unwrap();
        assert!(by_name.iter().any(|name| name.starts_with("e2e policy::")));
    }

    #[test]
    fn a_typo_is_refused() {
        for arguments in [
            &["--extnded"][..],
            &[""],
            &["--kernel"],
            &["--kernel", "5.1"],
            &["--extended", "ipam"],
            &["--extended", "--part", "dns"],
        ] {
            assert!(Selection::read(arguments).is_err(), "{arguments:?}");
        }
        let error = selected(&[&["ipam", "ipaam"]]).unwrap_err();
        assert!(error.contains("`ipaam` is neither"), "{error}");
    }
}
