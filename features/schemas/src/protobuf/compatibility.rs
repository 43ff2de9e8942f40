//! Decides whether one version of a schema reads the records of another, with Confluent's verdicts, and whether it gets
//! the same values.
//!
//! Messages match by name, and fields by number. Enums are numbers, so their values do not count. Options, services
//! and extensions do not count either.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};

use super::descriptor::{Label, Type, keyword};
use super::types::{Field, Message, MessageId, Target, Types};
use crate::dialect::Newer;
use crate::limits::REASONS_MAX;

/// What a reader must get of a writer's records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Demand {
    /// It parses them, which is all that Confluent asks for.
    Parses,
    /// It also gets each value as it was written. Protobuf's libraries cut a number that does not fit, without an error.
    SameValues,
}

pub(super) fn reasons(reader: &Types, writer: &Types, newer: Newer, demand: Demand, steps_max: usize) -> Vec<String> {
    let (seen, waiting, reasons) = Default::default();
    let mut it = Comparison { reader, writer, newer, demand, seen, waiting, reasons };
    if reader.package != writer.package {
        let (old, new) = it.old_and_new(&reader.package, &writer.package);
        return vec![format!("the package changes from `{old}` to `{new}`; keep it, or use another subject")];
    }
    it.match_messages(&reader.roots, &writer.roots);
    let mut steps = 0;
    while let Some((read, written)) = it.waiting.pop_front().filter(|_| it.reasons.len() < REASONS_MAX) {
        let (read, written) = (&reader[read], &writer[written]);
        steps += 1 + read.fields.len() + written.fields.len() + read.nested.len() + written.nested.len();
        if steps > steps_max {
            it.reasons.push(format!("the comparison needs more than {steps_max} steps; split the schema"));
            break;
        }
        it.fields(read, written);
        it.oneofs(read, written);
        it.match_messages(&read.nested, &written.nested);
    }
    it.reasons
}

struct Comparison<'a> {
    reader: &'a Types,
    writer: &'a Types,
    newer: Newer,
    demand: Demand,
    /// Pairs of the reader's and the writer's message.
    seen: HashSet<(MessageId, MessageId)>,
    waiting: VecDeque<(MessageId, MessageId)>,
    reasons: Vec<String>,
}

