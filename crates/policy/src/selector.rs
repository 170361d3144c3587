//! Label selectors.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::labels::PackedLabels;
use crate::limits::{REQUIREMENTS_MAX, VALUES_MAX};

/// Requirements that must all hold. Without any, it selects everything.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Selector(Vec<Requirement>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Requirement {
    key: String,
    /// The values of which the label must have one; any value if absent.
    values: Option<BTreeSet<String>>,
    is_negated: bool,
}

/// A selector as the API server sends it.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct SelectorSpec {
    match_labels: Option<BTreeMap<String, String>>,
    match_expressions: Option<Vec<Expression>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Expression {
    key: String,
    operator: Operator,
    values: Option<BTreeSet<String>>,
}

#[derive(Debug, Deserialize)]
enum Operator {
    In,
    NotIn,
    Exists,
    DoesNotExist,
}

impl From<SelectorSpec> for Selector {
    fn from(spec: SelectorSpec) -> Self {
        let labels = spec.match_labels.into_iter().flatten();
        let labels = labels.map(|(key, value)| Requirement {
            key,
            values: Some([value].into()),
            is_negated: false,
        });

        let expressions = spec.match_expressions.into_iter().flatten();
        let expressions = expressions.map(|expression| Requirement {
            key: expression.key,
            values: matches!(expression.operator, Operator::In | Operator::NotIn)
                .then(|| expression.values.unwrap_or_default()),
            is_negated: matches!(
                expression.operator,
                Operator::NotIn | Operator::DoesNotExist
            ),
        });

        // Sorting lets equal selectors share a set.
        Self(Vec::from_iter(BTreeSet::from_iter(
            labels.chain(expressions),
        )))
    }
}

impl Selector {
    /// Returns the selector of all that have a label, whatever its value.
    pub(crate) fn with_label(key: &str) -> Self {
        Self(vec![Requirement {
            key: key.to_owned(),
            values: None,
            is_negated: false,
        }])
    }

    pub(crate) fn matches(&self, labels: &PackedLabels) -> bool {
        self.0.iter().all(|requirement| {
            let is_listed = |value: &str| {
                requirement
                    .values
                    .as_ref()
                    .is_none_or(|all| all.contains(value))
            };
            labels.get(&requirement.key).is_some_and(is_listed) != requirement.is_negated
        })
    }

    pub(crate) fn check_size(&self) -> Result<(), String> {
        let values = self
            .0
            .iter()
            .flat_map(|requirement| &requirement.values)
            .map(BTreeSet::len);
        if self.0.len() > REQUIREMENTS_MAX || values.sum::<usize>() > VALUES_MAX {
            return Err(format!(
                "a selector has more than {REQUIREMENTS_MAX} requirements or {VALUES_MAX} values"
            ));
        }
        Ok(())
    }
}
