//! Reads the messages of `pgoutput`, in version 1 of its protocol. A change is read without allocating.

use flowstone_postgres::Lsn;
use flowstone_postgres::replication::EPOCH_US;

use super::tuple::Cell;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message {
    Begin(Begin),
    /// `end` is the position after the commit's record.
    Commit {
        end: Lsn,
    },
    /// The transaction was first committed on another server.
    Origin {
        lsn: Lsn,
        name: String,
    },
    Relation(Relation),
    /// The change's values are in [`Rows`].
    Change {
        table: u32,
        operation: Operation,
    },
    Truncate(Vec<u32>),
    /// The name of a type, which the catalog has too.
    Type,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Begin {
    /// Position of the commit's record.
    pub(super) commit: Lsn,
    /// Time of the commit, since 1970.
    pub(super) time_us: i64,
    pub(super) xid: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Insert,
    Update,
    Delete,
}

/// A table as it was at the next change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Relation {
    pub(super) oid: u32,
    pub(super) columns: Vec<Attribute>,
    /// Names of the replica identity's columns. Empty under `REPLICA IDENTITY FULL`.
    pub(super) identity: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Attribute {
    pub(super) name: String,
    pub(super) type_oid: u32,
    /// Length, precision or scale, as `atttypmod` has it.
    pub(super) modifier: i32,
}

/// The values of the last change, as ranges of its message.
#[derive(Debug, Default)]
pub(super) struct Rows {
    pub(super) old: Vec<Cell>,
    pub(super) old_part: OldPart,
    pub(super) new: Vec<Cell>,
}

/// How much of the row before a change PostgreSQL has sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum OldPart {
    #[default]
    Nothing,
    /// All other cells are null.
    Key,
    Whole,
}

/// Returns `None` for a damaged or unknown message.
pub(super) fn parse(message: &[u8], rows: &mut Rows) -> Option<Message> {
    let mut reader = Reader { message, at: 0 };
    Some(match reader.byte()? {
        b'B' => {
            let (commit, time) = (reader.lsn()?, i64::from_be_bytes(reader.take()?));
            Message::Begin(Begin { commit, time_us: time.checked_add(EPOCH_US)?, xid: reader.number()? })
        }
        b'C' => {
            let _flags_and_start = reader.take::<9>()?;
            Message::Commit { end: reader.lsn()? }
        }
        b'O' => Message::Origin { lsn: reader.lsn()?, name: reader.name()? },
        b'R' => Message::Relation(reader.relation()?),
        b'I' => reader.change(Operation::Insert, rows)?,
        b'U' => reader.change(Operation::Update, rows)?,
        b'D' => reader.change(Operation::Delete, rows)?,
        b'T' => {
            let (count, _options) = (reader.number()?, reader.byte()?);
            Message::Truncate((0..count).map(|_| reader.number()).collect::<Option<_>>()?)
        }
        b'Y' => Message::Type,
        _ => return None,
    })
}

struct Reader<'a> {
    message: &'a [u8],
    at: usize,
}

impl Reader<'_> {
    fn relation(&mut self) -> Option<Relation> {
        let (oid, _schema, _name, is_full) = (self.number()?, self.name()?, self.name()?, self.byte()? == b'f');
        let mut relation = Relation { oid, columns: Vec::new(), identity: Vec::new() };
        for _ in 0..u16::from_be_bytes(self.take()?) {
            let (flags, name) = (self.byte()?, self.name()?);
            if flags & 1 != 0 && !is_full {
                relation.identity.push(name.clone());
            }
            relation.columns.push(Attribute { name, type_oid: self.number()?, modifier: self.number()?.cast_signed() });
        }
        Some(relation)
    }

    fn change(&mut self, operation: Operation, rows: &mut Rows) -> Option<Message> {
        let table = self.number()?;
        rows.old_part = match (self.byte()?, operation) {
            (b'N', Operation::Insert | Operation::Update) => OldPart::Nothing,
            (b'K', Operation::Update | Operation::Delete) => OldPart::Key,
            (b'O', Operation::Update | Operation::Delete) => OldPart::Whole,
            _ => return None,
        };
        rows.old.clear();
        rows.new.clear();
        if rows.old_part != OldPart::Nothing {
            self.cells(&mut rows.old)?;
            if operation == Operation::Update && self.byte()? != b'N' {
                return None;
            }
        }
        if operation != Operation::Delete {
            self.cells(&mut rows.new)?;
        }
        // A large value is never null, so a null in the old row means that the value is missing there too.
        for (new, old) in rows.new.iter_mut().zip(&rows.old) {
            if *new == Cell::Unchanged && *old != Cell::Null {
                *new = *old;
            }
        }
        Some(Message::Change { table, operation })
    }

    fn cells(&mut self, cells: &mut Vec<Cell>) -> Option<()> {
        for _ in 0..u16::from_be_bytes(self.take()?) {
            cells.push(match self.byte()? {
                b'n' => Cell::Null,
                b'u' => Cell::Unchanged,
                b't' => {
                    let (length, start) = (self.number()? as usize, self.at);
                    self.at = start.checked_add(length).filter(|end| *end <= self.message.len())?;
                    Cell::Text { start, end: self.at }
                }
                _ => return None,
            });
        }
        Some(())
    }

    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let bytes = *self.message[self.at..].first_chunk()?;
        self.at += N;
        Some(bytes)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take().map(u8::from_be_bytes)
    }

    fn number(&mut self) -> Option<u32> {
        self.take().map(u32::from_be_bytes)
    }

    fn lsn(&mut self) -> Option<Lsn> {
        self.take().map(u64::from_be_bytes).map(Lsn)
    }

    fn name(&mut self) -> Option<String> {
        let name = std::ffi::CStr::from_bytes_until_nul(&self.message[self.at..]).ok()?;
        self.at += name.count_bytes() + 1;
        Some(name.to_string_lossy().into_owned())
    }
}
