//! Seeded random schemas and records.

use flowstone_basics::random::Random;

use super::super::binary::{put_bytes, put_end, put_long, put_size};
use super::super::types::{Type, TypeId, Types};
use super::{encode, schema};
use crate::fuzz_targets::schema_and_record;
use crate::wire::Payload;
use crate::{Format, Newer, Strictness};

/// Inputs with what the generator lacks: all logical types, comments, aliases, and records as JSON.
const WRITTEN: [&[u8]; 4] = [
    include_bytes!("../../../../../tests/fuzz/corpus/avro/logical-types"),
    include_bytes!("../../../../../tests/fuzz/corpus/avro/logical-types-as-json"),
    include_bytes!("../../../../../tests/fuzz/corpus/avro/recursive-record"),
    include_bytes!("../../../../../tests/fuzz/corpus/avro/record-as-json"),
];

/// Writes a schema from a seed. `changes` replaces the seeds of a few of its parts, which gives a similar schema.
struct Generator {
    changes: Option<Random>,
    names: usize,
}

impl Generator {
    fn random(&mut self, seed: u64) -> Random {
        let changed = self.changes.as_mut().and_then(|it| it.one_in(10).then(|| it.bits()));
        Random::from_seed(changed.unwrap_or(seed))
    }

    /// Returns a type of the `kind`. Types of different kinds can be in one union.
    fn of_kind(&mut self, kind: usize, seed: u64, level: usize) -> String {
        let mut random = self.random(seed);
        self.names += 1;
        let name = format!("'name':'n{}.{}'", self.names, random.one_of(&["A", "A", "B"]));
        match kind {
            0 => "'null'".to_owned(),
            1 => random.one_of(&["'int'", "{'type':'int','logicalType':'date'}"]).to_owned(),
            2 => random.one_of(&["'long'", "{'type':'long','logicalType':'timestamp-micros'}"]).to_owned(),
            3 => random.one_of(&["'float'", "'double'", "'boolean'"]).to_owned(),
            4 => random.one_of(&["'string'", "'bytes'"]).to_owned(),
            5 => format!("{{'type':'enum',{name},'symbols':{}}}", random.one_of(&["['X']", "['Y','X']"])),
            6 => format!("{{'type':'fixed',{name},'size':{}}}", random.below(3)),
            7 => format!("{{'type':'array','items':{}}}", self.any(random.bits(), level + 1)),
            8 => format!("{{'type':'map','values':{}}}", self.any(random.bits(), level + 1)),
            _ => format!("{{'type':'record',{name},'fields':[{}]}}", self.fields(random.bits(), level + 1)),
        }
    }

    fn any(&mut self, seed: u64, level: usize) -> String {
        let (mut random, kinds) = (self.random(seed), if level < 3 { 11 } else { 7 });
        if !random.one_in(3) {
            return self.of_kind(random.index(kinds), random.bits(), level);
        }
        let mut kinds: Vec<_> = (0..kinds).collect();
        let mut branches: Vec<_> = (0..random.within(1, 4))
            .map(|_| self.of_kind(random.take(&mut kinds).unwrap(), random.bits(), level))
            .collect();
        if random.one_in(4) {
            branches.push("'top.Root'".to_owned());
        }
        format!("[{}]", branches.join(","))
    }

    /// Some fields have the names of types, and so look like the wrapper of a union.
    fn fields(&mut self, seed: u64, level: usize) -> String {
        let mut seeds = Random::from_seed(seed);
        let fields = ["int", "map", "c"].into_iter().filter_map(|name| {
            let mut random = self.random(seeds.bits());
            let of = match random.below(6) {
                0 | 1 => return None,
                2 => "'long','default':5".to_owned(),
                _ => self.any(random.bits(), level),
            };
            Some(format!("{{'name':'{name}','type':{of}}}"))
        });
        fields.collect::<Vec<_>>().join(",")
    }
}

fn random_schema(seed: u64, changes: Option<Random>) -> String {
    let fields = Generator { changes, names: 0 }.fields(seed, 1);
    format!("{{'type':'record','name':'top.Root','fields':[{fields}]}}").replace('\'', "\"")
}

fn random_record(text: &str, random: &mut Random) -> Vec<u8> {
    let (schema, mut out) = (super::super::parse(text, &[], Strictness::Strict).unwrap(), Vec::new());
    write(&schema.types, schema.root, 0, random, &mut out);
    out
}

