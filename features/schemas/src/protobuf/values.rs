//! The values of the fields that a message sets.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::reader::{Reader, Value};
use super::types::{Field, Message};

/// Number of values that need no allocation.
const INLINE: usize = 16;

/// Values by their field's index. Those of one field are in the record's order.
#[derive(Default)]
pub(super) struct Values<'a> {
    /// For each of `values`, its field's index. Sorted.
    indexes: SmallVec<[u32; INLINE]>,
    values: SmallVec<[Value<'a>; INLINE]>,
    /// Whether the message has bytes that are not among these.
    pub(super) has_skipped: bool,
}

impl<'a> Values<'a> {
    /// Reads a message that is encoded in `parts`, which are merged. Unknown fields, values of another wire type, and
    /// what follows a fault are skipped. Of each `oneof`, the last field stays.
    #[inline(always)]
    pub(super) fn read(message: &Message, parts: &[Value<'a>]) -> Self {
        // Filled in its place, because it is too large to be returned quickly.
        let mut all = Self::default();
        all.fill(message, parts);
        all
    }

    fn fill(&mut self, message: &Message, parts: &[Value<'a>]) {
        let mut has_oneofs = false;
        for part in parts {
            let mut reader = Reader::new(part.bytes());
            while !reader.rest.is_empty() {
                let Some((number, wire, value)) = reader.next() else {
                    self.has_skipped = true;
                    break;
                };
                let Some(index) = message.index_of(number) else {
                    self.has_skipped = true;
                    continue;
                };
                let field = &message.fields[index];
                if wire == field.wire {
                    has_oneofs |= field.oneof.is_some();
                    self.push(index as u32, value);
                } else if field.accepts_packed(wire) {
                    self.has_skipped |= self.push_packed(index as u32, field, value.bytes()).is_err();
                } else {
                    self.has_skipped = true;
                }
            }
        }
        // Libraries write the fields in the order of their numbers, so this is rare without a `oneof`.
        if has_oneofs || !self.indexes.is_sorted() {
            self.tidy(message);
        }
    }

    #[inline(always)]
    fn push(&mut self, index: u32, value: Value<'a>) {
        self.indexes.push(index);
        self.values.push(value);
    }

    fn push_packed(&mut self, index: u32, field: &Field, bytes: &'a [u8]) -> Result<(), &'static str> {
        let mut packed = Reader::new(bytes);
        while !packed.rest.is_empty() {
            self.push(index, packed.value(field.number, field.wire, 0)?);
        }
        Ok(())
    }

    /// Drops the values that another field of their `oneof` follows, and sorts the rest.
    fn tidy(&mut self, message: &Message) {
        let mut pairs: Vec<_> = self.indexes.drain(..).zip(self.values.drain(..)).rev().collect();
        // For each `oneof`, its last field; `None` from where another field comes before that.
        let mut chosen = BTreeMap::new();
        pairs.retain(|(index, _)| {
            let Some(oneof) = message.fields[*index as usize].oneof else { return true };
            let last = chosen.entry(oneof).or_insert(Some(*index));
            *last = last.filter(|last| last == index);
            self.has_skipped |= last.is_none();
            last.is_some()
        });
        pairs.reverse();
        pairs.sort_by_key(|(index, _)| *index);
        pairs.into_iter().for_each(|(index, value)| self.push(index, value));
    }

    /// Returns the values of one field; none if it is not set.
    #[inline]
    pub(super) fn of(&self, index: usize) -> &[Value<'a>] {
        let start = self.indexes.partition_point(|it| (*it as usize) < index);
        let count = self.indexes[start..].iter().take_while(|it| **it as usize == index).count();
        &self.values[start..start + count]
    }

    /// Returns the last value of one field, or zero.
    pub(super) fn last(&self, index: usize) -> Value<'a> {
        self.of(index).last().copied().unwrap_or(Value::Number(0))
    }

    /// Returns the index and the values of each field that is set, in the order of the fields.
    #[inline]
    pub(super) fn fields(&self) -> impl Iterator<Item = (usize, &[Value<'a>])> {
        let mut rest = self.values.as_slice();
        self.indexes.chunk_by(|a, b| a == b).map(move |run| {
            let (values, later) = rest.split_at(run.len());
            rest = later;
            (run[0] as usize, values)
        })
    }
}

#[cfg(test)]
mod tests {
    use flowstone_basics::random::Random;

    use super::super::types::MessageId;
    use super::*;
    use crate::Strictness;

    #[test]
    fn values_are_those_of_a_map_that_is_changed_field_by_field() {
        let text = "syntax = 'proto3'; message M { int32 a = 1; repeated int32 b = 2; oneof x { int32 c = 3; int32 d = 4; } \
                    oneof y { int32 e = 5; int32 f = 6; } }";
        let schema = super::super::parse(text, &[], Strictness::Strict).unwrap();
        let (message, mut random) = (&schema.types[MessageId(0)], Random::from_seed(1));
        for _ in 0..500 {
            let (mut body, mut expected) = (Vec::new(), BTreeMap::<usize, Vec<u64>>::new());
            for value in 0..random.index(40) as u8 {
                let index = random.index(7);
                body.extend([(index as u8 + 1) << 3, value]);
                if (2..6).contains(&index) {
                    expected.remove(&(index ^ 1));
                }
                expected.entry(index).or_default().push(value.into());
            }
            // Field 7 is unknown.
            expected.remove(&6);
            let values = Values::read(message, &[Value::Bytes(&body)]);
            let numbers = |values: &[Value<'_>]| Vec::from_iter(values.iter().map(|it| it.number()));
            assert_eq!(BTreeMap::from_iter(values.fields().map(|(index, it)| (index, numbers(it)))), expected);
            assert!((0..7).all(|index| numbers(values.of(index)) == expected.remove(&index).unwrap_or_default()));
        }
    }
}
