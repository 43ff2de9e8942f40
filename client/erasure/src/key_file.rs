//! Reads a file of keys, as editors and spreadsheets save it. An erasure cannot be undone, so a file with two possible
//! meanings is refused.

use encoding_rs::{Encoding, UTF_8};

use crate::json;

const DELIMITERS: [u8; 4] = *b",;\t|";

/// Returns the keys of a file: one on each line, or those below the heading `column` of a table.
///
/// The file is UTF-8, or UTF-16 with a byte order mark. Empty lines and the white space around a key are dropped. A key
/// may be in double quotes, as in CSV or JSON.
///
/// # Errors
/// A message for the user, which names the line.
pub fn parse(file: &[u8], column: Option<&str>) -> Result<Vec<String>, String> {
    let text = decoded(file)?;
    let mut keys = match column {
        Some(column) => below(column, &text)?,
        None => {
            let lines = text.lines().zip(1..).filter(|(line, number)| *number > 1 || !is_delimiter_hint(line));
            lines.map(|(line, number)| of_line(line).map_err(|why| at(number, &why))).collect::<Result<_, _>>()?
        }
    };
    keys.retain(|key| !key.is_empty());
    if keys.is_empty() { Err("it has no key".to_owned()) } else { Ok(keys) }
}

fn decoded(file: &[u8]) -> Result<String, String> {
    let (encoding, mark_bytes) = Encoding::for_bom(file).unwrap_or((UTF_8, 0));
    let text = encoding.decode_without_bom_handling(&file[mark_bytes..]).0.replace("\r\n", "\n").replace('\r', "\n");
    match text.lines().zip(1..).find(|(line, _)| line.contains(['\0', char::REPLACEMENT_CHARACTER])) {
        Some((_, number)) => Err(at(number, "it is not text in UTF-8; save the file as text or CSV in UTF-8")),
        None => Ok(text),
    }
}

/// Returns whether this is the line with which a file tells Excel its delimiter.
fn is_delimiter_hint(line: &str) -> bool {
    line.strip_prefix("sep=").is_some_and(|delimiter| delimiter.len() == 1)
}

fn of_line(line: &str) -> Result<String, String> {
    // A spreadsheet adds delimiters for its empty columns.
    let line = line.trim_matches(|letter| is_blank(letter) || matches!(letter, ',' | ';'));
    if let Some(inner) = line.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        let as_csv = (!inner.replace("\"\"", "").contains('"')).then(|| inner.replace("\"\"", "\""));
        match (as_csv, serde_json::from_str::<String>(line).ok()) {
            (Some(csv), Some(json)) if csv != json => {
                return Err(format!("the backslash in {line} may be an escape or not; write the key without quotes"));
            }
            (Some(key), _) | (_, Some(key)) => return Ok(key),
            (None, None) => {}
        }
    }
    if matches!(line, "[" | "{") {
        return Err("JSON that spans lines is not read; write each key on one line".to_owned());
    }
    if line.contains([',', ';', '\t']) && json::canonical(line).is_none() {
        return Err(
            "it seems to have several columns; name the column of the keys, or put the key in double quotes".to_owned()
        );
    }
    unrounded(line)
}

fn below(column: &str, text: &str) -> Result<Vec<String>, String> {
    let wanted = column.trim().to_lowercase();
    let is_wanted = |cell: &str| cell.trim_matches(is_blank).to_lowercase() == wanted;
    for delimiter in DELIMITERS {
        let mut reader = csv::ReaderBuilder::new();
        let reader = reader.delimiter(delimiter).has_headers(false).flexible(true).from_reader(text.as_bytes());
        let rows: Vec<_> = reader.into_records().collect::<Result<_, _>>().map_err(|error| error.to_string())?;
        let mut rows = rows.iter();
        let Some((headings, index)) = rows.find_map(|row| Some((row, row.iter().position(is_wanted)?))) else {
            continue;
        };
        if headings.iter().filter(|cell| is_wanted(cell)).count() > 1 {
            return Err(format!("two columns have the heading `{column}`; rename one"));
        }
        let key = |row: &csv::StringRecord| {
            let cell = row.get(index).unwrap_or_default().trim_matches(is_blank);
            let has_text_from = |first| row.iter().skip(first).any(|it| !it.trim_matches(is_blank).is_empty());
            let key = if has_text_from(headings.len()) || cell.contains('\n') {
                Err("its cells do not fit the headings; check its quotes and delimiters".to_owned())
            } else if cell.is_empty() && has_text_from(0) {
                Err(format!("it has nothing in the column `{column}`; add the key, or delete the line"))
            } else {
                unrounded(cell)
            };
            key.map_err(|why| at(row.position().map_or(0, csv::Position::line), &why))
        };
        // Joined files repeat their headings.
        return rows.filter(|row| *row != headings).map(key).collect();
    }
    Err(format!("no column has the heading `{column}`"))
}

