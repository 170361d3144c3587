//! The findings and the text of `weft doctor`.

use std::fmt::Write as _;

use api::doctor::{Check, Diagnosis};
use api::v1::status::Trouble;

use crate::health::{Kind, Severity};

/// The results, in the order of their exit statuses.
const RESULTS: [&str; 3] = ["healthy", "warnings", "broken"];

/// Returns a finding with the id and the remedy of the catalogue.
pub fn finding(kind: Kind, evidence: String) -> Trouble {
    let severity = match kind.severity() {
        Severity::Critical | Severity::Error => Severity::Critical,
        Severity::Warning | Severity::Notice => Severity::Warning,
    };
    Trouble {
        id: kind.id().to_owned(),
        what: evidence,
        remedy: kind.remedy().to_owned(),
        severity: Some(severity.name().to_owned()),
    }
}

fn level(finding: &Trouble) -> u8 {
    1 + u8::from(finding.severity.as_deref() == Some(Severity::Critical.name()))
}

/// Returns the diagnosis and its exit status. A finding that an earlier check has made too is left out.
pub fn diagnose(mut checks: Vec<Check>) -> (Diagnosis, u8) {
    let mut seen = std::collections::BTreeSet::new();
    for check in &mut checks {
        check
            .findings
            .retain(|it| seen.insert((it.id.clone(), it.what.clone())));
    }
    let status = checks
        .iter()
        .flat_map(|it| &it.findings)
        .map(level)
        .max()
        .unwrap_or(0);
    (
        Diagnosis {
            result: RESULTS[usize::from(status)].to_owned(),
            checks,
            hosts: Vec::new(),
        },
        status,
    )
}

/// Returns a line for each check without findings, two for each finding, and the result.
pub fn text(diagnosis: &Diagnosis) -> String {
    let mut text = String::new();
    for Check {
        name,
        note,
        skipped,
        findings,
    } in &diagnosis.checks
    {
        if findings.is_empty() {
            let mark = if *skipped { "skipped" } else { "ok" };
            let _ = writeln!(text, "{mark:<8} {name:<9} {note}");
        }
        for it in findings {
            let mark = if level(it) == 2 { "BROKEN" } else { "WARNING" };
            let _ = writeln!(
                text,
                "{mark:<8} {name:<9} [{}] {}\n{:19}{}",
                it.id, it.what, "", it.remedy
            );
        }
    }
    text + "Result: " + &diagnosis.result + "\n"
}
