//! Seeded random schemas and records. `JSON_SCHEMA_SEEDS` sets the number of seeds, for a long run.

use flowstone_basics::random::Random;

use super::{fault, json, parse, schema};
use crate::wire::Payload;
use crate::{Format, Newer, Strictness, fuzz_targets};

/// `S` stands for a schema, `V` for a value and `N` for a small number. Confluent's leniencies are left out: there are
/// no defaults, no two patterns match one name, and no two alternatives of `oneOf` overlap.
const KEYWORDS: &str = "'type':'object' 'type':'integer' 'type':['number','string'] 'type':['array','null','boolean'] \
    'enum':[V,V] 'const':V 'minimum':N 'exclusiveMinimum':N 'maximum':N 'exclusiveMaximum':N 'multipleOf':1.5 \
    'multipleOf':3 'minLength':N 'maxLength':N 'pattern':'^a' 'pattern':'b$' 'minItems':N 'maxItems':N \
    'uniqueItems':true 'items':S 'prefixItems':[S,S] 'prefixItems':[S] 'contains':S 'contains':S,'maxContains':N \
    'minContains':N 'unevaluatedItems':S 'items':{'$ref':'#'} 'allOf':[S,S] 'anyOf':[S,S] 'not':S 'if':S,'then':S \
    'else':S 'oneOf':[{'type':'null'},{'type':['array','object'],'allOf':[S]}] 'maxProperties':N 'propertyNames':S \
    'dependentRequired':{'a':['b']} 'dependentSchemas':{'b':S}";
/// These come with a `type`, since Confluent lets a schema with them gain one.
const OBJECT_KEYWORDS: &str = "'properties':{'a':S} 'properties':{'a':S,'b':S} 'properties':{'b':{'$ref':'#'}} \
    'required':['a'] 'required':['a','b'] 'additionalProperties':S 'additionalProperties':false \
    'patternProperties':{'^a':S} 'patternProperties':{'^c':S} 'unevaluatedProperties':S";
const VALUES: &str =
    "null true N N 1.5 -1 'a' 'ab' '' [] [V] [V,V] [V,V,V] {} {'a':V} {'b':V} {'a':V,'b':V} {'ab':V,'c':V}";

fn seeds(usual: u64) -> std::ops::Range<u64> {
    0..std::env::var("JSON_SCHEMA_SEEDS").map_or(usual, |count| count.parse().unwrap())
}

/// Makes texts from templates. Two generators with the same seed differ only in their choice number `changed`.
struct Generator {
    seed: u64,
    choices: u64,
    changed: u64,
}

impl Generator {
    fn choose(&mut self, path: u64, words: &'static str) -> &'static str {
        self.choices += 1;
        let words: Vec<&str> = words.split(' ').collect();
        Random::for_purpose(self.seed + u64::from(self.choices == self.changed), path).one_of(&words)
    }

    fn expand(&mut self, template: &str, path: u64, depth: usize) -> String {
        let mut text = String::new();
        for (index, next) in template.char_indices() {
            let path = flowstone_basics::random::mix(path + 1 + index as u64);
            let is_word = template[..index].ends_with(|it: char| it.is_ascii_alphabetic());
            let words = match next {
                'S' if depth > 2 => "true false {'type':'integer'} {'minimum':N}",
                'S' => {
                    "{K} {K} {K,K} {'type':'object',O} {'type':['object','string'],O,O} {'type':'object',O,O,'anyOf':[S,S]}"
                }
                'K' => KEYWORDS,
                'O' => OBJECT_KEYWORDS,
                'V' if depth > 2 => "0 1 'a' null",
                'V' => VALUES,
                'N' => "0 1 2 3",
                _ => "",
            };
            if is_word || words.is_empty() {
                text.push(next);
            } else {
                let chosen = self.choose(path, words);
                text += &self.expand(chosen, path, depth + usize::from(matches!(next, 'S' | 'V')));
            }
        }
        text
    }
}

/// Returns a text, and the number of choices that made it.
fn generate(template: &str, seed: u64, changed: u64) -> (String, u64) {
    let mut generator = Generator { seed, choices: 0, changed };
    (generator.expand(template, 0, 0), generator.choices)
}

fn random_schema(seed: u64, changed: u64) -> (String, u64) {
    let (text, choices) = generate("S", seed, changed);
    (text.replacen('{', "{@2020,", 1), choices)
}

#[test]
fn compatible_reader_accepts_the_valid_records_of_the_writer() {
    let records: Vec<String> = (0..100).map(|seed| json(&generate("V", seed, 0).0)).collect();
    let (mut compatible, mut checked) = (0, 0);
    for seed in seeds(200) {
        let (old, choices) = random_schema(seed, 0);
        let new = random_schema(seed, Random::from_seed(seed).below(choices) + 1).0;
        let schemas = [schema(&old), schema(&new)];
        assert_eq!(schemas[0].cannot_read(&schema(&old), Newer::Reader), [""; 0], "{old}");
        for (reader, writer) in [(0, 1), (1, 0)].into_iter().filter(|_| old != new) {
            let reasons = schemas[reader].cannot_read(&schemas[writer], Newer::Reader);
            assert!(!reasons.concat().contains("the change cannot"), "seed {seed}: no reason for {old} and {new}");
            if reasons.is_empty() {
                compatible += 1;
                for record in records.iter().filter(|it| schemas[writer].check(Payload::new(it.as_bytes())).is_ok()) {
                    checked += 1;
                    assert_eq!(
                        fault(&schemas[reader], record),
                        "",
                        "seed {seed}, reader {reader}: {old} {new} {record}"
                    );
                }
            }
        }
    }
    assert!(compatible > 50 && checked > 1_000, "{compatible} pairs, {checked} records");
}

fn mutate(random: &mut Random, text: &str) -> Vec<u8> {
    const PIECES: &str =
        r##"" \ \u \ud800 é , : [ ] { } - . e E+ 0 9 00000000000000000000000 # / % ~ ( ) (? * {2} ^ \\ \\u \\c"##;
    let mut bytes = json(text).into_bytes();
    for _ in 0..random.below(3) {
        let at = random.index(bytes.len() + 1);
        let end = (at + random.index(2)).min(bytes.len());
        let piece = random.one_of(&PIECES.split(' ').chain(["", " ", "\n"]).collect::<Vec<_>>());
        bytes.splice(at..end, piece.bytes());
    }
    bytes
}

#[test]
fn mutated_schemas_and_records_give_a_result() {
    let any = schema("true");
    for seed in seeds(150) {
        let random = &mut Random::from_seed(seed);
        let record = mutate(random, &generate("[V,-10.25e1,'a long text\\n\\u00e9']", seed, 0).0);
        let input = [mutate(random, &random_schema(seed, 0).0), vec![0xFF], record.clone()].concat();
        fuzz_targets::schema_and_record(Format::Json, &input);
        let is_json = str::from_utf8(&record).is_ok_and(|it| serde_json::from_str::<serde::de::IgnoredAny>(it).is_ok());
        assert_eq!(any.decode(Payload::new(&record)).is_ok(), is_json, "{}", record.escape_ascii());
        for (keyword, text) in [("pattern", r"^[\\w-]\\x41(b|\\u{42}){1,2}"), ("$ref", "a://b/../c?d#/%41~0")] {
            let text = format!("{{'{keyword}':'{}'}}", String::from_utf8_lossy(&mutate(random, text)));
            drop(parse(&text, &[("a://b/c?d", "{'A~':{}}")], Strictness::Lenient).map(|it| fault(&it, "'aAb'")));
        }
    }
}
