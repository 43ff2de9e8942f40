//! Records as rows of CSV (RFC 4180), for spreadsheets.

use std::io::Write as _;

use csv::{QuoteStyle, WriterBuilder};
use flowstone_notation::{RecordView, moment, record_json};

/// Returns the first row. The byte order mark makes spreadsheets read the file as UTF-8.
pub(super) fn heading(has_marks: bool) -> String {
    format!("\u{feff}partition,offset,timestamp,key,value,headers{}\r\n", if has_marks { ",transaction" } else { "" })
}

/// Appends one row. Null is an empty cell. Headers, and bytes that are not UTF-8, look as they do in JSON. `mark` is the
/// cell of the column `transaction`, if there is one.
pub(super) fn write(record: &RecordView<'_>, mark: Option<&str>, out: &mut Vec<u8>) {
    // Writing to memory cannot fail.
    let _ = write!(out, "{},{},{},", record.partition, record.offset, moment::rfc3339(record.timestamp));
    for bytes in [record.key, record.value] {
        match bytes {
            None => {}
            Some(text) if std::str::from_utf8(text).is_ok() => cell(text, out),
            binary => json_cell(|json| record_json::nullable(binary, json), out),
        }
        out.push(b',');
    }
    if !record.headers.is_empty() {
        json_cell(|json| record_json::write_headers(&record.headers, json), out);
    }
    if let Some(mark) = mark {
        let _ = write!(out, ",{mark}");
    }
    out.extend_from_slice(b"\r\n");
}

fn json_cell(write: impl FnOnce(&mut Vec<u8>), out: &mut Vec<u8>) {
    let mut json = Vec::new();
    write(&mut json);
    cell(&json, out);
}

/// Appends a text in quotes, which tell an empty text from null. A writer has one style of quoting for all its cells,
/// so each text is written as a row of its own.
fn cell(text: &[u8], out: &mut Vec<u8>) {
    let guarded = is_formula(text).then(|| [&b"'"[..], text].concat());
    let mut builder = WriterBuilder::new();
    builder.quote_style(QuoteStyle::Always).buffer_capacity(2 * text.len() + 8);
    // Writing to memory cannot fail. Dropping the writer flushes it.
    let _ = builder.from_writer(&mut *out).write_record([guarded.as_deref().unwrap_or(text)]);
    let end = out.pop();
    assert_eq!(end, Some(b'\n'), "the end of the row");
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

    #[test]
    fn null_is_empty_and_binary_is_base64() {
        let (value, headers) = (Some(&b"\xff"[..]), vec![(&b"h"[..], None)]);
        let mut out = Vec::new();
        write(
            &RecordView { topic: "t", partition: 1, offset: 2, timestamp: 3, key: None, value, headers },
            None,
            &mut out,
        );
        let row = r#"1,2,1970-01-01T00:00:00.003Z,,"{""base64"":""/w==""}","[{""key"":""h"",""value"":null}]""#;
        assert_eq!(String::from_utf8_lossy(&out), format!("{row}\r\n"));
    }
}
