//! Regular expressions on the command line that select topics or groups by their whole names.

use crate::failure::{Failure, Outcome};
use regex::Regex;

/// Compiles `argument` as a regular expression. Returns `None` if it is a plain name.
///
/// # Errors
/// A usage error if it is not a valid regular expression, or is a shell pattern such as `orders*`.
pub(crate) fn parse(argument: &str) -> Outcome<Option<Regex>> {
    flowstone_notation::name_pattern::parse(argument).map_err(Failure::usage)
}
