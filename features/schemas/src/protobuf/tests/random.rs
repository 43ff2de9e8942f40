//! Properties of seeded random files and records. `PROTOBUF_ROUNDS` multiplies the number of cases.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use flowstone_basics::random::Random;
use prost_reflect::DescriptorPool;

use super::printing::{WRITTEN, descriptor};
use super::{decode, encode, schema};
use crate::fuzz_targets::schema_and_record;
use crate::wire::Payload;
use crate::{Form, Format, Newer};

const TYPES: [&str; 12] =
    ["int32", "uint64", "bool", "sint64", "fixed32", "sfixed64", "double", "float", "string", "E", "M", "N"];

fn seeds(count: u64) -> std::ops::Range<u64> {
    0..count * std::env::var("PROTOBUF_ROUNDS").map_or(1, |rounds| rounds.parse().unwrap())
}

/// Returns a file whose field or message at `changed` has another seed.
fn file(seed: u64, changed: Option<u64>) -> String {
    let is_proto3 = seed.is_multiple_of(2);
    let member = |number: u64| {
        let mut random = Random::for_purpose(seed, number + if changed == Some(number) { 100 } else { 0 });
        let (kind, other) = (random.one_of(&TYPES), random.one_of(&TYPES));
        match random.below(8) {
            0 => format!("map<{}, {kind}> f_{number} = {number};", random.one_of(&["string", "bool", "sint32"])),
            1 => format!("message I{number} {{ repeated {kind} f = 1; }}"),
            2 => format!("oneof o{number} {{ {kind} f_{number} = {number}; {other} g{number} = 1{number}; }}"),
            3 => format!("repeated {kind} f_{number} = {number};"),
            4 if is_proto3 => format!("{kind} f_{number} = {number};"),
            4 => format!("repeated group G{number} = {number} {{ optional {kind} f = 1; }}"),
            5 if !is_proto3 => format!("extend N {{ optional group X{number} = {number} {{}} }}"),
            _ => format!("optional {kind} f_{number} = {number};"),
        }
    };
    let members: String = [3, 1, 6, 2, 5, 4].map(member).concat();
    let (syntax, ranges) = if is_proto3 { ("proto3", "") } else { ("proto2", "extensions 1 to 9;") };
    format!("syntax = '{syntax}'; package p; message M {{ {members} }} message N {{ {ranges} }} enum E {{ Z = 0; }}")
}

fn mutate(random: &mut Random, bytes: &mut Vec<u8>) {
    for _ in 0..random.within(1, 3) {
        let (at, from) = (random.index(bytes.len()), random.index(bytes.len()));
        match random.below(5) {
            0 => bytes[at] = random.bits() as u8 & 0x7F,
            1 => bytes[at] ^= 1 << random.below(8),
            2 => bytes[at] = bytes[from],
            3 => drop(bytes.splice(at..at, bytes[from..].iter().take(random.index(30)).copied().collect::<Vec<_>>())),
            _ => drop(bytes.drain(at..(at + random.index(12)).min(bytes.len() - 1))),
        }
    }
}

#[test]
fn printed_text_has_the_descriptor_of_the_written_text() {
    let linked = |text: &str| {
        let mut pool = DescriptorPool::new();
        pool.add_file_descriptor_proto(protox::file::File::from_source("a", text).unwrap().into()).unwrap();
        pool.file_descriptor_protos().next().unwrap().message_type.clone()
    };
    for seed in seeds(30) {
        let text = file(seed, None);
        let parsed = schema(&text);
        assert_eq!(linked(&parsed.text(Form::Canonical)), linked(&text), "{text}");
        // Sorted fields may swap the entries of maps, and nothing else.
        let places = |it| {
            let nested = descriptor(it).message_type.remove(0).nested_type;
            nested.into_iter().map(|it| it.name.filter(|name| !name.ends_with("Entry"))).collect::<Vec<_>>()
        };
        assert_eq!(places(&schema(&parsed.text(Form::Normalized))), places(&parsed), "{text}");
    }
}

#[test]
fn compatible_reader_decodes_the_writers_records() {
    let mut verdicts = [0, 0];
    for seed in seeds(40) {
        let (writer, reader) = (schema(&file(seed, None)), schema(&file(seed, Some(1 + seed % 6))));
        let is_compatible = reader.cannot_read(&writer, Newer::Reader).is_empty();
        verdicts[usize::from(is_compatible)] += 1;
        let json = writer.example().replace(":0,", ":77,").replace(":\"\"", ":\"text\"").replace("false", "true");
        let record = encode(&writer, &json).unwrap();
        assert_eq!(encode(&writer, &decode(&writer, &record).unwrap()).as_ref(), Ok(&record), "seed {seed}");
        if is_compatible && reader.misreads(&writer, Newer::Reader).is_empty() {
            writer.decode_for(&reader, Payload::new(&record)).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        }
    }
    assert!(verdicts[0] > 3 && verdicts[1] > 3, "{verdicts:?}");
}

#[test]
fn mutated_text_descriptors_and_records_do_not_panic() {
    let rich = BASE64_STANDARD.decode(schema(WRITTEN).text(Form::Serialized)).unwrap();
    for seed in seeds(10) {
        let (mut random, text) = (Random::from_seed(seed), file(seed, None));
        let parsed = schema(&text);
        let record = encode(&parsed, &parsed.example()).unwrap();
        let serialized = BASE64_STANDARD.decode(parsed.text(Form::Serialized)).unwrap();
        for round in 0..10 {
            // The file with options takes longer.
            let (text, serialized) = if round == 0 && seed % 4 == 0 { (WRITTEN, &rich) } else { (&*text, &serialized) };
            let mut inputs = [text.into(), serialized.clone()];
            inputs.iter_mut().for_each(|it| mutate(&mut random, it));
            for input in [inputs[0].clone(), BASE64_STANDARD.encode(&inputs[1]).into_bytes()] {
                schema_and_record(Format::Protobuf, &[&input, &[0xFF][..], &record].concat());
            }
        }
        for _ in 0..50 {
            let (mut record, mut json) = (record.clone(), parsed.example().into_bytes());
            mutate(&mut random, &mut record);
            mutate(&mut random, &mut json);
            drop(encode(&parsed, &String::from_utf8_lossy(&json)));
            let decoded = decode(&parsed, &record);
            assert_eq!(decoded.is_ok(), parsed.check(Payload::new(&record)).is_ok(), "seed {seed}: {record:?}");
            if let Ok(json) = decoded {
                serde_json::from_str::<serde_json::Value>(&json).unwrap();
            }
        }
    }
}
