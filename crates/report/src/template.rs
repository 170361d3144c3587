//! The subset of Go's text/template that `report -f` promises (docs/protocol/cli-api.md 6).
//!
//! Supported: field paths, `$` and variables, literals, pipelines, parentheses, `if`/`else if`,
//! `range`, `with`, comments, trim markers, and the functions of `functions`. Everything else is a
//! parse error. Objects whose keys begin with a capital are structs, others maps.
//!
//! Whoever writes a template may be hostile: `parse` bounds its size and depth, `budget` the texts, the work
//! and the time of a rendering.

mod budget;
mod functions;
mod parse;
mod value;

use std::borrow::Cow;
use std::io;

use api::report::Report;

use budget::{Budget, STEP_BYTES, Text};
use parse::{Command, Node, Operand, Pipeline};
use value::{Entry, Value, entry, is_map};

pub use budget::ExecError;
pub use parse::ParseError;

/// The largest report that a template is rendered over, in bytes of JSON. It is twice the report of the largest mesh.
const REPORT_BYTES_MAX: usize = 48 << 20;
/// The sections that a report omits while they are off. A template then finds them nil, as opposed to undefined.
const OPTIONAL: [&str; 5] = ["IPAM", "DNS", "Proxy", "Plugin", "Troubles"];

/// A parsed template.
#[derive(Debug)]
pub struct Template {
    nodes: Vec<Node>,
}

impl Template {
    /// Parses a template.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        Ok(Self {
            nodes: parse::parse(text)?,
        })
    }

    /// Renders the template over a report, unless `in_time` becomes false meanwhile.
    pub fn render(&self, report: Report, in_time: &dyn Fn() -> bool) -> Result<String, ExecError> {
        let mut json = BoundedJson(Vec::new());
        serde_json::to_writer(&mut json, &report)
            .map_err(|_| ExecError::new("the report is too large for templates"))?;
        // A large report is not kept in memory in two forms.
        drop(report);
        self.render_json(&json.0, in_time)
    }

    fn render_json(&self, json: &[u8], in_time: &dyn Fn() -> bool) -> Result<String, ExecError> {
        let mut root = serde_json::from_slice(json).expect("our own JSON parses");
        if let Value::Object(entries) = &mut root {
            let is_off = |name: &&str| entry(entries, name).is_none();
            let off = OPTIONAL.into_iter().filter(is_off);
            let off = off.map(|name| (Cow::Borrowed(name), Value::Null));
            let all: Vec<Entry<'_>> = entries.iter().cloned().chain(off).collect();
            *entries = all.into();
        }

        let budget = Budget::new(in_time);
        let mut run = Run {
            out: Text::new(&budget),
            variables: vec![("$", root.clone())],
            budget: &budget,
        };
        run.nodes(&self.nodes, &root)?;
        Ok(run.out.finish())
    }
}

/// A buffer for JSON that refuses to grow beyond the limit.
struct BoundedJson(Vec<u8>);

impl io::Write for BoundedJson {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > REPORT_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// One rendering: the text so far and the variables in scope.
struct Run<'a> {
    out: Text<'a>,
    variables: Vec<(&'a str, Value<'a>)>,
    budget: &'a Budget<'a>,
}

impl<'a> Run<'a> {
    fn nodes(&mut self, nodes: &'a [Node], dot: &Value<'a>) -> Result<(), ExecError> {
        for node in nodes {
            self.budget.spend(STEP_BYTES)?;
            let scope = self.variables.len();
            match node {
                Node::Text(text) => self.out.push(text)?,
                Node::Action(pipeline) => {
                    // A variable that it declares stays in scope for the following nodes.
                    self.action(pipeline, dot)?;
                    continue;
                }
                Node::If {
                    pipeline,
                    then,
                    otherwise,
                } => {
                    let value = self.pipeline(pipeline, dot)?;
                    let is_true = functions::truth(value.as_ref());
                    self.nodes(if is_true { then } else { otherwise }, dot)?;
                }
                Node::With {
                    pipeline,
                    then,
                    otherwise,
                } => match self.pipeline(pipeline, dot)? {
                    Some(value) if functions::truth(Some(&value)) => self.nodes(then, &value)?,
                    _ => self.nodes(otherwise, dot)?,
                },
                Node::Range {
                    pipeline,
                    then,
                    otherwise,
                } => self.range(pipeline, then, otherwise, dot)?,
            }
            self.variables.truncate(scope);
        }
        Ok(())
    }

    fn action(&mut self, pipeline: &'a Pipeline, dot: &Value<'a>) -> Result<(), ExecError> {
        let value = self.pipeline(pipeline, dot)?;
        match (pipeline.variables.is_empty(), value) {
            (true, Some(value)) => functions::display(&value, &mut self.out),
            (true, None) => self.out.push("<no value>"),
            (false, _) => Ok(()),
        }
    }

