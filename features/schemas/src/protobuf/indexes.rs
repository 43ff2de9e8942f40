//! Reads and writes the message indexes, which tell which message of a schema a record is.
//!
//! They are zigzag varints: the number of indexes, then the message's position at each level of nesting. A single 0
//! means the file's first message. Libraries disagree on the positions:
//!
//! ```text
//! message Events {                   in a descriptor    in Java, if the text has `map<K, V>`
//!   map<string, string> tags = 1;    [0, 0]             not counted
//!   message Paid {}                  [0, 1]             [0, 0]
//!   message Refunded {}              [0, 2]             [0, 1]
//! }
//! ```
//!
//! Flowstone counts as descriptors do. It counts as Java does only if it finds no message otherwise.

use prost::encoding::encode_varint;

use super::reader::Reader;
use super::types::{MessageId, Types};
use crate::error::RecordError;
use crate::limits::LEVELS_MAX;
use crate::wire::Payload;

/// Returns a record's message and its encoded fields.
pub(super) fn read<'a>(types: &Types, payload: Payload<'a>) -> Result<(MessageId, &'a [u8]), RecordError> {
    read_counting(types, payload, true)
}

/// As [`read`]. `counts_entries` selects the way of counting that is tried first.
pub(super) fn read_counting<'a>(
    types: &Types,
    payload: Payload<'a>,
    counts_entries: bool,
) -> Result<(MessageId, &'a [u8]), RecordError> {
    let mut reader = Reader::new(payload.indexes.unwrap_or(payload.body));
    let count = if payload.indexes.is_some_and(<[u8]>::is_empty) { 0 } else { index(&mut reader)? };
    if count > LEVELS_MAX {
        return Err(malformed());
    }
    let mut indexes = [0; LEVELS_MAX];
    for it in &mut indexes[..count] {
        *it = index(&mut reader)?;
    }
    let indexes = &indexes[..count.max(1)];
    let body = match payload.indexes {
        Some(_) if !reader.rest.is_empty() => return Err(malformed()),
        Some(_) => payload.body,
        None => reader.rest,
    };
    let message = find(types, indexes, counts_entries).or_else(|| find(types, indexes, !counts_entries));
    let missing = || RecordError::new(format!("the record names the message {indexes:?}, which the schema lacks"));
    Ok((message.ok_or_else(missing)?, body))
}

/// Appends the indexes of the message `name`, or of the first message. The name may lack its package and its parents.
pub(super) fn write(types: &Types, name: Option<&str>, out: &mut Vec<u8>) -> Result<MessageId, RecordError> {
    let (message, indexes) = match name {
        Some(name) => named(types, name)?,
        None => (*types.roots.first().ok_or_else(|| RecordError::new("the schema has no message"))?, vec![0]),
    };
    if indexes != [0] {
        encode_varint(2 * indexes.len() as u64, out);
    }
    indexes.iter().for_each(|index| encode_varint(2 * *index as u64, out));
    Ok(message)
}

/// Returns a message among `siblings`, or nested in them, whose index depends on whether map entries are counted.
pub(super) fn behind_map(types: &Types, siblings: &[MessageId]) -> Option<MessageId> {
    let is_declared = |id: &MessageId| !types[*id].is_entry;
    let here = siblings.iter().copied().skip_while(is_declared).find(is_declared);
    here.or_else(|| siblings.iter().find_map(|id| behind_map(types, &types[*id].nested)))
}

fn malformed() -> RecordError {
    RecordError::new("the indexes of the record's message are malformed")
}

fn index(reader: &mut Reader<'_>) -> Result<usize, RecordError> {
    reader.varint(5).ok().filter(|zigzag| zigzag % 2 == 0).map(|zigzag| (zigzag / 2) as usize).ok_or_else(malformed)
}

fn find(types: &Types, indexes: &[usize], counts_entries: bool) -> Option<MessageId> {
    let (mut siblings, mut found) = (&types.roots, None);
    for index in indexes {
        let declared = || siblings.iter().filter(|id| !types[**id].is_entry).nth(*index);
        let id = *if counts_entries { siblings.get(*index) } else { declared() }?;
        (siblings, found) = (&types[id].nested, Some(id));
    }
    found.filter(|id| !types[*id].is_entry)
}

fn named(types: &Types, name: &str) -> Result<(MessageId, Vec<usize>), RecordError> {
    let mut all: Vec<_> = types.roots.iter().zip(0..).map(|(id, index)| (*id, vec![index])).collect();
    let mut next = 0;
    while let Some((parent, indexes)) = all.get(next).cloned() {
        let nested = types[parent].nested.iter().zip(0..).filter(|(id, _)| !types[**id].is_entry);
        all.extend(nested.map(|(id, index)| (*id, [indexes.as_slice(), &[index]].concat())));
        next += 1;
    }
    let (name, suffix) = (name.trim_start_matches('.'), format!(".{name}"));
    let exact = all.iter().find(|(id, _)| types[*id].name == name);
    let exact = exact.or_else(|| all.iter().find(|(id, _)| types[*id].local_name() == name));
    let similar: Vec<_> = all.iter().filter(|(id, _)| types[*id].name.ends_with(&suffix)).collect();
    let (problem, choices) = match (exact, similar.as_slice()) {
        (Some(found), _) | (None, &[found]) => return Ok(found.clone()),
        (None, []) => ("the schema has no message", all.iter().collect()),
        (None, _) => ("several messages are named", similar),
    };
    let choices: Vec<_> = choices.iter().take(20).map(|(id, _)| types[*id].name.as_str()).collect();
    Err(RecordError::new(format!("{problem} `{name}`; choose from: {}", choices.join(", "))))
}
