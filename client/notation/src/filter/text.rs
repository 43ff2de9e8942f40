//! Turns a filter's words and regular expressions into matchers of bounded size.

use regex::bytes::{Regex, RegexBuilder};

/// Maximum size of a filter's compiled regular expressions together, and of the states that they cache.
const PATTERNS_BYTES_MAX: usize = 1 << 20;
/// Maximum size of the states that a word caches. Its compiled size grows only with its length.
const WORD_CACHE_BYTES_MAX: usize = 32 << 10;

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
    build(&expression, PATTERNS_BYTES_MAX, WORD_CACHE_BYTES_MAX)
}

/// Returns a regular expression for JSON's escapes of these letters.
fn escaped(letters: impl Iterator<Item = char>) -> String {
    letters.collect::<String>().encode_utf16().map(|unit| format!(r"\\u{unit:04x}")).collect()
}

/// Returns a matcher for one of the regular expressions of `filter`. Each gets an equal share of the memory.
pub(super) fn pattern(expression: &str, filter: &str) -> Result<Regex, String> {
    // The operator of each expression has a `~`.
    let share = PATTERNS_BYTES_MAX / filter.matches('~').count().max(1);
    build(expression, share, share)
}

fn build(expression: &str, bytes_max: usize, cache_bytes_max: usize) -> Result<Regex, String> {
    let built = RegexBuilder::new(expression).size_limit(bytes_max).dfa_size_limit(cache_bytes_max).build();
    built.map_err(|error| match error {
        // The library draws the expression on the lines above its reason.
        regex::Error::Syntax(text) => {
            let reason = text.lines().last().unwrap_or_default().trim_start_matches("error: ");
            format!("this is not a regular expression: {reason}")
        }
        _ => "the filter's regular expressions are too large; use fewer repetitions, or [a-z] for \\w".to_owned(),
    })
}
