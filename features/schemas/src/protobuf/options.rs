//! Turns options from text into bytes, as a descriptor has them, and prints them from those bytes.
//!
//! So all spellings of an option print alike. A custom option that cannot be interpreted stays as it was written:
//! Confluent's registry accepts it, and Kafka Connect writes `(confluent.field_meta)` without its import.

use std::collections::BTreeMap;

use prost::Message as _;
use prost_reflect::prost_types::UninterpretedOption;
use prost_reflect::{DescriptorPool, DynamicMessage, ExtensionDescriptor, Kind, MessageDescriptor};

use super::builtin::STANDARD;
use super::descriptor::{Fault, File, Type, UNINTERPRETED, qualified};
use super::reader::{DELIMITED, GROUP, Reader, TOO_DEEP, Value};
use super::types::{Field, Message, Target, Types};
use super::values::Values;
use super::{check, literals, scan};
use crate::dialect::Strictness;
use crate::limits::LEVELS_MAX;

/// Maximum size of one element's encoded options. Each byte may be printed as a long name.
const OPTIONS_BYTES_MAX: usize = 64 << 10;

/// Interprets the options of a linked file that are still text.
pub(super) fn interpret(file: &mut File, pool: &DescriptorPool, strictness: Strictness) -> Result<(), Fault> {
    file.visit(&mut |element, scope| {
        let scope = element.name().map_or_else(|| scope.to_owned(), |name| qualified(scope, name));
        let (options, kind, number) = element.options();
        let written = std::mem::take(options);
        let (mut reader, mut index) = (Reader::new(&written), 0);
        while !reader.rest.is_empty() {
            let fault = |message| Fault { path: vec![number, UNINTERPRETED as i32, index], message };
            let start = reader.rest;
            let (number, wire, value) = reader.next().ok_or_else(|| fault("an option is malformed".into()))?;
            let unchanged = &start[..start.len() - reader.rest.len()];
            if (number, wire) != (UNINTERPRETED, DELIMITED) {
                options.extend(unchanged);
                continue;
            }
            let option = UninterpretedOption::decode(value.bytes()).map_err(|error| fault(error.to_string()))?;
            if option.name.len() > LEVELS_MAX {
                return Err(fault(TOO_DEEP.into()));
            }
            match encoded(&option, kind, &scope, pool) {
                Ok(bytes) => options.extend(bytes),
                Err(cause)
                    if strictness == Strictness::Strict && !option.name.first().is_some_and(|it| it.is_extension) =>
                {
                    return Err(fault(format!("the option `{}` is invalid: {cause}", written_name(&option))));
                }
                Err(_) => options.extend(unchanged),
            }
            index += 1;
        }
        if options.len() > OPTIONS_BYTES_MAX {
            return Err(Fault::new(format!("these options are above the limit of {OPTIONS_BYTES_MAX} bytes")));
        }
        Ok(())
    })
}

/// Encodes `a.b = value` as the text format's `a { b: value }`. Protobuf merges the encodings of several options.
fn encoded(option: &UninterpretedOption, kind: &str, scope: &str, pool: &DescriptorPool) -> Result<Vec<u8>, String> {
    let is_custom = option.name.first().ok_or("it has no name")?.is_extension;
    let options =
        if is_custom { pool.get_message_by_name(kind) } else { DescriptorPool::global().get_message_by_name(kind) };
    let options = options.ok_or("it is not declared")?;
    let (mut parent, mut names) = (Some(options.clone()), Vec::new());
    for part in &option.name {
        let message = parent.ok_or("only a message has fields")?;
        let (name, kind) = if part.is_extension {
            let found = extension(&message, scope, &part.name_part).ok_or("it is not declared")?;
            (format!("[{}]", found.full_name()), found.kind())
        } else {
            let found = message.get_field_by_name(&part.name_part).filter(|it| it.name() != "uninterpreted_option");
            let found = found.ok_or("there is no such option")?;
            match found.kind() {
                Kind::Message(body) if found.is_group() => (body.name().to_owned(), found.kind()),
                kind => (found.name().to_owned(), kind),
            }
        };
        parent = kind.as_message().cloned();
        names.push(name);
    }
    let text = format!("{}: {}{}", names.join(" { "), written_value(option), " }".repeat(names.len() - 1));
    scan::text(&format!("_ {text}")).map_err(|_| TOO_DEEP)?;
    let parsed = DynamicMessage::parse_text_format(options, &text).map_err(|error| error.to_string())?;
    Ok(parsed.encode_to_vec())
}

/// Looks for an extension of `message` from the innermost scope to the outermost.
fn extension(message: &MessageDescriptor, scope: &str, name: &str) -> Option<ExtensionDescriptor> {
    let find = |name: &str| message.parent_pool().get_extension_by_name(name);
    let found = match name.strip_prefix('.') {
        Some(name) => find(name),
        None => scopes(scope).chain([""]).find_map(|scope| find(&qualified(scope, name))),
    };
    found.filter(|it| it.containing_message() == *message)
}

/// Returns `a.b.c`, `a.b` and `a`.
fn scopes(scope: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(scope).filter(|it| !it.is_empty()), |it| Some(it.rsplit_once('.')?.0))
}

