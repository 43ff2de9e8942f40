//! Spells JSON as Kafka Connect does, where JSON leaves a choice. That matters only in keys.

use std::io::Write;

use super::values::push;

/// Rewrites the JSON from `start` on. Its floats must have the fewest digits that identify them.
pub(super) fn respell(out: &mut Vec<u8>, start: usize) {
    if !out[start..].iter().any(|byte| matches!(byte, b'\\' | b'.' | b'+' | b'-' | 0xf0..)) {
        return;
    }
    let json = out.split_off(start);
    let (json, mut is_in_text) = (String::from_utf8_lossy(&json), false);
    let mut rest = &*json;
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '\\' if rest.starts_with("\\u") => 6,
            '\\' => 2,
            '0'..='9' if !is_in_text => rest.find([',', ']', '}']).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };
        let part;
        (part, rest) = rest.split_at(length);
        match first {
            '\\' if length == 6 => push(&format!("\\u{}", part[2..].to_ascii_uppercase()), out),
            '\u{10000}'.. => {
                part.encode_utf16().for_each(|half| write!(out, "\\u{half:04X}").expect("a vector takes any text"));
            }
            '0'..='9' if part.contains(['.', 'e']) => push(&float(part), out),
            _ => push(part, out),
        }
        is_in_text ^= first == '"';
    }
}

/// Returns a float without a sign as Java prints it.
fn float(text: &str) -> String {
    let number: f64 = text.parse().expect("PostgreSQL prints floats that Rust reads");
    if number == 0.0 || (1e-3..1e7).contains(&number) {
        return format!("{number:?}");
    }
    let text = format!("{number:E}");
    if text.contains('.') { text } else { text.replace('E', ".0E") }
}

#[cfg(test)]
mod tests {
    #[test]
    fn floats_and_escapes_are_those_of_java() {
        let mut json = br#"1e5{"a":[1e+06,-1e+07,0.0001,-0.0,12345678.5,-7],"b":"1e5 \\u001f \u001f \" "#.to_vec();
        json.extend("é😀\"}".bytes());
        super::respell(&mut json, 3);
        let wanted =
            r#"1e5{"a":[1000000.0,-1.0E7,1.0E-4,-0.0,1.23456785E7,-7],"b":"1e5 \\u001f \u001F \" é\uD83D\uDE00"}"#;
        assert_eq!(str::from_utf8(&json).unwrap(), wanted);
    }
}
