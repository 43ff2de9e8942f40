//! Decodes files that Notepad or PowerShell has saved as UTF-16.

use zeroize::Zeroizing;

/// Returns the text of a file, without its byte order mark. Returns `None` unless the file is valid UTF-16 and begins
/// with that mark.
pub fn decode(file: &[u8]) -> Option<Zeroizing<String>> {
    let ([mark, pairs @ ..], []) = file.as_chunks::<2>() else { return None };
    let unit = match mark {
        [0xff, 0xfe] => u16::from_le_bytes,
        [0xfe, 0xff] => u16::from_be_bytes,
        _ => return None,
    };
    // The capacity is never exceeded, so no copy of a secret stays in freed memory.
    let mut text = Zeroizing::new(String::with_capacity(3 * pairs.len()));
    for character in char::decode_utf16(pairs.iter().copied().map(unit)) {
        text.push(character.ok()?);
    }
    Some(text)
}

#[cfg(test)]
pub(crate) fn encode(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(bytes_of).collect()
}