/// Refuses a long number that a spreadsheet has saved as `1.23457E+15`.
fn unrounded(key: &str) -> Result<String, String> {
    if key.contains("E+") && key.replace(',', ".").parse::<f64>().is_ok() {
        return Err(format!("a spreadsheet has rounded a number to {key}; format its column as text"));
    }
    Ok(key.to_owned())
}

/// Pasted text brings zero-width spaces, joined files bring byte order marks, and DOS ends a file with Ctrl-Z.
fn is_blank(letter: char) -> bool {
    letter.is_whitespace() || matches!(letter, '\u{200b}' | '\u{feff}' | '\u{1a}')
}

fn at(line: u64, why: &str) -> String {
    format!("line {line}: {why}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn files_as_people_save_them_give_the_same_keys() {
        let utf16: Vec<u8> = "\u{feff}zoë\r\n007\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (file, column) in [
            ("zoë\n007".as_bytes(), None),
            ("\u{feff} zoë\u{a0}\r\r007\r".as_bytes(), None),
            ("sep=;\n\"zoë\";;\n;;\n007;;\n".as_bytes(), None),
            (&utf16[..], None),
            ("Requests\n\nName;ID \n\"Lee; Z\";zoë\n;\nName;ID \nBond, J;007\n".as_bytes(), Some("id")),
        ] {
            assert_eq!(parse(file, column), Ok(vec!["zoë".to_owned(), "007".to_owned()]), "{}", file.escape_ascii());
        }
        let json = r#"{"a":1,"b":2}"#;
        let file = format!("{json}\n\"{}\"\n{}", json.replace('"', "\"\""), json::quoted(json));
        assert_eq!(parse(file.as_bytes(), None), Ok(vec![json.to_owned(); 3]));
    }

    #[test]
    fn ambiguous_files_are_refused_with_their_line() {
        for (file, column, wanted) in [
            (&b"ada\nzo\xeb"[..], None, "line 2: it is not text"),
            (b"\"ada\",\"bob\"", None, "line 1: it seems to have several columns"),
            (b"1\n1.23457E+15", None, "line 2: a spreadsheet"),
            (br#""corp\nina""#, None, "line 1: the backslash"),
            (b"\n \n", None, "it has no key"),
            (b"name,id\nLee, Z,7", Some("id"), "line 2: its cells"),
            (b"name,id\nLee,", Some("id"), "line 2: it has nothing"),
            (b"name,id\nLee,7", Some("mail"), "no column"),
        ] {
            let refusal = parse(file, column).expect_err(wanted);
            assert!(refusal.starts_with(wanted), "{refusal}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_file_is_read_or_refused_and_a_quoted_key_comes_back(file in "[aë1\",;\t\r\n \\\\{}\\[\\]:]{0,24}") {
            for keys in [None, Some("a")].into_iter().flat_map(|column| parse(file.as_bytes(), column)) {
                prop_assert!(keys.iter().all(|key| !key.is_empty()));
            }
            let key = format!("k{}", file.replace(['\r', '\n', '\\'], ""));
            let quoted = format!("\"{}\"", key.replace('"', "\"\""));
            prop_assert_eq!(parse(quoted.as_bytes(), None), Ok(vec![key]));
        }
    }
}
