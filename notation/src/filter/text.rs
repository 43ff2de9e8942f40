//! Turns a filter's words and regular expressions into matchers of bounded size.

use regex::bytes::{Regex, RegexBuilder};

/// Maximum size of one compiled matcher, and of the states that it caches.
const MATCHER_BYTES_MAX: usize = 1 << 20;

/// Returns a matcher for `word` in any case. It also finds `ü` written as `\u00fc`, as many JSON libraries do.
pub(super) fn word(word: &str) -> Result<Regex, String> {
    let mut expression = String::from("(?i)");
    for letter in word.chars() {
        let plain = regex::escape(letter.encode_utf8(&mut [0; 4]));
        expression += &match letter.is_ascii() {
            true => plain,
            false => format!("(?:{plain}|{}|{})", escaped(letter.to_lowercase()), escaped(letter.to_uppercase())),
        };
    }
    pattern(&expression)
}

/// Returns a regular expression for JSON's escapes of these letters.
fn escaped(letters: impl Iterator<Item = char>) -> String {
    letters.collect::<String>().encode_utf16().map(|unit| format!(r"\\u{unit:04x}")).collect()
}

pub(super) fn pattern(expression: &str) -> Result<Regex, String> {
    let built = RegexBuilder::new(expression).size_limit(MATCHER_BYTES_MAX).dfa_size_limit(MATCHER_BYTES_MAX).build();
    built.map_err(|error| match error {
        // The library draws the expression on the lines above its reason.
        regex::Error::Syntax(text) => {
            let reason = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
            format!("this is not a regular expression: {reason}")
        }
        _ => "this word or regular expression is too large; shorten it, or its repetitions".to_owned(),
    })
}
