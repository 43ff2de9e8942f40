//! Text from people's files, and text for their terminals.

use std::borrow::Cow;
use std::fmt;

use encoding_rs::UTF_8;
use unicode_properties::GeneralCategoryGroup::{Other, Separator};
use unicode_properties::UnicodeGeneralCategory;

/// Bytes that are neither UTF-8, nor UTF-16 with its byte order mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotText {
    /// The first line with such bytes, counted from 1.
    pub line: usize,
}

impl fmt::Display for NotText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {} is not UTF-8, nor UTF-16 with its byte order mark; save the file as UTF-8", self.line)
    }
}

impl std::error::Error for NotText {}

/// Returns the text of a file, without its byte order mark. No encoding is guessed.
///
/// # Errors
/// If the bytes are malformed, or contain a NUL, as UTF-32 and UTF-16 without a mark do.
pub fn decode(file: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, _, is_malformed) = UTF_8.decode(file);
    match text.find(|letter| letter == '\0' || (is_malformed && letter == char::REPLACEMENT_CHARACTER)) {
        Some(at) => Err(NotText { line: text[..at].replace("\r\n", "\n").split(['\n', '\r']).count() }),
        None => Ok(text),
    }
}

/// Removes the byte order mark of bytes that must be UTF-8, as JSON must. Their parser checks the rest.
pub fn without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(MARK.as_bytes()).unwrap_or(bytes)
}

/// Like [`without_mark`], for text that somebody else has decoded.
pub fn unmarked(text: &str) -> &str {
    text.strip_prefix(MARK).unwrap_or(text)
}

const MARK: &str = "\u{feff}";

/// Escapes the characters that a terminal would obey or hide, line ends too. Quotes and backslashes stay, so a second
/// call changes nothing.
pub fn printable(text: &str) -> String {
    escaped(text, |letter| letter.escape_default().to_string())
}

/// Like [`printable`], for one line of JSON, which keeps its meaning.
pub fn printable_json(line: &str) -> String {
    escaped(line, |letter| {
        letter.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")).collect::<Vec<_>>().concat()
    })
}

/// `str::escape_debug` would also escape combining marks, without which Hindi or Thai cannot be read.
fn escaped(text: &str, escape: impl Fn(char) -> String) -> String {
    let mut printed = String::with_capacity(text.len());
    for letter in text.chars() {
        if matches!(letter, ' '..='~') || !matches!(letter.general_category_group(), Other | Separator) {
            printed.push(letter);
        } else {
            printed.push_str(&escape(letter));
        }
    }
    printed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_has_the_same_text_however_it_was_saved() {
        let text = "zoë \u{fffd}\r\n";
        let marked = format!("{MARK}{text}");
        let wide = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        for file in [text.into(), marked.clone().into_bytes(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
            assert_eq!(decode(&file).as_deref(), Ok(text));
        }
    }

    #[test]
    fn other_bytes_are_refused_with_their_line() {
        for (file, line) in
            [(&b"a\r\nb\rS\xfcd"[..], 3), (b"a\0b\0", 1), (b"\xff\xfea\0\n\0b", 2), (b"\xff\xfe\0\0", 1)]
        {
            assert_eq!(decode(file), Err(NotText { line }));
        }
    }

    #[test]
    fn only_what_a_terminal_would_obey_or_hide_is_escaped() {
        let printed = printable("a\u{1b}[2J\n\u{202e}\u{9b} \"it's\" \\ zoe\u{308} 日本");
        assert_eq!(printed, "a\\u{1b}[2J\\n\\u{202e}\\u{9b} \"it's\" \\ zoe\u{308} 日本");
        assert_eq!(printable(&printed), printed);
        assert_eq!(printable_json("\"\u{9b}\u{202e}é\""), r#""\u009b\u202eé""#);
    }
}
