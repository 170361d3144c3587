//! Usage errors and their messages: Weave Net's wording when invoked as `weave`
//! (docs/protocol/cli-api.md 2 and 3), Weft's otherwise.

use std::ffi::OsString;

use crate::base::argv0::CalledAs;
use crate::base::hints;

/// What is wrong with a command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum UsageError {
    /// The command is missing or unknown.
    Verb {
        /// The argument given as the command; may be empty.
        word: String,
        /// A command with a similar name.
        suggestion: Option<String>,
    },
    /// The flag is unknown.
    Flag {
        /// The flag as typed, without a value.
        flag: String,
        /// A flag with a similar name.
        suggestion: Option<String>,
    },
    /// An unexpected extra argument.
    Word(String),
    /// The command line ends before the value of this flag.
    NoValue(String),
    /// The value is not one of the valid choices.
    Choice {
        /// The name of what is being chosen.
        what: String,
        /// The value given.
        value: String,
        /// A similar valid choice.
        suggestion: Option<String>,
        /// All valid choices.
        choices: Vec<String>,
    },
    /// A boolean flag has a value other than true or false.
    Boolean {
        /// The flag as typed.
        flag: String,
        /// Its value.
        value: String,
    },
    /// A number was expected.
    Number {
        /// The flag as typed.
        flag: String,
        /// Its value.
        value: String,
    },
    /// An environment variable has an invalid value.
    Variable {
        /// Its name.
        name: OsString,
        /// Its value.
        value: String,
    },
    /// An environment variable is not valid UTF-8. Its value may be a secret, so it is not printed.
    VariableNotText(OsString),
    /// A required argument is missing; the string describes it.
    Missing(String),
    /// Two flags exclude each other.
    Conflict([String; 2]),
    /// The argument at this 1-based position is not valid UTF-8. It may be a secret, so it is not printed.
    NotText(usize),
    /// Any other error from the argument parser.
    Other(String),
}

impl UsageError {
    /// Returns the error message, worded for the name the binary was invoked by.
    pub(crate) fn message(&self, program: CalledAs) -> String {
        match (program, self) {
            (CalledAs::Weave, Self::Verb { word, .. }) => format!("Unknown weave command '{word}'"),
            (CalledAs::Weft, Self::Verb { word, .. }) => format!("unknown command {word:?}"),
            (CalledAs::Weave, Self::Flag { flag, .. }) => {
                format!("flag provided but not defined: {flag}")
            }
            (CalledAs::Weft, Self::Flag { flag, .. }) => format!("unknown flag {flag}"),
            (CalledAs::Weave, Self::NoValue(flag)) => format!("flag needs an argument: {flag}"),
            (CalledAs::Weft, Self::NoValue(flag)) => format!("flag {flag} needs a value"),
            (CalledAs::Weave, Self::Choice { what, value, .. }) if what == "section" => {
                format!("Invalid 'weave status' sub-command: {value}")
            }
            (_, Self::Choice { what, value, .. }) => format!("invalid {what} {value:?}"),
            (_, Self::Word(word)) => format!("unexpected argument {word:?}"),
            (_, Self::Boolean { flag, value }) => {
                format!("invalid boolean value {value:?} for {flag}")
            }
            (_, Self::Number { flag, value }) => {
                format!("invalid value {value:?} for flag {flag}: not a number")
            }
            (_, Self::Variable { name, value }) => {
                format!("invalid {} {value:?}", name.to_string_lossy())
            }
            (_, Self::VariableNotText(name)) => {
                format!("{} is not valid UTF-8", name.to_string_lossy())
            }
            (_, Self::Missing(what)) => format!("no {what} given"),
            (_, Self::Conflict([one, other])) => {
                format!("{one} and {other} cannot be used together")
            }
            (_, Self::NotText(position)) => format!("argument {position} is not valid UTF-8"),
            (_, Self::Other(message)) => message.clone(),
        }
    }

    /// Returns a hint on how to fix the error, if there is one.
    pub(crate) fn hint(&self) -> Option<String> {
        match self {
            Self::Verb { suggestion, .. }
            | Self::Flag { suggestion, .. }
            | Self::Choice { suggestion, .. }
                if suggestion.is_some() =>
            {
                suggestion.as_deref().map(hints::did_you_mean)
            }
            Self::Choice { choices, .. } => Some(hints::one_of(choices)),
            Self::Verb { .. }
            | Self::Flag { .. }
            | Self::Word(_)
            | Self::NoValue(_)
            | Self::Boolean { .. }
            | Self::Number { .. }
            | Self::Variable { .. }
            | Self::VariableNotText(_)
            | Self::Missing(_)
            | Self::Conflict(_)
            | Self::NotText(_)
            | Self::Other(_) => None,
        }
    }
}
