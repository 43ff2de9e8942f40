//! Turns the rows of a query into the bytes of one output format, batch by batch.

use flowstone_basics::text::{printable, printable_json};
use flowstone_notation::csv;
use flowstone_sql::{Column, Row};
use std::io::{self, IsTerminal};

/// Name of the field or column that marks a row as gone.
const WITHDRAWN: &str = "_withdrawn";
/// A table holds its first rows back until they have this many cells' bytes, so that its columns line up.
const HELD_BYTES_MAX: usize = 1 << 20;
/// A longer cell shifts the rest of its own row, and not all rows.
const WIDTH_MAX: usize = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Table,
    Csv,
    /// An object on each line.
    Json,
    /// A list whose items are written as JSON, which keeps every digit of a decimal.
    Yaml,
    FirstColumn,
}

pub(super) struct Printer {
    form: Form,
    /// Number of the query's columns. A table and CSV have [`WITHDRAWN`] after them if `may_withdraw`.
    columns: usize,
    may_withdraw: bool,
    /// Programs get JSON and CSV with their exact text. A terminal gets escapes for what it would obey.
    is_terminal: bool,
    has_rows: bool,
    table: Table,
    out: Vec<u8>,
}

impl Printer {
    pub(super) fn new(form: Form, columns: &[Column], may_withdraw: bool) -> Self {
        let names = columns.iter().map(|column| (column.name.as_str(), column.kind.is_number()));
        let (names, is_number): (Vec<&str>, _) = names.chain(may_withdraw.then_some((WITHDRAWN, false))).unzip();
        let mut printer = Self {
            form,
            columns: columns.len(),
            may_withdraw,
            is_terminal: io::stdout().is_terminal(),
            has_rows: false,
            table: Table::new(&names, is_number),
            out: Vec::new(),
        };
        if form == Form::Csv {
            printer.add_csv(names.into_iter().map(|name| Some(name.to_owned())).collect());
        }
        printer
    }

    pub(super) fn add(&mut self, rows: &[Row]) {
        self.has_rows = true;
        for row in rows {
            match self.form {
                Form::Table => {
                    let cells = self.cells(row).into_iter().map(|cell| cell.map_or("NULL".into(), |it| printable(&it)));
                    self.table.add(cells.collect(), &mut self.out);
                }
                Form::Csv => self.add_csv(self.cells(row)),
                Form::Json | Form::Yaml => self.add_json(row),
                Form::FirstColumn => {
                    self.out.extend_from_slice(printable(&row.text(0).unwrap_or_default()).as_bytes());
                    self.out.push(b'\n');
                }
            }
        }
    }

    /// Stops holding rows back.
    pub(super) fn release(&mut self) {
        if self.form == Form::Table && self.has_rows {
            self.table.release(&mut self.out);
        }
    }

    /// Completes the output of a query that has given all of its rows.
    pub(super) fn finish(&mut self) {
        match self.form {
            Form::Table => self.table.release(&mut self.out),
            Form::Yaml if !self.has_rows => self.out.extend_from_slice(b"[]\n"),
            _ => {}
        }
    }

    /// Returns what is ready to be printed.
    pub(super) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    fn cells(&self, row: &Row) -> Vec<Option<String>> {
        let mark = self.may_withdraw.then(|| Some(row.is_withdrawn().to_string()));
        (0..self.columns).map(|column| row.text(column)).chain(mark).collect()
    }

    fn add_csv(&mut self, cells: Vec<Option<String>>) {
        for (column, cell) in cells.into_iter().enumerate() {
            self.out.extend((column > 0).then_some(b','));
            match cell {
                None => {}
                Some(number)
                    if self.has_rows && self.table.is_number[column] && number.parse().is_ok_and(f64::is_finite) =>
                {
                    self.out.extend_from_slice(number.as_bytes());
                }
                Some(text) if self.is_terminal => csv::cell(printable(&text).as_bytes(), &mut self.out),
                Some(text) => csv::cell(text.as_bytes(), &mut self.out),
            }
        }
        self.out.extend_from_slice(b"\r\n");
    }

