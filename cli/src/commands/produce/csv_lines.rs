//! Refuses CSV that `produce` would misread, if it takes each line for a record and splits it at the first delimiter.

use csv::{ByteRecord, Position, Reader, ReaderBuilder, Terminator};
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::io::{Cursor, SeekFrom};
use std::path::Path;

const REMEDY: &str = "read the file with --input csv, or keep its lines as they are with --raw";

/// An input of lines that is probably CSV.
pub(super) struct CsvLines<'a> {
    /// The value of `-k`.
    delimiter: Option<&'a [u8]>,
    /// Whether the file's name says so. Otherwise only `-k` suggests it.
    is_certain: bool,
    /// A reader for each delimiter that has occurred. Making one for each line would be slow.
    readers: BTreeMap<u8, Reader<Cursor<Vec<u8>>>>,
}

impl<'a> CsvLines<'a> {
    /// Returns `None` if nothing suggests that the input is CSV.
    pub(super) fn of(file: Option<&Path>, delimiter: Option<&'a [u8]>) -> Option<Self> {
        let extension = file.and_then(Path::extension).unwrap_or_default();
        let is_certain = extension.eq_ignore_ascii_case("csv") || extension.eq_ignore_ascii_case("tsv");
        (is_certain || matches!(delimiter, Some(b"," | b";"))).then_some(Self {
            delimiter,
            is_certain,
            readers: BTreeMap::new(),
        })
    }

    /// Returns whether a line is no row: it is empty, or has the delimiters of empty cells.
    pub(super) fn is_empty_row(&self, line: &[u8]) -> bool {
        self.is_certain && line.iter().all(|byte| b",; \t".contains(byte))
    }

    /// Checks that `line` is one whole row, and that its first cell is the key.
    pub(super) fn check(&mut self, line: &[u8]) -> Result<(), String> {
        if self.is_empty_row(line) {
            return Ok(());
        }
        if str::from_utf8(line).is_err() {
            return Err("it is not UTF-8; save the file in that encoding, or keep its bytes with --raw".to_owned());
        }
        let split = self.delimiter.and_then(|it| memchr::memmem::find(line, it).map(|at| (at, at + it.len())));
        let (key, value) = split.map_or((line, line), |(key_end, start)| (&line[..key_end], &line[start..]));
        let has_key = self.delimiter.is_some();
        let why = if has_key && key.starts_with(b"\"") {
            "its key is in double quotes, which -k would keep"
        } else if self.leaves_a_quote_open(line) && serde_json::from_slice::<IgnoredAny>(value).is_err() {
            "a cell in double quotes goes on after the line break"
        } else if has_key && key.iter().any(|byte| b";\t".contains(byte)) {
            "a semicolon or a tab seems to be its delimiter, and -k names another one"
        } else if has_key && self.is_certain && split.is_none() {
            "it lacks the delimiter of -k"
        } else {
            return Ok(());
        };
        Err(format!("{why}; {REMEDY}"))
    }

    /// Returns whether the row that begins with `line` would take in the next line.
    fn leaves_a_quote_open(&mut self, line: &[u8]) -> bool {
        let before_quote = line.windows(2).find(|pair| b",;\t|".contains(&pair[0]) && pair[1] == b'"');
        if before_quote.is_none() && !line.starts_with(b"\"") {
            return false;
        }
        let reader = self.readers.entry(before_quote.map_or(b',', |pair| pair[0])).or_insert_with_key(|delimiter| {
            let mut builder = ReaderBuilder::new();
            builder.delimiter(*delimiter).terminator(Terminator::Any(b'\n')).has_headers(false).flexible(true);
            builder.from_reader(Cursor::default())
        });
        *reader.get_mut() = Cursor::new([line, b"\nnext"].concat());
        let read = reader.seek_raw(SeekFrom::Start(0), Position::new());
        read.and_then(|()| reader.read_byte_record(&mut ByteRecord::new())).expect("any bytes in memory are a row");
        reader.position().byte() > line.len() as u64 + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_passes_only_if_it_is_a_row_whose_first_cell_is_the_key() {
        for (file, delimiter, line, says) in [
            ("a.csv", ",", &b"o-1,\"tea, green\",5\" pot"[..], ""),
            ("a.csv", ",", b"o-1,5\" pot,\"say \"\"hi\"\"", "line break"),
            ("a.csv", ",", b"\"o-1\",tea", "double quotes"),
            ("a.CSV", "", b"o-1,\"ring twice", "line break"),
            ("a.csv", "", b"\"o-1\",tea", ""),
            ("a.csv", "", b"o-1,\"tea;\"", ""),
            ("a.csv", "", b"o-1;\"ring, twice", "line break"),
            ("a.tsv", "\t", b"o-1,tea", "lacks the delimiter"),
            ("a.csv", ",", b"caf\xe9,3", "UTF-8"),
            ("-", ",", b"o-1;3,50", "semicolon"),
            ("-", ";", b"tea, green;3,50", ""),
            ("-", ",", br#"o-1,{"a":"b,"}"#, ""),
            ("-", ",", b"no key", ""),
            ("-", ":", b"\"caf\xe9;:\"", ""),
        ] {
            let csv = CsvLines::of(Some(Path::new(file)), Some(delimiter.as_bytes()).filter(|it| !it.is_empty()));
            let error = csv.and_then(|mut csv| csv.check(line).err()).unwrap_or_default();
            assert!(error.contains(says) && error.is_empty() == says.is_empty(), "{}: {error}", line.escape_ascii());
        }
    }
}
