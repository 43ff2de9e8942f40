//! Schema resolution: rewrites a writer's record as a record of the reader's schema.

use super::Avro;
use super::binary::{self, Blocks, Cursor, deeper, output_max, put_bytes, put_long, put_size};
use super::fault::{Fault, brief};
use super::types::{FieldDefault, Meaning, Record, Type, TypeId, Types, Union};

pub(super) fn resolve(reader: &Avro, writer: &Avro, record: &[u8]) -> Result<Vec<u8>, Fault> {
    binary::check(writer, record)?;
    // The record is within its limits. From here on, the cursor counts work: values, fields, and bytes written.
    let cursor = Cursor { rest: record, values_left: output_max(record.len()) };
    let out = Vec::with_capacity(record.len());
    let mut resolver = Resolver { readers: &reader.types, writers: &writer.types, cursor, out };
    match resolver.value(reader.root, writer.root, 0) {
        Ok(()) => Ok(resolver.out),
        Err(_) if resolver.cursor.values_left == 0 => Err(Fault::new("the record is too large in the reader's schema")),
        Err(fault) => Err(fault),
    }
}

struct Resolver<'a> {
    readers: &'a Types,
    writers: &'a Types,
    cursor: Cursor<'a>,
    out: Vec<u8>,
}

impl Resolver<'_> {
    fn value(&mut self, reader_id: TypeId, writer_id: TypeId, level: usize) -> Result<(), Fault> {
        self.cursor.count(1)?;
        let writer_id = match &self.writers[writer_id] {
            Type::Union(union) => union.branches[self.cursor.branch(union)?],
            _ => writer_id,
        };
        let (reader, writer) = (&self.readers[reader_id], &self.writers[writer_id]);
        match (reader, writer) {
            (Type::Union(union), _) => self.union(union, writer_id, level),
            _ if !reader.matches(writer) => Err(unreadable(writer)),
            (Type::Record(reader), Type::Record(writer)) => self.record(reader, writer, deeper(level)?),
            (Type::Array(items), Type::Array(written)) | (Type::Map(items), Type::Map(written)) => {
                self.items(*items, *written, matches!(reader, Type::Map(_)), deeper(level)?)
            }
            _ => self.scalar(reader, writer_id),
        }
    }

    /// Takes the branch of the same type, or else the first that reads the value.
    fn union(&mut self, union: &Union, writer_id: TypeId, level: usize) -> Result<(), Fault> {
        let (writer, rest, start) = (&self.writers[writer_id], self.cursor.rest, self.out.len());
        let same = union.labels.position(writer.label());
        let mut first_fault = None;
        for index in same.into_iter().chain((0..union.branches.len()).filter(|index| Some(*index) != same)) {
            self.cursor.count(1)?;
            if self.readers[union.branches[index]].matches(writer) {
                put_size(&mut self.out, index);
                let Err(fault) = self.value(union.branches[index], writer_id, level) else { return Ok(()) };
                first_fault.get_or_insert(fault);
                self.cursor.rest = rest;
                self.out.truncate(start);
            }
        }
        Err(first_fault.unwrap_or_else(|| unreadable(writer)))
    }

    /// Resolves the fields in the writer's order, and then puts them into the reader's.
    fn record(&mut self, reader: &Record, writer: &Record, level: usize) -> Result<(), Fault> {
        let start = self.out.len();
        // Pairs of a writer's field and a reader's. With aliases, one field can be read twice.
        let mut pairs = Vec::with_capacity(reader.fields.len());
        // For each field of the reader, its bytes after `start`.
        let mut ranges = vec![0..0; reader.fields.len()];
        for (index, field) in reader.fields.iter().enumerate() {
            self.cursor.count(1 + field.aliases.len())?;
            let lacking = |why| Fault::new(why).in_field(&reader.field_names[index]);
            match (reader.sources(index, writer).next(), &field.default) {
                (Some(source), _) => pairs.push((source, index)),
                (None, FieldDefault::Encoded(bytes)) => {
                    self.cursor.count(bytes.len())?;
                    ranges[index] = self.out.len() - start..self.out.len() - start + bytes.len();
                    self.out.extend(bytes);
                }
                (None, FieldDefault::Missing) => return Err(lacking("the record lacks it, and it has no default")),
                (None, FieldDefault::Invalid) => {
                    return Err(lacking("the record lacks it, and its default is invalid"));
                }
            }
        }
        pairs.sort_unstable();
        let mut pairs = pairs.into_iter().peekable();
        for (source, written) in writer.fields.iter().enumerate() {
            let (rest, mut is_read) = (self.cursor.rest, false);
            while let Some((_, index)) = pairs.next_if(|pair| pair.0 == source) {
                let from = self.out.len() - start;
                (self.cursor.rest, is_read) = (rest, true);
                let resolved = self.value(reader.fields[index].id, written.id, level);
                resolved.map_err(|fault| fault.in_field(&reader.field_names[index]))?;
                ranges[index] = from..self.out.len() - start;
            }
            if !is_read {
                self.cursor.skip(self.writers, written.id, level)?;
                self.cursor.count(rest.len() - self.cursor.rest.len())?;
            }
        }
        let fields = self.out.split_off(start);
        ranges.into_iter().for_each(|range| self.out.extend(&fields[range]));
        Ok(())
    }

    /// Writes each item of an array or map as a block of its own, because their number is not known yet.
    fn items(&mut self, reader: TypeId, writer: TypeId, has_keys: bool, level: usize) -> Result<(), Fault> {
        let mut blocks = Blocks::default();
        while let Some(index) = self.cursor.next_item(&mut blocks)? {
            put_size(&mut self.out, 1);
            let key = has_keys.then(|| self.cursor.string()).transpose()?;
            if let Some(key) = key {
                self.cursor.count(key.len())?;
                put_bytes(&mut self.out, key.as_bytes());
            }
            self.value(reader, writer, level).map_err(|fault| match key {
                Some(key) => fault.in_entry(key),
                None => fault.in_item(index),
            })?;
        }
        put_size(&mut self.out, 0);
        Ok(())
    }

    fn scalar(&mut self, reader: &Type, writer_id: TypeId) -> Result<(), Fault> {
        let Self { cursor, out, writers, .. } = self;
        match (reader, &writers[writer_id]) {
            (Type::Float, Type::Int(_) | Type::Long(_)) => out.extend((cursor.long()? as f32).to_le_bytes()),
            (Type::Double, Type::Int(_) | Type::Long(_)) => out.extend((cursor.long()? as f64).to_le_bytes()),
            (Type::Double, Type::Float) => out.extend(f64::from(f32::from_le_bytes(cursor.array()?)).to_le_bytes()),
            (Type::Enum(reader), Type::Enum(writer)) => {
                let symbol = &writer.symbols[cursor.symbol(writer)?];
                let unknown = || Fault::new(format!("the reader's enum lacks `{}`, and has no default", brief(symbol)));
                put_size(out, reader.symbols.position(symbol).or(reader.default).ok_or_else(unknown)?);
            }
            (Type::Fixed(reader), Type::Fixed(writer)) if reader.size != writer.size => {
                return Err(Fault::new(format!(
                    "it has {} bytes, and the reader expects {}",
                    writer.size, reader.size
                )));
            }
            // Versions with the level NONE may differ in their logical types, but a value must keep its meaning.
            (Type::Int(Some(time)) | Type::Long(Some(time)), Type::Int(Some(written)) | Type::Long(Some(written))) => {
                put_long(out, time.converted(cursor.long()?, *written)?);
            }
            (Type::Bytes(Some(decimal)), Type::Bytes(Some(written))) => {
                let bytes = decimal.converted(cursor.decimal()?, *written, None)?;
                cursor.count(bytes.len())?;
                put_bytes(out, &bytes);
            }
            (Type::Fixed(reader), Type::Fixed(writer)) => {
                let bytes = cursor.take(writer.size)?;
                cursor.count(bytes.len())?;
                match (&reader.meaning, &writer.meaning) {
                    (Meaning::Decimal(it), Meaning::Decimal(written)) => {
                        out.extend(it.converted(bytes, *written, Some(reader.size))?);
                    }
                    _ => out.extend(bytes),
                }
            }
            // The two types have the same bytes.
            _ => {
                let rest = cursor.rest;
                cursor.skip(writers, writer_id, 0)?;
                let bytes = &rest[..rest.len() - cursor.rest.len()];
                cursor.count(bytes.len())?;
                out.extend(bytes);
            }
        }
        Ok(())
    }
}

fn unreadable(writer: &Type) -> Fault {
    Fault::new(format!("the reader's schema cannot read {} here", writer.describe()))
}
