//! Turns the rows of CSV into records, for `flowstone produce --input csv`.

use super::csv_rows::{DELIMITERS, Row, Rows, at_line};
use crate::values::escape::unescape;
use clap::Args;
use serde::de::IgnoredAny;
use serde_json::Value;
use std::collections::HashSet;
use std::io::{self, Cursor, Read};

const HEADING: &str = "With --input csv";

#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CsvArgs {
    /// The column that has each record's key. It stays in the value too
    #[arg(long, value_name = "NAME", help_heading = HEADING)]
    pub(crate) key_column: Option<String>,

    /// The columns whose cells become numbers, such as -12.50, or null if they are empty. All others are text
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', help_heading = HEADING)]
    number_columns: Vec<String>,

    /// The names of all columns, for a file without headings
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', help_heading = HEADING)]
    columns: Vec<String>,

    /// The character between cells [default: the comma, semicolon, tab or | that the first row has most often]
    #[arg(long, value_name = "CHAR", value_parser = delimiter, help_heading = HEADING)]
    delimiter: Option<u8>,
}

fn delimiter(text: &str) -> Result<u8, String> {
    match unescape(text)?[..] {
        [byte] if byte.is_ascii() && !b"\"\r\n".contains(&byte) => Ok(byte),
        _ => Err("write one character, such as ';' or '\\t'".to_owned()),
    }
}

/// Reads CSV, and gives the lines that `--input json` reads. A record has the line number of its row, so that later
/// errors name the right line. The lines between the records are empty.
pub(super) struct CsvRecords<R> {
    rows: Rows<R>,
    columns: Columns,
    /// Converted lines that were not returned yet.
    ready: Cursor<Vec<u8>>,
    /// Number of the converted lines.
    lines: u64,
    /// The mistake that follows the lines in `ready`.
    mistake: Option<io::Error>,
}

struct Columns {
    /// A column whose heading is empty must have only empty cells.
    headings: Vec<String>,
    are_numbers: Vec<bool>,
    key: Option<usize>,
    /// Whether a delimiter in a cell shows that the first row was only a title.
    may_be_title: bool,
}

impl<R: Read> CsvRecords<R> {
    /// Reads the headings.
    pub(super) fn begin(input: R, args: &CsvArgs) -> io::Result<Self> {
        let mut rows = Rows::begin(input, args.delimiter)?;
        let mut headings = Row { line: 1, cells: args.columns.clone() };
        while is_empty(&headings) {
            let missing = || io::Error::new(io::ErrorKind::InvalidData, "it is empty; CSV begins with its headings");
            headings = rows.next_row()?.ok_or_else(missing)?;
        }
        let may_be_title = rows.is_delimiter_unknown && args.columns.is_empty();
        let columns = Columns::new(headings.cells, args, may_be_title).map_err(|why| at_line(headings.line, &why))?;
        Ok(Self { rows, columns, ready: Cursor::default(), lines: 0, mistake: None })
    }

    /// Converts the rows that have arrived, until they fill about `bytes`. Waits for the first record.
    fn convert(&mut self, bytes: usize) -> io::Result<()> {
        let ready = self.ready.get_mut();
        while ready.is_empty() || ready.len() < bytes && self.rows.has_more_at_hand() {
            let Some(row) = self.rows.next_row()? else { break };
            // Joined files repeat their headings.
            if is_empty(&row) || row.cells.len() > 1 && row.cells == self.columns.headings {
                continue;
            }
            let record = self.columns.record(&row.cells).map_err(|why| at_line(row.line, &why))?;
            ready.resize(ready.len() + (row.line - 1 - self.lines) as usize, b'\n');
            ready.extend_from_slice(record.as_bytes());
            self.lines = row.line;
        }
        Ok(())
    }
}

impl<R: Read> Read for CsvRecords<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.ready.position() == self.ready.get_ref().len() as u64 && self.mistake.is_none() {
            self.ready = Cursor::default();
            self.mistake = self.convert(out.len()).err();
        }
        match self.ready.read(out)? {
            0 => self.mistake.take().map_or(Ok(0), Err),
            count => Ok(count),
        }
    }
}

fn is_empty(row: &Row) -> bool {
    row.cells.iter().all(String::is_empty)
}

