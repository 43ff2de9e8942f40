//! Reads the keys from one column of a CSV table.

use std::collections::HashSet;
use std::io::Read;

use csv::{ReaderBuilder, StringRecord};

use super::{KeyFile, SkipReason, at_line, check_intact, is_blank, is_delimiter_hint};

const DELIMITERS: [u8; 4] = *b",;\t|";
/// Each byte of a row can be a cell, which takes 32 bytes of memory.
const ROW_BYTES_MAX: u64 = 1 << 20;

/// One row of a table. A cell in double quotes may have line breaks, so a row can have several lines.
struct Row<'a> {
    /// Number of its first line.
    line: u64,
    /// Its lines as the file has them, without the last line break.
    text: &'a str,
    /// Its cells, without the white space around them.
    cells: Vec<String>,
    /// Number of those that are not empty.
    filled_cells: usize,
}

/// The delimiter and the headings of a text. Its rows are read one at a time.
struct Table<'a> {
    delimiter: u8,
    /// The row that has the headings.
    headings: Row<'a>,
    /// Its cells that are not empty, in lower case.
    names: HashSet<String>,
    /// Index of the column that has the keys.
    column: usize,
}

pub(super) fn read(text: &str, heading: &str) -> Result<KeyFile, String> {
    let table = Table::with_heading(text, heading)?;
    let mut file = KeyFile::default();
    for row in split(text, table.delimiter) {
        let row = row?;
        skip_empty_lines(&mut file, row.line - 1);
        table.read_row(&row, &mut file).map_err(|why| at_line(row.line, &why))?;
    }
    skip_empty_lines(&mut file, text.lines().count() as u64);
    Ok(file)
}

fn skip_empty_lines(file: &mut KeyFile, last_line: u64) {
    while file.account.lines < last_line {
        file.account.skip_line(SkipReason::Empty);
    }
}

impl<'a> Table<'a> {
    /// Chooses the delimiter with which `heading` comes first. Further down, the same word may be an ordinary cell.
    fn with_heading(text: &'a str, heading: &str) -> Result<Self, String> {
        let wanted = heading.trim();
        let mut best: Option<Self> = None;
        for delimiter in DELIMITERS {
            let line_end = best.as_ref().map_or(u64::MAX, |best| best.headings.line);
            // With a wrong delimiter, a quote may begin a cell that never ends.
            let mut rows = split(text, delimiter).map_while(Result::ok).take_while(|row| row.line < line_end);
            if let Some((column, headings)) = rows.find_map(|row| Some((row.position_of(wanted)?, row))) {
                let names = headings.cells.iter().filter(|cell| !cell.is_empty()).map(|cell| lower(cell).collect());
                best = Some(Self { delimiter, names: names.collect(), headings, column });
            }
        }

        let table = best.ok_or_else(|| format!("no column has the heading `{heading}`"))?;
        if table.headings.cells.iter().filter(|cell| is_same_heading(cell, wanted)).count() > 1 {
            return Err(format!("two columns have the heading `{heading}`; rename one"));
        }
        Ok(table)
    }

    /// Returns the heading of the keys.
    fn heading(&self) -> &str {
        self.headings.cell(self.column)
    }

    /// Accounts for all lines of one row.
    fn read_row(&self, row: &Row<'_>, file: &mut KeyFile) -> Result<(), String> {
        self.check_quotes(row)?;

        if row.filled_cells == 0 {
            file.account.skip_line(SkipReason::Empty);
        } else if row.line < self.headings.line {
            file.account.skip_line(self.reason_above_headings(row)?);
        } else if self.has_same_headings(row) {
            file.account.skip_line(SkipReason::Headings);
        } else {
            file.add_key(self.key_of(row)?)?;
        }

        for _ in row.text.lines().skip(1) {
            file.account.skip_line(SkipReason::InsideQuotes);
        }
        Ok(())
    }

    /// Refuses a row that a stray double quote seems to have joined with the rows below it.
    fn check_quotes(&self, row: &Row<'_>) -> Result<(), String> {
        let Some((first_line, later_lines)) = row.text.split_once('\n') else { return Ok(()) };
        if row.text.matches('"').count() % 2 == 1 {
            return Err("a double quote is not closed, so it hides the lines below; remove or close it".to_owned());
        }

        let is_whole_row = |line: &str| line.split(char::from(self.delimiter)).count() >= self.headings.cells.len();
        if is_whole_row(first_line) && later_lines.lines().any(is_whole_row) {
            let last_line = row.line + later_lines.lines().count() as u64;
            return Err(format!(
                "a cell in double quotes goes on to line {last_line}, and seems to hide further rows; remove the \
                 quotes, or the line breaks between them"
            ));
        }
        Ok(())
    }

