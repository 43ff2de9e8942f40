//! Reads a file of keys, as editors and spreadsheets save it.
//!
//! Every line gives a key or is listed as skipped. An erasure cannot be undone, so a file with two possible meanings is
//! refused.

mod account;
mod list;
mod table;
#[cfg(test)]
mod tests;

use std::collections::HashSet;

pub use self::account::{Account, SkipReason, Skipped};

/// Maximum number of keys in a file, which is that of one erasure.
pub const KEYS_MAX: usize = 100_000;
/// A spreadsheet may save all its 1 048 576 rows, although most are empty.
const LINES_MAX: usize = 2_000_000;

/// The keys of a file, and what has become of its other lines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyFile {
    /// The keys, in the order of the file. Repeated ones are still there.
    pub keys: Vec<String>,
    /// The numbers of its lines and keys.
    pub account: Account,
}

/// Reads the keys of a file: one on each line, or those below the heading `column` of a table.
///
/// The file is UTF-8, or UTF-16 with a byte order mark. The white space around a key is dropped. A key may be in double
/// quotes, as in CSV or JSON. Reading stops at the first key beyond [`KEYS_MAX`].
///
/// # Errors
/// A message for the user, which names the line.
pub fn read(file: &[u8], column: Option<&str>) -> Result<KeyFile, String> {
    let text = decoded(file)?;
    let mut file = match column {
        Some(column) => table::read(&text, column)?,
        None => list::read(&text)?,
    };
    if file.keys.is_empty() {
        return Err("it has no key".to_owned());
    }

    let different: HashSet<&String> = file.keys.iter().collect();
    file.account.repeated_keys = file.account.keys - different.len() as u64;
    Ok(file)
}

/// Returns only the keys of [`read`].
///
/// # Errors
/// As [`read`].
pub fn parse(file: &[u8], column: Option<&str>) -> Result<Vec<String>, String> {
    Ok(read(file, column)?.keys)
}

impl KeyFile {
    /// Accounts for the next line, which has `key`.
    fn add_key(&mut self, key: String) -> Result<(), String> {
        if self.keys.len() == KEYS_MAX {
            return Err(format!("the file has more than {KEYS_MAX} keys; split it"));
        }
        self.keys.push(key);
        self.account.lines += 1;
        self.account.keys += 1;
        Ok(())
    }
}

/// Returns the text of a file, with `\n` at the ends of its lines.
fn decoded(file: &[u8]) -> Result<String, String> {
    let text = flowstone_basics::text::decode(file).map_err(|error| {
        at_line(error.line as u64, "it is not text in UTF-8; save the file as text or CSV in UTF-8")
    })?;
    // An earlier conversion has left this character, so the key is not the one that was stored.
    if let Some(at) = text.lines().position(|line| line.contains(char::REPLACEMENT_CHARACTER)) {
        return Err(at_line(at as u64 + 1, "it is not text in UTF-8; save the file as text or CSV in UTF-8"));
    }
    let text = text.replace("\r\n", "\n").replace('\r', "\n");

    if text.lines().nth(LINES_MAX).is_some() {
        return Err(format!("it has more than {LINES_MAX} lines, and may have {KEYS_MAX} keys; split it"));
    }
    Ok(text)
}

/// Returns whether this is the line with which a file tells Excel its delimiter.
fn is_delimiter_hint(line: &str) -> bool {
    line.strip_prefix("sep=").is_some_and(|delimiter| delimiter.len() == 1)
}

/// Refuses a key that a program has visibly changed, or joined with the next one.
fn check_intact(key: &str) -> Result<(), String> {
    // A spreadsheet saves a long number as `1.23457E+15`.
    if key.contains("E+") && key.replace(',', ".").parse::<f64>().is_ok() {
        return Err(format!("a spreadsheet has rounded a number to {key}; format its column as text"));
    }
    // Word processors end lines with these.
    if key.contains(['\u{b}', '\u{c}', '\u{85}', '\u{2028}', '\u{2029}']) {
        return Err("it has an unusual line break; save the file as plain text, with one key on each line".to_owned());
    }
    Ok(())
}

/// Pasted text brings zero-width spaces, joined files bring byte order marks, and DOS ends a file with Ctrl-Z.
fn is_blank(letter: char) -> bool {
    letter.is_whitespace() || matches!(letter, '\u{200b}' | '\u{feff}' | '\u{1a}')
}

fn at_line(number: u64, why: &str) -> String {
    format!("line {number}: {why}")
}