    fn add_json(&mut self, row: &Row) {
        if self.form == Form::Yaml {
            self.out.extend_from_slice(b"- ");
        }
        let start = self.out.len();
        if row.is_withdrawn() {
            self.out.extend_from_slice(format!("{{\"{WITHDRAWN}\":").as_bytes());
            row.write_key_json(&mut self.out);
            self.out.push(b'}');
        } else {
            row.write_json(&mut self.out);
        }
        // YAML forbids the control characters that JSON leaves as they are.
        if self.is_terminal || self.form == Form::Yaml {
            let json = self.out.split_off(start);
            self.out.extend_from_slice(printable_json(&String::from_utf8_lossy(&json)).as_bytes());
        }
        self.out.push(b'\n');
    }
}

/// Aligns rows whose number is not known. The first rows set the widths, and later ones can only widen them.
struct Table {
    /// Numbers are aligned to the right.
    is_number: Vec<bool>,
    widths: Vec<usize>,
    /// The headings and the first rows, until they are released.
    held: Option<Vec<Vec<String>>>,
    held_bytes: usize,
}

impl Table {
    fn new(headings: &[&str], is_number: Vec<bool>) -> Self {
        let mut table = Self { is_number, widths: vec![0; headings.len()], held: Some(Vec::new()), held_bytes: 0 };
        table.add(headings.iter().map(|heading| printable(heading)).collect(), &mut Vec::new());
        table
    }

    fn add(&mut self, cells: Vec<String>, out: &mut Vec<u8>) {
        for (width, cell) in self.widths.iter_mut().zip(&cells) {
            *width = cell.chars().count().clamp(*width, WIDTH_MAX);
        }
        if self.held_bytes >= HELD_BYTES_MAX {
            self.release(out);
        }
        match &mut self.held {
            Some(held) => {
                self.held_bytes += cells.iter().map(|cell| size_of::<String>() + cell.len()).sum::<usize>();
                held.push(cells);
            }
            None => self.write(&cells, out),
        }
    }

    fn release(&mut self, out: &mut Vec<u8>) {
        for cells in self.held.take().unwrap_or_default() {
            self.write(&cells, out);
        }
    }

    fn write(&self, cells: &[String], out: &mut Vec<u8>) {
        // Spaces are written only before a cell, so that no line ends with padding.
        let mut spaces = 0;
        for (column, cell) in cells.iter().enumerate() {
            let padding = self.widths[column].saturating_sub(cell.chars().count());
            let (before, after) = if self.is_number[column] { (padding, 0) } else { (0, padding) };
            out.resize(out.len() + spaces + before, b' ');
            out.extend_from_slice(cell.as_bytes());
            spaces = after + 2;
        }
        out.push(b'\n');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_rows_set_the_widths_and_later_ones_are_not_held() {
        let (mut table, mut out) = (Table::new(&["tag", "n", "note"], vec![false, true, false]), Vec::new());
        let cells = |cells: [&str; 3]| Vec::from(cells.map(str::to_owned));
        table.add(cells(["größe", "120", "a"]), &mut out);
        assert!(out.is_empty());
        table.release(&mut out);
        table.add(cells(["b", "7", "c"]), &mut out);
        assert_eq!(String::from_utf8_lossy(&out), "tag      n  note\ngröße  120  a\nb        7  c\n");
    }

    #[test]
    fn long_cell_is_whole_and_pads_no_other_row_to_its_length() {
        let (mut table, mut out) = (Table::new(&["a", "b"], vec![false; 2]), Vec::new());
        table.add(vec!["x".repeat(HELD_BYTES_MAX), "1".into()], &mut out);
        table.add(vec!["y".into(), "2".into()], &mut out);
        let lengths = Vec::from_iter(String::from_utf8_lossy(&out).lines().map(str::len));
        assert_eq!(lengths, [WIDTH_MAX + 3, HELD_BYTES_MAX + 3, WIDTH_MAX + 3]);
    }
}