    /// Tells a title from a row of the table. After sorting, or if the heading is misspelled and an ordinary cell has
    /// its word, the seeming headings are in the midst of the rows.
    fn reason_above_headings(&self, row: &Row<'_>) -> Result<SkipReason, String> {
        if row.line == 1 && is_delimiter_hint(row.text) {
            return Ok(SkipReason::DelimiterHint);
        }

        let is_as_wide = row.filled_cells >= self.headings.filled_cells.max(2);
        if is_as_wide && !row.cell(self.column).is_empty() {
            return Err(format!(
                "it looks like a row of the table, but the heading `{}` is only on line {}; check the name of the \
                 column, and put the headings first",
                self.heading(),
                self.headings.line
            ));
        }
        Ok(SkipReason::AboveHeadings)
    }

    /// Joined files repeat their headings.
    fn has_same_headings(&self, row: &Row<'_>) -> bool {
        row.filled_cells == self.headings.filled_cells
            && row.cells.iter().enumerate().all(|(column, cell)| is_same_heading(cell, self.headings.cell(column)))
    }

    /// Returns whether `row` begins a joined file that has its keys in another column.
    fn has_moved_headings(&self, row: &Row<'_>) -> bool {
        let is_moved = row.position_of(self.heading()).is_some_and(|column| column != self.column);
        let is_heading = |cell: &&String| self.names.contains(&lower(cell).collect::<String>());
        is_moved && row.cells.iter().filter(is_heading).count() > 1
    }

    fn key_of(&self, row: &Row<'_>) -> Result<String, String> {
        if self.has_moved_headings(row) {
            return Err("it repeats the headings in another order; make one file of each table".to_owned());
        }

        let key = row.cell(self.column);
        let has_extra_cells = row.cells.iter().skip(self.headings.cells.len()).any(|cell| !cell.is_empty());
        if has_extra_cells || key.contains('\n') {
            return Err("its cells do not fit the headings; check its quotes and delimiters".to_owned());
        }
        if key.is_empty() {
            return Err(format!("it has nothing in the column `{}`; add the key, or delete the line", self.heading()));
        }
        check_intact(key)?;
        Ok(key.to_owned())
    }
}

impl Row<'_> {
    /// A short row counts as if it ended with empty cells.
    fn cell(&self, column: usize) -> &str {
        self.cells.get(column).map_or("", String::as_str)
    }

    fn position_of(&self, heading: &str) -> Option<usize> {
        self.cells.iter().position(|cell| is_same_heading(cell, heading))
    }
}

fn is_same_heading(one: &str, other: &str) -> bool {
    lower(one).eq(lower(other))
}

fn lower(text: &str) -> impl Iterator<Item = char> {
    text.chars().flat_map(char::to_lowercase)
}

/// Splits `text` into rows. Lines without any character are not among them.
fn split(text: &str, delimiter: u8) -> impl Iterator<Item = Result<Row<'_>, String>> {
    let mut builder = ReaderBuilder::new();
    builder.delimiter(delimiter).has_headers(false).flexible(true);
    let mut reader = builder.from_reader(text.as_bytes().take(0));

    let mut record = StringRecord::new();
    let mut start = 0;
    let mut line = 1;
    std::iter::from_fn(move || {
        // The reader passes over empty lines in silence, so they are counted here.
        let empty_lines = text[start..].bytes().take_while(|byte| *byte == b'\n').count();
        line += empty_lines as u64;
        reader.get_mut().set_limit(empty_lines as u64 + ROW_BYTES_MAX);
        let read = reader.read_record(&mut record);
        if reader.get_ref().limit() == 0 {
            return Some(Err(at_line(line, "its row is longer than 1 MiB; check its double quotes")));
        }
        match read {
            Ok(true) => {}
            Ok(false) => return None,
            Err(error) => return Some(Err(error.to_string())),
        }

        let end = reader.position().byte() as usize;
        let own = &text[start + empty_lines..end];
        let cells: Vec<_> = record.iter().map(|cell| cell.trim_matches(is_blank).to_owned()).collect();
        let filled_cells = cells.iter().filter(|cell| !cell.is_empty()).count();
        let row = Row { line, text: own.trim_end_matches('\n'), cells, filled_cells };
        line += own.matches('\n').count() as u64;
        start = end;
        Some(Ok(row))
    })
}