/// Returns the names and values of the options of the element `scope`: standard ones by number, custom ones by number,
/// then those that are still text, by name if `sorts`.
///
/// Options of a descriptor that no import declares have no name, and are left out.
pub(super) fn printed(
    types: &Types,
    kind: &str,
    scope: &str,
    options: &[u8],
    sorts: bool,
) -> Result<Vec<(String, String)>, String> {
    let mut printed = Vec::new();
    if options.is_empty() {
        return Ok(printed);
    }
    for (types, is_custom) in [(&*STANDARD, false), (types, true)] {
        let Some(id) = types.message(kind) else { continue };
        check::encoding(types, id, options, LEVELS_MAX)
            .map_err(|it| format!("an option of `{scope}` is invalid: {}", crate::RecordError::from(it)))?;
        for (index, values) in Values::read(&types[id], &[Value::Bytes(options)]).fields() {
            let field = &types[id].fields[index];
            if field.is_extension == is_custom && field.number != UNINTERPRETED {
                let name = if is_custom { custom_name(types, &types[id], scope, field) } else { field.name.clone() };
                printed.extend(texts(types, field, values).into_iter().map(|text| (name.clone(), text)));
            }
        }
    }
    let interpreted = printed.len();
    for (_, _, value) in Reader::new(options).filter(|(number, wire, _)| (*number, *wire) == (UNINTERPRETED, DELIMITED))
    {
        let option = UninterpretedOption::decode(value.bytes()).map_err(|error| error.to_string())?;
        printed.push((written_name(&option), written_value(&option)));
    }
    if sorts {
        printed[interpreted..].sort_by(|(a, _), (b, _)| a.cmp(b));
    }
    for (_, value) in printed.iter_mut().filter(|(_, value)| value == "-inf") {
        // `protox` refuses `-inf` as a whole value.
        *value = "-1e999".into();
    }
    Ok(printed)
}

/// The name has a leading dot only where a nearer declaration hides its first part.
fn custom_name(types: &Types, options: &Message, scope: &str, field: &Field) -> String {
    let name = field.name.trim_matches(['[', ']']);
    let first = name.split('.').next().unwrap_or_default();
    let is_hidden = scope.split('.').skip(1).any(|part| part == first)
        || scopes(scope).any(|scope| {
            types.has(&qualified(scope, first)) || options.index_named(&format!("[{scope}.{name}]"), 0).is_some()
        });
    format!("({}{name})", if is_hidden { "." } else { "" })
}

/// Returns each value of a field in the text format.
fn texts(types: &Types, field: &Field, values: &[Value<'_>]) -> Vec<String> {
    let parts = values.chunks(if field.is_repeated() { 1 } else { values.len() });
    let mut texts: Vec<String> = parts.map(|parts| text(types, field, parts)).collect();
    if field.is_map {
        texts.sort();
    }
    texts
}

fn text(types: &Types, field: &Field, parts: &[Value<'_>]) -> String {
    if let Target::Message(id) = field.target {
        return aggregate(types, &types[id], parts);
    }
    let value = parts[parts.len() - 1];
    let bits = value.number();
    match field.kind {
        Type::String | Type::Bytes => literals::string(value.bytes()),
        Type::Bool => (bits != 0).to_string(),
        Type::Double => literals::double(f64::from_bits(bits)),
        Type::Float => literals::float(f32::from_bits(bits as u32)),
        _ => {
            let name = types.enum_of(field.target).and_then(|it| it.name_of(bits as i32));
            name.map_or_else(|| field.integer(bits).to_string(), str::to_owned)
        }
    }
}

fn aggregate(types: &Types, message: &Message, parts: &[Value<'_>]) -> String {
    let mut members = Vec::new();
    let mut all = BTreeMap::from_iter(Values::read(message, parts).fields().map(|(index, it)| (index, it.to_vec())));
    if message.is_entry {
        // Some writers leave out a key or value that is the default.
        for (index, field) in message.fields.iter().enumerate() {
            all.entry(index).or_insert_with(|| vec![types.default_of(field)]);
        }
    }
    for (index, values) in all {
        let (field, last) = (&message.fields[index], values[values.len() - 1]);
        let is_default = !field.has_presence && !field.is_repeated() && last.number() == 0 && last.bytes().is_empty();
        if is_default && !message.is_entry {
            continue;
        }
        let name = match field.target {
            Target::Message(body) if field.wire == GROUP && !field.is_extension => types[body].short_name(),
            _ => &field.name,
        };
        let texts = texts(types, field, &values).join(", ");
        members.push(if field.is_repeated() { format!("{name}: [{texts}]") } else { format!("{name}: {texts}") });
    }
    braces(&members.join(", "))
}

fn braces(members: &str) -> String {
    if members.is_empty() { "{}".into() } else { format!("{{ {members} }}") }
}

fn written_name(option: &UninterpretedOption) -> String {
    let parts =
        option.name.iter().map(|it| if it.is_extension { format!("({})", it.name_part) } else { it.name_part.clone() });
    parts.collect::<Vec<_>>().join(".")
}

fn written_value(option: &UninterpretedOption) -> String {
    let value = option.identifier_value.clone();
    value
        .or_else(|| option.positive_int_value.map(|it| it.to_string()))
        .or_else(|| option.negative_int_value.map(|it| it.to_string()))
        .or_else(|| option.double_value.map(literals::double))
        .or_else(|| option.string_value.as_deref().map(literals::string))
        .unwrap_or_else(|| braces(&tightened(option.aggregate_value())))
}

/// `protox` puts a space between all tokens of a value in braces. This removes those that people would not write.
fn tightened(mut rest: &str) -> String {
    let mut out = String::new();
    while let Some(letter) = rest.chars().next() {
        let size = if letter == '"' { scan::string_size(rest.as_bytes()).unwrap_or(1) } else { letter.len_utf8() };
        let (token, after) = rest.split_at(size);
        if letter != ' ' || !(out.ends_with(['-', '[']) || after.starts_with([':', ',', ']'])) {
            out.push_str(token);
        }
        rest = after;
    }
    out
}
