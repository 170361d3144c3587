//! The command line: its declaration and parser, help, usage errors, completions and exit statuses.

pub(crate) mod args;
pub(crate) mod exit;
pub(crate) mod generate;
pub(crate) mod help;
pub(crate) mod help_footer;
mod help_overview;
pub(crate) mod usage;
