//! Splits text into the rows of CSV. A row that could be read in two ways is refused.

use super::packed;
use csv::{ByteRecord, Reader, ReaderBuilder};
use std::cmp::Reverse;
use std::io::{self, BufRead, BufReader, Chain, Cursor, Read};

/// The delimiters that spreadsheets and databases write.
pub(super) const DELIMITERS: [u8; 4] = *b",;\t|";
/// Each byte of a row can be a cell, which takes 8 bytes of memory. Without a limit, a double quote that is never closed
/// would fill the memory.
const ROW_BYTES_MAX: usize = 16 << 20;
/// As in Excel.
const COLUMNS_MAX: usize = 16_384;
/// Number of bytes within which the first row is looked at, to choose the delimiter.
const BEGIN_BYTES_MAX: u64 = 1 << 20;

/// One row. A cell in double quotes may have line breaks, so a row can have several lines.
pub(super) struct Row {
    /// Number of its first line.
    pub(super) line: u64,
    /// Its cells. Those without quotes have lost the white space around them.
    pub(super) cells: Vec<String>,
}

/// An input, behind the bytes that were read from it to choose the delimiter.
type Rewound<R> = Chain<Cursor<Vec<u8>>, BufReader<R>>;

/// The rows of a text.
pub(super) struct Rows<R> {
    reader: Reader<Kept<Rewound<R>>>,
    record: ByteRecord,
    /// Whether the delimiter is only the default, because the first row has one cell.
    pub(super) is_delimiter_unknown: bool,
    line: LineNumber,
}

/// Keeps what the library has read, since that tells neither the quotes of a row nor the empty lines before it.
struct Kept<R> {
    input: R,
    /// The bytes from `row_start` on belong to rows that were not returned yet.
    bytes: Vec<u8>,
    row_start: usize,
}

/// Counts lines that end in `\n`, `\r\n` or `\r`.
struct LineNumber {
    number: u64,
    is_after_carriage_return: bool,
}

impl<R: Read> Rows<R> {
    /// Reads the first line, to choose the delimiter if none is `given`.
    pub(super) fn begin(input: R, given: Option<u8>) -> io::Result<Self> {
        let (mut input, mut begin) = (BufReader::new(input), Vec::new());
        let mut limited = (&mut input).take(BEGIN_BYTES_MAX);
        let mut line_start = 0;
        while begin[line_start..].trim_ascii().is_empty() {
            line_start = begin.len();
            if limited.read_until(b'\n', &mut begin)? == 0 {
                break;
            }
        }
        packed::refuse(&begin)?;

        // With this line, a file tells Excel its delimiter.
        let named = match begin[..] {
            [b's', b'e', b'p', b'=', named, b'\r' | b'\n', ..] => Some(named),
            _ => None,
        };
        if named.is_some() {
            begin.drain(.."sep=;".len());
        }
        let delimiter = match given.or(named) {
            None => delimiter_of(&begin[line_start..])?,
            known => known,
        };
        let kept = Kept { input: Cursor::new(begin).chain(input), bytes: Vec::new(), row_start: 0 };
        Ok(Self {
            reader: builder(delimiter.unwrap_or(b',')).from_reader(kept),
            record: ByteRecord::new(),
            is_delimiter_unknown: delimiter.is_none(),
            line: LineNumber { number: 1, is_after_carriage_return: false },
        })
    }

    /// Returns the next row, which may have only empty cells.
    pub(super) fn next_row(&mut self) -> io::Result<Option<Row>> {
        let before = self.reader.position().byte();
        let read = self.reader.read_byte_record(&mut self.record);
        if !read.map_err(|error| at_line(self.line.number, &error.to_string()))? {
            return Ok(None);
        }
        let length = (self.reader.position().byte() - before) as usize;
        let kept = self.reader.get_mut();
        let text = &kept.bytes[kept.row_start..][..length];
        kept.row_start += length;

        let (empty_lines, text) = text.split_at(text.iter().take_while(|byte| b"\r\n".contains(byte)).count());
        self.line.pass(empty_lines);
        let line = self.line.number;
        self.line.pass(text);
        let cells = cells(&self.record, text).map_err(|why| at_line(line, why))?;
        Ok(Some(Row { line, cells }))
    }

    /// Returns whether a part of the next row has arrived. A single byte may be the second half of `\r\n`.
    pub(super) fn has_more_at_hand(&self) -> bool {
        let kept = self.reader.get_ref();
        kept.bytes.len() > kept.row_start + 1
    }
}

fn builder(delimiter: u8) -> ReaderBuilder {
    let mut builder = ReaderBuilder::new();
    builder.delimiter(delimiter).has_headers(false).flexible(true);
    builder
}

/// Returns the delimiter that splits the first row into the most cells; `None` if none splits it.
fn delimiter_of(begin: &[u8]) -> io::Result<Option<u8>> {
    let mut widths = DELIMITERS.map(|delimiter| {
        let first = builder(delimiter).from_reader(begin).into_byte_records().next().and_then(Result::ok);
        (first.map_or(0, |record| record.len()), delimiter)
    });
    widths.sort_by_key(|(width, _)| Reverse(*width));
    match widths {
        [(..=1, _), ..] => Ok(None),
        [(most, one), (next, other), ..] if most == next => {
            let [one, other] = [one, other].map(|delimiter| delimiter.escape_ascii());
            let why = format!("its delimiter may be `{one}` or `{other}`; name it with --delimiter");
            Err(io::Error::new(io::ErrorKind::InvalidData, why))
        }
        [(_, delimiter), ..] => Ok(Some(delimiter)),
    }
}

/// Returns the cells of a row as text. The library accepts any quotes, so its cells are compared with the row's `text`.
fn cells(record: &ByteRecord, mut text: &[u8]) -> Result<Vec<String>, &'static str> {
    if record.len() > COLUMNS_MAX {
        return Err("it has more columns than a spreadsheet can have; check that the input is CSV");
    }
    let mut cells = Vec::with_capacity(record.len());
    for cell in record {
        let cell = str::from_utf8(cell).ok().filter(|cell| !cell.contains('\0'));
        let cell = cell.ok_or("it is not text in UTF-8; save the file as CSV in UTF-8")?;
        let rest = if text.starts_with(b"\"") {
            cells.push(cell.to_owned());
            let rest = text.strip_prefix(format!("\"{}\"", cell.replace('"', "\"\"")).as_bytes());
            rest.ok_or("a cell begins with a double quote, but does not end with it; write one inside a cell as \"\"")?
        } else if cell.trim().starts_with('"') {
            return Err("a space is before a cell's double quote; remove the space");
        } else {
            // Joined files bring byte order marks.
            cells.push(cell.trim_start_matches('\u{feff}').trim().to_owned());
            text.get(cell.len()..).unwrap_or_default()
        };
        text = rest.get(1..).unwrap_or_default();
    }
    Ok(cells)
}

pub(super) fn at_line(line: u64, why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("line {line}: {why}"))
}

impl<R: Read> Read for Kept<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.bytes.drain(..std::mem::take(&mut self.row_start));
        if self.bytes.len() > ROW_BYTES_MAX {
            return Err(io::Error::other("a row from here on is longer than 16 MiB; check its double quotes"));
        }
        let count = self.input.read(out)?;
        self.bytes.extend_from_slice(&out[..count]);
        Ok(count)
    }
}

impl LineNumber {
    fn pass(&mut self, text: &[u8]) {
        for &byte in text {
            self.number += u64::from(byte == b'\r' || byte == b'\n' && !self.is_after_carriage_return);
            self.is_after_carriage_return = byte == b'\r';
        }
    }
}