fn write(types: &Types, id: TypeId, level: usize, random: &mut Random, out: &mut Vec<u8>) {
    let text = random.one_of(&["", "int", "map", "NaN", "AAAA", "X", "é\n", "1970-01-01"]).as_bytes();
    let fraction = random.one_of(&[0.1, -0.0, 3.0, 1e30, f64::NAN, f64::INFINITY]);
    match &types[id] {
        Type::Null => {}
        Type::Boolean => out.push(random.one_of(&[0, 1])),
        Type::Int(_) => put_long(out, (random.bits() as i32 >> random.below(32)).into()),
        Type::Long(_) => put_long(out, random.bits() as i64 >> random.below(64)),
        Type::Float => out.extend((fraction as f32).to_le_bytes()),
        Type::Double => out.extend(fraction.to_le_bytes()),
        Type::Bytes(_) | Type::String => put_bytes(out, text),
        Type::Enum(it) => put_size(out, random.index(it.symbols.list().len())),
        Type::Fixed(it) => out.extend((0..it.size).map(|_| random.bits() as u8)),
        Type::Record(it) => it.fields.iter().for_each(|field| write(types, field.id, level + 1, random, out)),
        Type::Union(it) => {
            // Only a later branch can be the root.
            let index = if level < 5 { random.index(it.branches.len()) } else { 0 };
            put_size(out, index);
            write(types, it.branches[index], level, random, out);
        }
        of @ (Type::Array(inner) | Type::Map(inner)) => {
            let count = random.index(3);
            put_size(out, count);
            for _ in 0..count {
                if matches!(of, Type::Map(_)) {
                    put_bytes(out, text);
                }
                write(types, *inner, level + 1, random, out);
            }
            put_end(out, count);
        }
    }
}

#[test]
fn decoded_records_are_encoded_to_the_same_bytes() {
    for seed in 0..150 {
        let (text, mut random) = (random_schema(seed, None), Random::from_seed(seed));
        let schema = schema(&text);
        encode(&schema, &schema.example()).unwrap_or_else(|fault| panic!("{fault}: the example of {text}"));
        for _ in 0..4 {
            let bytes = random_record(&text, &mut random);
            let json = schema.decode(Payload::new(&bytes)).unwrap();
            assert_eq!(schema.decode_for(&schema, Payload::new(&bytes)).unwrap(), json, "{text}");
            assert_eq!(encode(&schema, &json), Ok(bytes), "{json} in {text}");
        }
    }
}

#[test]
fn compatible_reader_reads_random_records() {
    let (mut changed, mut refused) = (0, 0);
    for seed in 0..300 {
        let mut random = Random::for_purpose(seed, 1);
        let (old, new) = (random_schema(seed, None), random_schema(seed, Some(Random::for_purpose(seed, 2))));
        let (writer, reader) = (schema(&old), schema(&new));
        if !reader.cannot_read(&writer, Newer::Reader).is_empty() {
            refused += 1;
        } else if old != new {
            changed += 1;
            for _ in 0..5 {
                let resolved = writer.decode_for(&reader, Payload::new(&random_record(&old, &mut random)));
                let json = resolved.unwrap_or_else(|fault| panic!("{fault}: from {old} to {new}"));
                encode(&reader, &json).unwrap();
            }
        }
    }
    assert!(changed > 30 && refused > 30, "{changed} compatible changes, {refused} others");
}

#[test]
fn damaged_schemas_and_records_give_errors() {
    for seed in 0..400 {
        let (text, mut random) = (random_schema(seed, None), Random::from_seed(seed));
        let generated = [text.as_bytes(), &[0xFF], &random_record(&text, &mut random)].concat();
        let mut input = if random.one_in(2) { generated } else { random.one_of(&WRITTEN).to_vec() };
        let first = if random.one_in(2) { 0 } else { input.iter().position(|byte| *byte == 0xFF).unwrap() };
        for _ in 0..random.within(1, 3) {
            let (at, from) = (first + random.index(input.len() - first), random.index(input.len()));
            match random.below(3) {
                0 => input[at] = random.bits() as u8,
                1 => input[at] = input[from],
                _ => input.insert(at, input[from]),
            }
        }
        schema_and_record(Format::Avro, &input);
    }
}
