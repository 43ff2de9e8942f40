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

/// Returns a text with which every name begins that `pattern` matches. It may be shorter than their common beginning.
pub fn literal_prefix(pattern: &str) -> String {
    let mut prefix = String::new();
    if has_alternatives(pattern) {
        return prefix;
    }
    let mut characters = pattern.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            'a'..='z' | 'A'..='Z' | '0'..='9' | '-' | '_' => prefix.push(character),
            '\\' if characters.next_if_eq(&'.').is_some() => prefix.push('.'),
            // These make the character before them optional.
            '*' | '?' | '{' => {
                prefix.pop();
                break;
            }
            _ => break,
        }
    }
    prefix
}

/// Returns whether `pattern` may have a `|` outside all parentheses.
fn has_alternatives(pattern: &str) -> bool {
    let Some(last) = pattern.rfind('|') else { return false };
    // A parenthesis in a class or behind a backslash opens nothing, so only the plainest form is trusted.
    pattern[..last]
        .split_once('(')
        .is_none_or(|(before, inside)| before.contains(['|', '[']) || before.ends_with('\\') || inside.contains(')'))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literal_prefix_ends_before_anything_that_is_optional() {
        for (pattern, prefix) in [
            ("shop-.*", "shop-"),
            ("ads.*", "ads"),
            (r"ads\..*", "ads."),
            (r"ads\.?x", "ads"),
            ("orders?", "order"),
            ("eu-(orders|bills)", "eu-"),
            ("eu-a|us-a", ""),
            ("eu-(a|b)|us", ""),
            ("eu[(]a|us", ""),
            (".*", ""),
        ] {
            assert_eq!(literal_prefix(pattern), prefix, "{pattern}");
        }
    }
}
