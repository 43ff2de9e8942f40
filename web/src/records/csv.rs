//! Records as rows of CSV (RFC 4180), for spreadsheets.

use std::io::Write as _;

use flowstone_notation::csv::cell;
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

#[cfg(test)]
mod tests {
    use super::*;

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