impl Columns {
    fn new(headings: Vec<String>, args: &CsvArgs, may_be_title: bool) -> Result<Self, String> {
        let mut seen = HashSet::new();
        if let Some(repeated) = headings.iter().find(|heading| !heading.is_empty() && !seen.insert(*heading)) {
            return Err(format!("two columns have the heading {repeated:?}; rename one"));
        }
        let find = |name: &String| {
            let exact = headings.iter().position(|heading| heading == name);
            let found =
                exact.or_else(|| headings.iter().position(|heading| heading.to_lowercase() == name.to_lowercase()));
            found.filter(|_| !name.is_empty()).ok_or_else(|| {
                let first: String = format!("{headings:?}").chars().take(200).collect();
                format!("no column has the heading {name:?}; the first row must have the headings, and has {first}")
            })
        };
        let key = args.key_column.as_ref().map(find).transpose()?;
        let mut are_numbers = vec![false; headings.len()];
        for name in &args.number_columns {
            are_numbers[find(name)?] = true;
        }
        Ok(Self { headings, are_numbers, key, may_be_title })
    }

    /// Returns the line of JSON for the cells of a row.
    fn record(&self, cells: &[String]) -> Result<String, String> {
        self.check_shape(cells)?;
        let (mut key, mut members) = (Value::Null.to_string(), Vec::new());
        for (column, (heading, cell)) in self.headings.iter().zip(cells).enumerate() {
            let json = if self.are_numbers[column] { number(heading, cell)? } else { string(cell) };
            if self.key == Some(column) {
                check_key(heading, cell)?;
                key.clone_from(&json);
            }
            if !heading.is_empty() {
                members.push(format!("{}:{json}", string(heading)));
            }
        }
        // As an object, a value whose only column is `base64` would stand for other bytes.
        let value = string(&format!("{{{}}}", members.join(",")));
        Ok(format!("{{\"key\":{key},\"value\":{value}}}\n"))
    }

    fn check_shape(&self, cells: &[String]) -> Result<(), String> {
        const REMEDY: &str = "remove any title above the headings, and check the double quotes and --delimiter";
        let has_heading = |column: usize| self.headings.get(column).is_some_and(|heading| !heading.is_empty());
        if let Some(column) = (0..cells.len()).find(|column| !has_heading(*column) && !cells[*column].is_empty()) {
            return Err(format!("its cell {} is below no heading; {REMEDY}", column + 1));
        }
        if let Some(lacking) = self.headings.iter().skip(cells.len()).find(|heading| !heading.is_empty()) {
            return Err(format!("it ends before the column {lacking:?}; give each row all its cells"));
        }
        if self.may_be_title && cells[0].bytes().any(|byte| DELIMITERS.contains(&byte)) {
            return Err(format!("it seems to have several cells, and the headings only one; {REMEDY}"));
        }
        Ok(())
    }
}

fn string(text: &str) -> String {
    Value::from(text).to_string()
}

/// Keeps the digits as they are written.
fn number(heading: &str, cell: &str) -> Result<String, String> {
    match cell.trim() {
        "" => Ok(Value::Null.to_string()),
        text if text.starts_with(|first: char| first == '-' || first.is_ascii_digit())
            && serde_json::from_str::<IgnoredAny>(text).is_ok() =>
        {
            Ok(text.to_owned())
        }
        text => {
            Err(format!("{text:?} in the column {heading:?} is no number as JSON has them; write it like -1234.50"))
        }
    }
}