impl Comparison<'_> {
    fn old_and_new<T>(&self, read: T, written: T) -> (T, T) {
        if self.newer == Newer::Reader { (written, read) } else { (read, written) }
    }

    /// Adds a reason, with its words for a newer reader and for a newer writer.
    fn refuse(&mut self, name: &str, if_reader_is_newer: &str, if_writer_is_newer: &str) {
        let words = if self.newer == Newer::Reader { if_reader_is_newer } else { if_writer_is_newer };
        self.reasons.push(format!("`{name}` {words}"));
    }

    fn compare_later(&mut self, read: MessageId, written: MessageId) {
        if self.seen.insert((read, written)) {
            self.waiting.push_back((read, written));
        }
    }

    fn match_messages(&mut self, read: &[MessageId], written: &[MessageId]) {
        let (reader, writer) = (self.reader, self.writer);
        let read: HashMap<&str, MessageId> = read.iter().map(|id| (reader[*id].short_name(), *id)).collect();
        for id in written.iter().filter(|id| !writer[**id].is_entry) {
            match read.get(writer[*id].short_name()) {
                Some(read) => self.compare_later(*read, *id),
                None => self.refuse(
                    writer[*id].local_name(),
                    "is a message that is removed, and old records may be of it; keep it",
                    "is a new message, which old readers lack; move it to a reference, or use BACKWARD",
                ),
            }
        }
    }

    fn fields(&mut self, read: &Message, written: &Message) {
        const ADDED: &str = "is new and required; make it optional";
        const REMOVED: &str = "is required, and is removed; keep it";
        // The oneofs of the writer of which the reader still knows the name, or a field.
        let names: HashSet<&str> = declared(read).filter_map(|it| Some(read.oneofs[it.oneof?].as_str())).collect();
        let is_kept = |it: &&Field| {
            it.oneof.is_some_and(|oneof| names.contains(written.oneofs[oneof].as_str()) || same(read, it).is_some())
        };
        let kept: HashSet<_> = declared(written).filter(is_kept).map(|it| it.oneof).collect();
        for field in declared(written) {
            match (same(read, field), field.oneof) {
                (Some(other), _) => self.field(read, other, field),
                (None, Some(oneof)) if kept.contains(&field.oneof) => {
                    let oneof = &written.oneofs[oneof];
                    self.refuse(
                        &path(written, field),
                        &format!("is removed from the oneof `{oneof}`, which would seem unset in old records; keep it"),
                        &format!(
                            "is new in the oneof `{oneof}`, which would seem unset to old readers; add it outside"
                        ),
                    );
                }
                (None, _) if field.label == Label::Required => self.refuse(&path(written, field), REMOVED, ADDED),
                (None, _) => {}
            }
        }
        for field in declared(read).filter(|it| it.label == Label::Required && same(written, it).is_none()) {
            self.refuse(&path(read, field), ADDED, REMOVED);
        }
    }

    /// A reader keeps one field of a `oneof`. So the writer must not be able to set two of them.
    fn oneofs(&mut self, read: &Message, written: &Message) {
        let mut first: BTreeMap<usize, (&Field, Option<usize>)> = BTreeMap::new();
        for field in declared(read) {
            let (Some(oneof), Some(other)) = (field.oneof, same(written, field)) else { continue };
            let (first, first_oneof) = *first.entry(oneof).or_insert((field, other.oneof));
            if first.number != field.number && (other.oneof.is_none() || other.oneof != first_oneof) {
                let (first, oneof) = (&first.name, &read.oneofs[oneof]);
                self.refuse(
                    &path(read, field),
                    &format!("and `{first}` now share the oneof `{oneof}`, but old records may have both; part them"),
                    &format!("and `{first}` no longer share the oneof `{oneof}` of old readers; keep both in it"),
                );
            }
        }
    }

    fn field(&mut self, message: &Message, read: &Field, written: &Field) {
        let (old, new) = self.old_and_new((self.reader, read), (self.writer, written));
        let is_list_cut = written.label == Label::Repeated && read.label != Label::Repeated;
        let is_relabeled = read.is_label_written
            && written.is_label_written
            && read.label != written.label
            && !matches!(read.kind, Type::String | Type::Bytes | Type::Message | Type::Group);
        let (old, new) = if !self.reads_type(read, written) {
            (type_name(old.0, old.1), type_name(new.0, new.1))
        } else if is_relabeled || (is_list_cut && self.demand == Demand::SameValues) {
            let label = |it: &Field| it.label.as_str_name().trim_start_matches("LABEL_").to_ascii_lowercase();
            (label(old.1), label(new.1))
        } else {
            return;
        };
        let (name, number) = (path(message, self.old_and_new(read, written).1), read.number);
        let change = format!("`{name}` (number {number}) changes from `{old}` to `{new}`");
        self.reasons.push(format!("{change}; keep `{old}`, or give the field a new number"));
    }

    fn reads_type(&mut self, read: &Field, written: &Field) -> bool {
        let (reader, writer) = (self.reader, self.writer);
        if read.is_map != written.is_map || encoding(read.kind) != encoding(written.kind) {
            return false;
        }
        if self.demand == Demand::SameValues && !has_all_values(read.kind, written.kind) {
            return false;
        }
        let (Target::Message(read_id), Target::Message(written_id)) = (read.target, written.target) else {
            return true;
        };
        if read.is_map {
            let mut pairs = reader[read_id].fields.iter().zip(&writer[written_id].fields);
            return pairs.all(|(read, written)| self.reads_type(read, written));
        }
        let has_same_name = reader[read_id].local_name() == writer[written_id].local_name();
        if has_same_name {
            // It may be declared in a reference that has changed.
            self.compare_later(read_id, written_id);
        }
        has_same_name
    }
}

/// Returns the same type for all that can be read as each other.
fn encoding(kind: Type) -> Type {
    match kind {
        Type::Int64 | Type::Uint32 | Type::Uint64 | Type::Bool | Type::Enum => Type::Int32,
        Type::Sint64 => Type::Sint32,
        Type::Sfixed32 => Type::Fixed32,
        Type::Sfixed64 => Type::Fixed64,
        Type::String => Type::Bytes,
        other => other,
    }
}

/// Returns whether the type `read` has every value of `written`, which has the same encoding.
fn has_all_values(read: Type, written: Type) -> bool {
    read == written
        || matches!(
            (written, read),
            (Type::Bool, _)
                | (Type::Int32 | Type::Enum, Type::Int32 | Type::Enum | Type::Int64)
                | (Type::Uint32, Type::Uint64 | Type::Int64)
                | (Type::Sint32, Type::Sint64)
                | (Type::String, Type::Bytes)
        )
}

fn declared(message: &Message) -> impl Iterator<Item = &Field> {
    message.fields.iter().filter(|it| !it.is_extension)
}

/// Returns the field of `message` that has the number of `field`.
fn same<'a>(message: &'a Message, field: &Field) -> Option<&'a Field> {
    message.numbered(field.number).filter(|it| !it.is_extension)
}

fn path(message: &Message, field: &Field) -> String {
    format!("{}.{}", message.local_name(), field.name)
}

fn type_name(types: &Types, field: &Field) -> String {
    match field.target {
        Target::Message(id) if field.is_map => {
            format!("map<{}, {}>", type_name(types, &types[id].fields[0]), type_name(types, &types[id].fields[1]))
        }
        Target::Message(id) if field.kind == Type::Group => format!("group {}", types[id].name),
        Target::Message(id) => types[id].name.clone(),
        target => types.enum_of(target).map_or_else(|| keyword(field.kind), |it| it.name.clone()),
    }
}
