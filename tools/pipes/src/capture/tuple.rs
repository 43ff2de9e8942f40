//! A row whose values are still PostgreSQL's text, and how `COPY` writes one.

use memchr::memchr3;

/// One value of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cell {
    Null,
    /// A large value that an update has not changed, and that PostgreSQL has left out.
    Unchanged,
    /// A range of [`Tuple::bytes`].
    Text {
        start: usize,
        end: usize,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Tuple<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) cells: &'a [Cell],
}

impl<'a> Tuple<'a> {
    pub(super) fn text(&self, column: usize) -> Option<&'a [u8]> {
        match self.cells[column] {
            Cell::Text { start, end } => Some(&self.bytes[start..end]),
            Cell::Null | Cell::Unchanged => None,
        }
    }
}

/// Reads lines in the text format of `COPY`, with the same buffers for each.
#[derive(Debug, Default)]
pub(super) struct CopiedRow {
    bytes: Vec<u8>,
    cells: Vec<Cell>,
}

impl CopiedRow {
    /// Returns `None` unless the line is whole, and has `columns` values.
    pub(super) fn read(&mut self, mut line: &[u8], columns: usize) -> Option<Tuple<'_>> {
        self.bytes.clear();
        self.cells.clear();
        let (mut start, mut is_null) = (0, false);
        while self.cells.len() < columns {
            let at = memchr3(b'\t', b'\n', b'\\', line)?;
            self.bytes.extend_from_slice(line.split_off(..at)?);
            if *line.split_off_first()? != b'\\' {
                self.cells.push(if is_null { Cell::Null } else { Cell::Text { start, end: self.bytes.len() } });
                (start, is_null) = (self.bytes.len(), false);
                continue;
            }
            match *line.split_off_first()? {
                b'N' => is_null = true,
                b'b' => self.bytes.push(0x08),
                b't' => self.bytes.push(b'\t'),
                b'n' => self.bytes.push(b'\n'),
                b'v' => self.bytes.push(0x0b),
                b'f' => self.bytes.push(0x0c),
                b'r' => self.bytes.push(b'\r'),
                other => self.bytes.push(other),
            }
        }
        (line.is_empty() || columns == 0).then_some(Tuple { bytes: &self.bytes, cells: &self.cells })
    }
}
