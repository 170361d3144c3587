//! What the benches have in common that compare contestants round by round: the options that are not their own, what
//! becomes of the result, and the summary of rounds.

use std::path::PathBuf;

use crate::options::Options;
use crate::race::document;
use crate::stage::Outcome;
use lab::cargo::build_release;

/// What every bench is told.
#[derive(Default)]
pub(crate) struct Bench {
    /// Whether the result goes into `docs/performance.md`.
    write: bool,
    /// Whether a goal that was missed is a failure.
    check: bool,
    /// A binary to be measured instead of one built from these sources.
    weft: Option<PathBuf>,
}

impl Bench {
    /// Reads the options every bench has, and leaves others to `own`, which takes its value and says whether it
    /// knows the name.
    pub(crate) fn read(
        arguments: &[&str],
        mut own: impl FnMut(&str, &mut Options<'_>) -> Outcome<bool>,
    ) -> Outcome<Self> {
        let mut bench = Self::default();
        let mut options = Options::of(arguments);
        while let Some(name) = options.next_name() {
            match name {
                "--write" => bench.write = true,
                "--check" => bench.check = true,
                "--weft" => bench.weft = Some(PathBuf::from(options.value()?)),
                _ if own(name, &mut options)? => {}
                _ => return options.unknown(),
            }
        }
        Ok(bench)
    }

    /// The binary to be measured.
    pub(crate) fn weft(&self) -> Outcome<PathBuf> {
        self.weft.clone().map_or_else(build_release, Ok)
    }

    /// Shows the result, and writes it to the part of that name if that is wanted. Returns whether everything that
    /// was to be checked is well.
    pub(crate) fn finish(&self, name: &str, text: &str, is_reached: bool) -> Outcome<bool> {
        println!("\n{text}");
        if self.write {
            document::write(name, text)?;
        }
        Ok(!self.check || is_reached)
    }
}

/// Lowest, median and highest of the values of some rounds, at least one.
pub(crate) fn summary(values: impl Iterator<Item = f64>) -> (f64, f64, f64) {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let last = values.len() - 1;
    let median = f64::midpoint(values[last / 2], values[last.div_ceil(2)]);
    (values[0], median, values[last])
}
