//! Keeps passwords, tokens and private keys out of logs.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use zeroize::Zeroizing;

use crate::random::random;

const MAX_FILE_BYTES: usize = 64 * 1024;

/// A text that prints as `***`. Its memory is overwritten when it is dropped.
#[derive(Clone)]
pub struct Secret(Zeroizing<String>);

impl Secret {
    /// Creates a secret from `text`, such as a password.
    pub fn new(text: impl Into<String>) -> Secret {
        Secret(Zeroizing::new(text.into()))
    }

    /// Reads a secret from a file in UTF-8 or UTF-16. Drops a byte order mark and the empty lines around the text, which
    /// editors add. Keeps spaces.
    ///
    /// Fails if the file is empty, is not text or is larger than 64 KiB. The error does not contain the path.
    pub fn read(path: &Path) -> io::Result<Secret> {
        Secret::readings(path).map(|mut readings| readings.swap_remove(0))
    }

    /// Returns the different secrets that a file may stand for, since white space may or may not be part of a password.
    /// The first is that of [`Secret::read`]. The others are the text without any white space around it, and the text
    /// without only its last line break. Fails like [`Secret::read`].
    pub fn readings(path: &Path) -> io::Result<Vec<Secret>> {
        // A buffer that grows would leave copies of the secret in freed memory.
        let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_FILE_BYTES + 2));
        File::open(path)?.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
        Secret::from_file_content(&bytes).map_err(|cause| io::Error::new(io::ErrorKind::InvalidData, cause))
    }

    fn from_file_content(bytes: &[u8]) -> Result<Vec<Secret>, &'static str> {
        const LINE_BREAKS: [char; 2] = ['\r', '\n'];
        if bytes.len() > MAX_FILE_BYTES {
            return Err(
                "the file is larger than 64 KiB, the limit for a password or token; it must contain nothing else",
            );
        }
        let text = flowstone_basics::text::decode(bytes)
            .map_err(|_| "the file is not UTF-8, nor UTF-16 with its byte order mark; save it as UTF-8")?;
        let text = Zeroizing::new(text.into_owned());
        // A file that was converted to UTF-16 may still have its earlier mark.
        let text = flowstone_basics::text::unmarked(&text);
        if text.trim().is_empty() {
            return Err("the file is empty; write the password or token into it");
        }
        let (start, end) = (text.len() - text.trim_start().len(), text.trim_end().len());
        let line_start = text[..start].rfind(LINE_BREAKS).map_or(0, |index| index + 1);
        let line_end = text[end..].find(LINE_BREAKS).map_or(text.len(), |index| end + index);
        let literal = text.strip_suffix("\r\n").or_else(|| text.strip_suffix('\n')).unwrap_or(text);
        let mut readings = vec![&text[line_start..line_end]];
        for other in [&text[start..end], literal] {
            if !readings.contains(&other) {
                readings.push(other);
            }
        }
        Ok(readings.into_iter().map(Secret::new).collect())
    }

    /// Returns a random password of 160 bits: 32 letters and digits, which need no quoting anywhere.
    pub fn generate() -> Secret {
        const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
        let bytes = Zeroizing::new(random::<32>());
        Secret::new(bytes.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect::<String>())
    }

    /// Returns the secret in plain text. Never log the result.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

/// Compares two secrets in a time that depends only on their lengths, not on their contents.
impl PartialEq for Secret {
    fn eq(&self, other: &Secret) -> bool {
        verify_slices_are_equal(self.0.as_bytes(), other.0.as_bytes()).is_ok()
    }
}

impl Eq for Secret {}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_prints_as_stars() {
        let secret = Secret::new("pencil");
        assert_eq!(format!("{secret} {secret:?} {secret:#?}"), "*** *** ***");
    }

    #[test]
    fn file_loses_byte_order_mark_and_empty_lines_and_keeps_other_readings() {
        for (content, expected) in [
            ("grün", vec!["grün"]),
            ("pencil\n", vec!["pencil"]),
            ("\u{feff}pencil\r\n", vec!["pencil"]),
            ("pencil\r", vec!["pencil", "pencil\r"]),
            (" pen cil\u{a0}\n", vec![" pen cil\u{a0}", "pen cil"]),
            ("pencil\n\n", vec!["pencil", "pencil\n"]),
            ("\r\n\tpencil\r\n \r\n", vec!["\tpencil", "pencil", "\r\n\tpencil\r\n "]),
        ] {
            for file in
                [content.into(), crate::as_utf16(content, u16::to_le_bytes), crate::as_utf16(content, u16::to_be_bytes)]
            {
                let readings = Secret::from_file_content(&file).unwrap();
                assert_eq!(Vec::from_iter(readings.iter().map(Secret::expose)), expected, "{file:?}");
            }
        }
    }

    #[test]
    fn unusable_file_is_refused_with_the_cause() {
        for (content, cause) in [
            (&b""[..], "empty"),
            (b"\xef\xbb\xbf\r\n", "empty"),
            (b"\xff\xfe\r\0\n\0", "empty"),
            (b"\xff\xfep\0w", "UTF-16"),
            (b"p\0w\0", "UTF-16"),
            (b"gr\xfcn", "not UTF-8"),
        ] {
            assert!(Secret::from_file_content(content).unwrap_err().contains(cause), "{content:?}");
        }
    }

    #[test]
    fn endless_file_is_refused() {
        assert!(Secret::read(Path::new("/dev/zero")).unwrap_err().to_string().contains("64 KiB"));
    }

    #[test]
    fn generated_passwords_differ_and_need_no_quoting() {
        let password = Secret::generate();
        assert_ne!(password, Secret::generate());
        assert_eq!(password.expose().bytes().filter(u8::is_ascii_alphanumeric).count(), 32);
    }
}
