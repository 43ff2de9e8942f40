//! Texts as cells of CSV (RFC 4180) that are safe to open in a spreadsheet.

/// Appends a text in quotes, which tell an empty text from null. A formula gets an apostrophe in front.
pub fn cell(text: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    out.extend(is_formula(text).then_some(b'\''));
    for part in text.split_inclusive(|byte| *byte == b'"') {
        out.extend_from_slice(part);
        out.extend(part.ends_with(b"\"").then_some(b'"'));
    }
    out.push(b'"');
}

/// Returns whether a spreadsheet would run a text, unless it has an apostrophe in front. A number is only shown.
fn is_formula(text: &[u8]) -> bool {
    match text {
        [b'+' | b'-', .., b'0'..=b'9'] => String::from_utf8_lossy(text).replacen(',', ".", 1).parse::<f64>().is_err(),
        [b'=' | b'+' | b'-' | b'@' | b'\t' | b'\r' | b'\n', ..] => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_are_quoted_and_formulas_become_text() {
        for (text, expected) in [
            ("", r#""""#),
            ("a,b\nc", "\"a,b\nc\""),
            (r#""a""b""#, r#""""a""""b""""#),
            ("1=1", r#""1=1""#),
            ("=1", r#""'=1""#),
            ("+1", r#""+1""#),
            ("-1", r#""-1""#),
            ("-0.25", r#""-0.25""#),
            ("-0,25", r#""-0,25""#),
            ("-1.5e-7", r#""-1.5e-7""#),
            ("-1+1", r#""'-1+1""#),
            ("+A1", r#""'+A1""#),
            ("-inf", r#""'-inf""#),
            ("@a", r#""'@a""#),
            ("\t=1", "\"'\t=1\""),
            ("\r=1", "\"'\r=1\""),
        ] {
            let mut out = Vec::new();
            cell(text.as_bytes(), &mut out);
            assert_eq!(String::from_utf8_lossy(&out), expected);
        }
    }
}
