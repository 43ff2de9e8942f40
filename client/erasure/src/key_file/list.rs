//! Reads a file that has one key on each line.

use super::{KeyFile, SkipReason, at_line, check_intact, is_blank, is_delimiter_hint};
use crate::json;

pub(super) fn read(text: &str) -> Result<KeyFile, String> {
    let mut file = KeyFile::default();
    for (number, line) in (1..).zip(text.lines()) {
        if number == 1 && is_delimiter_hint(line) {
            file.account.skip_line(SkipReason::DelimiterHint);
            continue;
        }

        let key = key_of(line).map_err(|why| at_line(number, &why))?;
        if key.is_empty() {
            file.account.skip_line(SkipReason::Empty);
        } else {
            file.add_key(key).map_err(|why| at_line(number, &why))?;
        }
    }
    Ok(file)
}

fn key_of(line: &str) -> Result<String, String> {
    // A spreadsheet adds delimiters for its empty columns.
    let line = line.trim_matches(|letter| is_blank(letter) || matches!(letter, ',' | ';'));
    if let Some(key) = unquoted(line)? {
        return Ok(key);
    }

    if matches!(line, "[" | "{") {
        return Err("JSON that spans lines is not read; write each key on one line".to_owned());
    }
    if line.contains([',', ';', '\t']) && json::canonical(line).is_none() {
        let why = "it seems to have several columns; name the column of the keys, or put the key in double quotes";
        return Err(why.to_owned());
    }
    check_intact(line)?;
    Ok(line.to_owned())
}

/// Returns the key of a line that is one quoted cell of CSV, or one string of JSON.
fn unquoted(line: &str) -> Result<Option<String>, String> {
    let Some(inner) = line.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else { return Ok(None) };
    let has_lone_quote = inner.replace("\"\"", "").contains('"');
    let as_csv = (!has_lone_quote).then(|| inner.replace("\"\"", "\""));
    let as_json = serde_json::from_str::<String>(line).ok();

    match (as_csv, as_json) {
        (Some(csv), Some(json)) if csv != json => {
            Err(format!("the backslash in {line} may be an escape or not; write the key without quotes"))
        }
        (as_csv, as_json) => Ok(as_csv.or(as_json)),
    }
}