fn check_key(heading: &str, key: &str) -> Result<(), String> {
    if key.is_empty() {
        return Err(format!("it has no key in the column {heading:?}; add the key, or delete the row"));
    }
    // A spreadsheet saves a long number as `1.23457E+15`, so different keys become one.
    if key.contains("E+") && key.replace(',', ".").parse::<f64>().is_ok() {
        return Err(format!("a spreadsheet has rounded its key to {key}; format that column as text"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::lines::tests::Pieces;
    use flowstone_notation::record_json;

    fn args(key: &str) -> CsvArgs {
        CsvArgs { key_column: Some(key.to_owned()), ..CsvArgs::default() }
    }

    /// Returns the line number, key and value of each record, which must not depend on the size of reads.
    fn records(file: &[u8], args: &CsvArgs) -> Result<Vec<String>, String> {
        let [whole, bytewise] = [usize::MAX, 1].map(|size| {
            let (sizes, mut lines) = ([size], String::new());
            let begun = CsvRecords::begin(Pieces { bytes: file, sizes: &sizes, at: 0 }, args);
            begun.and_then(|mut csv| csv.read_to_string(&mut lines)).map(|_| lines).map_err(|error| error.to_string())
        });
        assert_eq!(whole, bytewise);
        let shown = |(number, line): (u64, &str)| {
            let record = record_json::parse(line.as_bytes()).expect(line);
            let [key, value] = [record.key, record.value].map(Option::unwrap_or_default);
            format!("{number} {} {}", String::from_utf8_lossy(&key), String::from_utf8_lossy(&value))
        };
        Ok((1..).zip(whole?.lines()).filter(|(_, line)| !line.is_empty()).map(shown).collect())
    }

    #[test]
    fn files_as_people_save_them_give_the_same_records() {
        for (file, [first, second]) in [
            ("id,note\n007,\"a, b;\nc\"\nzoë,5\" nail", [2, 4]),
            ("\"id\";\"note\"\r\n\"007\";\"a, b;\nc\"\r\n\"zoë\";\"5\"\" nail\"\r\n", [2, 4]),
            ("id\tnote\r007\t\"a, b;\nc\"\rzoë\t5\" nail\r", [2, 4]),
            ("sep=|\r\nid|note||\r\n007|\"a, b;\nc\"||\r\n|||\r\n\r\n zoë | 5\" nail \r\n", [3, 7]),
            ("\n\nid,note\n007,\"a, b;\nc\",\n\u{feff}id,note\nzoë,5\" nail\n\n", [4, 7]),
        ] {
            let expected = vec![
                format!(r#"{first} 007 {{"id":"007","note":"a, b;\nc"}}"#),
                format!(r#"{second} zoë {{"id":"zoë","note":"5\" nail"}}"#),
            ];
            assert_eq!(records(file.as_bytes(), &args("ID")), Ok(expected), "{file:?}");
        }
    }

    #[test]
    fn named_columns_become_numbers_with_all_their_digits() {
        let names = vec!["id".to_owned(), "total".to_owned()];
        let args = CsvArgs { columns: names.clone(), number_columns: names, ..args("id") };
        let expected = [r#"1 9007199254740993 {"id":9007199254740993,"total":-0.10}"#, r#"2 2 {"id":2,"total":null}"#];
        assert_eq!(records(b"9007199254740993;-0.10\n2;\n", &args).expect("two rows"), expected);
        for cell in ["3,50", "007", "true", "1 000"] {
            let error = records(format!("1;2\n2;{cell}").as_bytes(), &args).expect_err(cell);
            assert!(error.starts_with(&format!("line 2: {cell:?} in the column")), "{error}");
        }
    }

    #[test]
    fn ambiguous_files_are_refused_with_their_line() {
        for (file, says) in [
            (&b"id,a\n1,x\n2,caf\xe9"[..], "line 3: it is not text in UTF-8"),
            (b"i\0d\0", "line 1: it is not text in UTF-8"),
            (b"id,a\n1,\"x\n2,y\n", "line 2: a cell begins with a double quote"),
            (b"id,a\n1,\"Big\" Joe\n", "line 2: a cell begins with a double quote"),
            (b"id,a\n1, \"x\"\n", "line 2: a space is before"),
            (b"id,a\n1,3,50\n", "line 2: its cell 3 is below no heading"),
            (b"id,a\n1,x\nTotal\n", "line 3: it ends before the column \"a\""),
            (b"id,a\n,x\n", "line 2: it has no key"),
            (b"id,a\n1.23457E+15,x\n", "line 2: a spreadsheet has rounded"),
            (b"id,a,a\n", "line 1: two columns"),
            (b"Orders\nid,a\n", "line 1: no column has the heading \"id\""),
            (b"id\nid;a\n", "line 2: it seems to have several cells"),
            (b"id;price, net\n", "its delimiter may be `,` or `;`"),
            (b"PK\x03\x04", "it is a zip file or a workbook"),
            (b"\n", "it is empty"),
        ] {
            let error = records(file, &args("id")).expect_err(says);
            assert!(error.starts_with(says), "{}: {error}", file.escape_ascii());
        }
    }

    #[test]
    fn endless_cell_is_refused_after_the_rows_before_it() {
        let mut csv = CsvRecords::begin(b"id\n1\n\"".chain(io::repeat(b'x')), &args("id")).expect("headings");
        let mut lines = Vec::new();
        let error = csv.read_to_end(&mut lines).expect_err("no end").to_string();
        assert!(error.starts_with("line 3: ") && error.contains("16 MiB"), "{error}");
        assert!(lines.starts_with(b"\n{\"key\":\"1\""));
    }
}
