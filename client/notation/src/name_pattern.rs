//! Regular expressions that select topics or groups by their whole names.

use regex::{Regex, RegexBuilder};

/// Characters that mark an argument as a regular expression. They cannot occur in topic names.
const PATTERN_CHARACTERS: &[char] = &['*', '+', '?', '[', ']', '(', ')', '{', '}', '|', '^', '$', '\\'];

/// Compiles `argument` as a regular expression. Returns `None` if it is a plain name.
///
/// # Errors
/// A message for the user if it is not a valid regular expression, or is a shell pattern such as `orders*`.
pub fn parse(argument: &str) -> Result<Option<Regex>, String> {
    argument.contains(PATTERN_CHARACTERS).then(|| compile(argument)).transpose()
}

fn compile(pattern: &str) -> Result<Regex, String> {
    if let Some(meant) = from_shell_pattern(pattern) {
        return Err(format!(
            "`{pattern}` is read as a regular expression, where * repeats the preceding item; write '{meant}'"
        ));
    }
    RegexBuilder::new(&format!("^(?:{pattern})$")).build().map_err(|error| {
        // The first lines of the error show the expression. It was extended here, so it differs from what the user
        // typed.
        let error = error.to_string();
        let why = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
        format!(
            "the pattern `{pattern}` is not a valid regular expression: {why}; write it as in 'orders.*' or \
             'eu-(orders|bills)'"
        )
    })
}

/// Converts a shell glob such as `orders*` into the intended regular expression, `orders.*`. Unconverted, `orders*`
/// would match `order` and `orderss`. Returns `None` if `pattern` does not look like a glob.
fn from_shell_pattern(pattern: &str) -> Option<String> {
    let mut meant = String::new();
    let mut before = None;
    for character in pattern.chars() {
        let repeats_letter = before.is_none_or(|before: char| before.is_ascii_alphanumeric() || "-_".contains(before));
        if character == '*' && repeats_letter {
            meant.push('.');
        }
        meant.push(character);
        before = Some(character);
    }
    (meant != pattern).then_some(meant)
}