    fn range(
        &mut self,
        pipeline: &'a Pipeline,
        then: &'a [Node],
        otherwise: &'a [Node],
        dot: &Value<'a>,
    ) -> Result<(), ExecError> {
        let value = self.evaluate(pipeline, dot)?.unwrap_or(Value::Null);
        if !functions::truth(Some(&value)) {
            return self.nodes(otherwise, dot);
        }
        match &value {
            Value::List(list) => {
                for (index, item) in list.iter().enumerate() {
                    self.item(pipeline, then, Value::count(index), item)?;
                }
            }
            Value::Object(entries) => {
                for (key, item) in entries.iter() {
                    self.item(pipeline, then, Value::Text(key.clone()), item)?;
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::Text(_) => {
                let value = functions::brief(&value);
                return Err(ExecError::new(format!("range can't iterate over {value}")));
            }
        }
        Ok(())
    }

    /// Runs one iteration of a `range`.
    fn item(
        &mut self,
        pipeline: &'a Pipeline,
        then: &'a [Node],
        key: Value<'a>,
        item: &Value<'a>,
    ) -> Result<(), ExecError> {
        self.budget.spend(STEP_BYTES)?;
        let scope = self.variables.len();
        match pipeline.variables.as_slice() {
            [] => {}
            [only] => self.variables.push((only, self.copy(item)?)),
            [first, second, ..] => {
                self.variables.push((first, key));
                self.variables.push((second, self.copy(item)?));
            }
        }
        self.nodes(then, item)?;
        self.variables.truncate(scope);
        Ok(())
    }

    /// Evaluates a pipeline, and declares or assigns its variable.
    fn pipeline(
        &mut self,
        pipeline: &'a Pipeline,
        dot: &Value<'a>,
    ) -> Result<Option<Value<'a>>, ExecError> {
        let value = self.evaluate(pipeline, dot)?;
        if let [name] = pipeline.variables.as_slice() {
            let stored = self.copy(value.as_ref().unwrap_or(&Value::Null))?;
            if pipeline.assigns {
                let at = self.position(name)?;
                self.variables[at].1 = stored;
            } else {
                self.variables.push((name, stored));
            }
        }
        Ok(value)
    }

    fn evaluate(
        &self,
        pipeline: &'a Pipeline,
        dot: &Value<'a>,
    ) -> Result<Option<Value<'a>>, ExecError> {
        let mut previous: Option<Option<Value<'a>>> = None;
        for command in &pipeline.commands {
            previous = Some(self.command(command, dot, previous.take())?);
        }
        previous.ok_or_else(|| ExecError::new("empty pipeline"))
    }

    /// `piped` is the result of the command before, which becomes the last argument.
    fn command(
        &self,
        command: &'a Command,
        dot: &Value<'a>,
        piped: Option<Option<Value<'a>>>,
    ) -> Result<Option<Value<'a>>, ExecError> {
        match command {
            Command::Value(operand) => {
                if piped.is_some() {
                    return Err(ExecError::new("can't give argument to non-function"));
                }
                self.operand(operand, dot)
            }
            Command::Call { name, arguments } if name == "and" || name == "or" => {
                // These two evaluate their arguments only until the result is known.
                let stop_at = name == "or";
                let mut last = None;
                for argument in arguments {
                    last = self.operand(argument, dot)?;
                    if functions::truth(last.as_ref()) == stop_at {
                        return Ok(last);
                    }
                }
                Ok(piped.unwrap_or(last))
            }
            Command::Call { name, arguments } => {
                let mut values = Vec::with_capacity(arguments.len() + 1);
                for argument in arguments {
                    values.push(self.operand(argument, dot)?.unwrap_or(Value::Null));
                }
                if let Some(value) = piped {
                    values.push(value.unwrap_or(Value::Null));
                }
                functions::call(name, &values, self.budget).map(Some)
            }
        }
    }

    fn operand(
        &self,
        operand: &'a Operand,
        dot: &Value<'a>,
    ) -> Result<Option<Value<'a>>, ExecError> {
        let (group, variable);
        let (value, path) = match operand {
            Operand::Literal(value) => (value, &[][..]),
            Operand::Path(path) => (dot, path.as_slice()),
            Operand::Variable(name, path) => {
                variable = self.position(name)?;
                (&self.variables[variable].1, path.as_slice())
            }
            Operand::Group(pipeline, path) => {
                group = self.evaluate(pipeline, dot)?;
                match (&group, path.first()) {
                    (Some(value), _) => (value, path.as_slice()),
                    (None, None) => return Ok(None),
                    (None, Some(name)) => {
                        return Err(ExecError::new(format!("nil value has no field {name}")));
                    }
                }
            }
        };

        let found = resolve_fields(value, path)?;
        found.map(|value| self.copy(value)).transpose()
    }

    /// Returns the position of the newest variable with a name.
    fn position(&self, name: &str) -> Result<usize, ExecError> {
        let found = self.variables.iter().rposition(|(known, _)| *known == name);
        let at = found.ok_or_else(|| ExecError::new(format!("undefined variable: {name}")))?;
        // The search is charged to the budget, with one byte for each variable that it compared.
        self.budget.spend(self.variables.len() - at)?;
        Ok(at)
    }

    fn copy(&self, value: &Value<'a>) -> Result<Value<'a>, ExecError> {
        self.budget.spend(STEP_BYTES + value.own_bytes())?;
        Ok(value.clone())
    }
}

/// Looks up a path of field names. A missing key of a map has no value; a missing field of a struct
/// is an error.
fn resolve_fields<'v, 'a>(
    mut value: &'v Value<'a>,
    path: &[String],
) -> Result<Option<&'v Value<'a>>, ExecError> {
    for (index, name) in path.iter().enumerate() {
        let is_last = index + 1 == path.len();
        value = match value {
            Value::Object(entries) => match entry(entries, name) {
                Some(found) => found,
                None if is_last && is_map(entries) => return Ok(None),
                None => return Err(ExecError::new(format!("can't evaluate field {name}"))),
            },
            Value::Null => {
                let error = format!("nil pointer evaluating field {name}");
                return Err(ExecError::new(error));
            }
            Value::Bool(_) | Value::Number(_) | Value::Text(_) | Value::List(_) => {
                return Err(ExecError::new(format!("can't evaluate field {name}")));
            }
        };
    }
    Ok(Some(value))
}

#[cfg(test)]
mod tests;
