//! Prints a linked file as `.proto` text. The registry stores hashes of this text, so it must never change.
//!
//! A record identifies its message by its position among the nested messages. Each map and group implicitly declares
//! a nested message too. To keep all positions, nested messages are printed between the fields where necessary.

use std::collections::{BTreeMap, HashSet, VecDeque};

use super::descriptor::{
    Enum, Field, File, Label, Message, Range, Service, Type, camel_case, included_messages, keyword, qualified,
};
use super::types::Types;
use super::{literals, options};
use crate::dialect::Form;
use crate::error::SchemaError;
use crate::limits::SCHEMA_BYTES_MAX;

/// Largest number of a field.
const NUMBER_MAX: i32 = (1 << 29) - 1;

/// Prints `file`. The normalized forms sort imports, fields, enum values, ranges, reserved names and unknown options.
pub(super) fn file(file: &File, types: &Types, form: Form) -> Result<String, SchemaError> {
    let (out, is_proto3, sorts) = (String::new(), file.is_proto3(), form.is_sorted());
    let mut printer = Printer { types, is_proto3, sorts, form, out, level: 0, needs_gap: false, fault: None };
    printer.file(file);
    printer.fault.map_or(Ok(printer.out), |fault| Err(SchemaError::new(fault)))
}

struct Printer<'a> {
    types: &'a Types,
    is_proto3: bool,
    sorts: bool,
    form: Form,
    out: String,
    level: usize,
    /// Whether an empty line precedes the next line.
    needs_gap: bool,
    /// Why an option could not be printed.
    fault: Option<String>,
}

/// A field, with the entry of its map or the body of its group.
type Declared<'a> = (&'a Field, Option<&'a Message>);

/// The messages and extensions of a file or message that are not printed yet.
struct Pending<'a> {
    scope: &'a str,
    messages: VecDeque<(&'a Message, Owner)>,
    extensions: VecDeque<Declared<'a>>,
}

/// The statement that declares a message: its own `message` block, a map or group field, or a group in `extend`.
#[derive(Clone, Copy)]
enum Owner {
    Itself,
    Field,
    Extension,
}

impl<'a> Pending<'a> {
    fn new(
        scope: &'a str,
        fields: &'a [Field],
        extensions: &'a [Field],
        messages: &'a [Message],
    ) -> (Self, Vec<Declared<'a>>) {
        let mut owners = vec![Owner::Itself; messages.len()];
        let mut declare = |fields: &'a [Field], owner| {
            let included = included_messages(scope, fields, messages);
            included.iter().flatten().for_each(|index| owners[*index] = owner);
            fields.iter().zip(included).map(|(field, index)| (field, index.map(|it| &messages[it]))).collect::<Vec<_>>()
        };
        let (fields, extensions) = (declare(fields, Owner::Field), declare(extensions, Owner::Extension).into());
        (Self { scope, messages: messages.iter().zip(owners).collect(), extensions }, fields)
    }

    /// Turns each map into a repeated field and an ordinary nested message. The entries fill their positions in the
    /// `order` in which their fields are printed, as they would with `map<K, V>`.
    fn declare_entries(&mut self, fields: &mut [Declared<'a>], order: &[usize]) {
        let entries: Vec<&Message> = order
            .iter()
            .filter_map(|index| {
                let (field, included) = &mut fields[*index];
                included.take_if(|_| field.kind() != Type::Group)
            })
            .collect();
        let names: HashSet<&str> = entries.iter().map(|it| it.name.as_str()).collect();
        let positions = self.messages.iter_mut().filter(|(message, _)| names.contains(message.name.as_str()));
        for (position, entry) in positions.zip(entries) {
            *position = (entry, Owner::Itself);
        }
    }
}

impl Printer<'_> {
    fn line(&mut self, text: &str) {
        if std::mem::take(&mut self.needs_gap) && !self.out.ends_with("{\n") {
            self.out.push('\n');
        }
        self.out.extend([&"  ".repeat(self.level), text, "\n"]);
    }

    fn open(&mut self, head: &str) {
        self.needs_gap = true;
        self.line(&format!("{head} {{"));
        self.level += 1;
    }

    fn close(&mut self) {
        (self.level, self.needs_gap) = (self.level - 1, false);
        self.line("}");
        self.needs_gap = true;
    }

    /// Returns `name = value` for each option. `kind` selects the type, as `Field` does `FieldOptions`.
    fn options(&mut self, kind: &str, scope: &str, bytes: &[u8]) -> Vec<String> {
        // The caller refuses a text above the limit, so further options would only waste memory.
        if self.out.len() > SCHEMA_BYTES_MAX {
            return Vec::new();
        }
        let printed = options::printed(self.types, &format!("google.protobuf.{kind}Options"), scope, bytes, self.sorts);
        let printed = printed.map_err(|fault| self.fault = Some(fault)).unwrap_or_default();
        printed.into_iter().map(|(name, value)| format!("{name} = {value}")).collect()
    }

    fn option_lines(&mut self, kind: &str, scope: &str, bytes: &[u8]) {
        self.options(kind, scope, bytes).iter().for_each(|option| self.line(&format!("option {option};")));
    }

    /// Returns `items` in the order of printing: sorted by `key` in a normalized form, and otherwise unchanged.
    fn ordered<'a, T>(&self, items: &'a [T], key: fn(&T) -> (i32, &str)) -> Vec<&'a T> {
        let keys: Vec<_> = items.iter().map(key).collect();
        order(&keys, self.sorts).into_iter().map(|index| &items[index]).collect()
    }

    fn file(&mut self, file: &File) {
        self.line(if self.is_proto3 { "syntax = \"proto3\";" } else { "syntax = \"proto2\";" });
        if !file.package.is_empty() {
            self.line(&format!("package {};", file.package));
        }
        self.needs_gap = true;
        let imports: Vec<_> = file.imports.iter().zip(0..).collect();
        for (name, index) in self.ordered(&imports, |(name, _)| (0, name)) {
            let kind = match () {
                () if file.public_imports.contains(index) => "public ",
                () if file.weak_imports.contains(index) => "weak ",
                () => "",
            };
            self.line(&format!("import {kind}{};", literals::string(name.as_bytes())));
        }
        self.needs_gap = true;
        self.option_lines("File", &file.package, &file.options);
        let (pending, _) = Pending::new(&file.package, &[], &file.extensions, &file.messages);
        self.rest(pending, &file.enums);
        file.services.iter().for_each(|it| self.service(&file.package, it));
    }

    /// Prints pending messages up to the next map entry or group body, and drops that one: its field will print it.
    fn advance(&mut self, pending: &mut Pending<'_>) {
        while let Some((message, owner)) = pending.messages.pop_front() {
            match owner {
                Owner::Field => return,
                Owner::Itself => {
                    self.open(&format!("message {}", message.name));
                    self.body(pending.scope, message);
                }
                Owner::Extension => {
                    let count = pending.extensions.iter().position(|(_, body)| body.is_some()).map_or(0, |it| it + 1);
                    self.extensions(pending, count);
                }
            }
        }
    }

    fn rest(&mut self, mut pending: Pending<'_>, enums: &[Enum]) {
        while !pending.messages.is_empty() {
            self.advance(&mut pending);
        }
        enums.iter().for_each(|it| self.enumeration(pending.scope, it));
        let count = pending.extensions.len();
        self.extensions(&mut pending, count);
    }

    fn extensions(&mut self, pending: &mut Pending<'_>, count: usize) {
        let fields: Vec<_> = pending.extensions.drain(..count).collect();
        for block in fields.chunk_by(|(a, _), (b, _)| a.extendee == b.extendee) {
            self.open(&format!("extend {}", block[0].0.extendee));
            block.iter().for_each(|it| self.field(pending.scope, *it));
            self.close();
        }
    }

    /// Prints a message after its `{`.
    fn body(&mut self, scope: &str, message: &Message) {
        let scope = &qualified(scope, &message.name);
        self.option_lines("Message", scope, &message.options);
        self.reserved(&message.reserved_ranges, &message.reserved_names, true);
        let (mut pending, mut fields) = Pending::new(scope, &message.fields, &message.extensions, &message.messages);
        // A group may be a record's message, so it must keep its place.
        let keys: Vec<_> = message.fields.iter().map(|it| (it.number, "")).collect();
        let has_group = message.fields.iter().any(|it| it.kind() == Type::Group);
        let order = order(&keys, self.sorts && !has_group);
        match self.form {
            Form::WithEntries | Form::NormalizedWithEntries => pending.declare_entries(&mut fields, &order),
            Form::MapsLast if !has_group => {
                while !pending.messages.is_empty() {
                    self.advance(&mut pending);
                }
            }
            _ => {}
        }
        let mut oneofs: BTreeMap<usize, Vec<Declared<'_>>> = BTreeMap::new();
        for declared in order.iter().map(|index| fields[*index]) {
            declared.0.oneof().into_iter().for_each(|oneof| oneofs.entry(oneof).or_default().push(declared));
        }
        let mut printed = HashSet::new();
        for declared in order.iter().map(|index| fields[*index]) {
            let Some(index) = declared.0.oneof() else {
                if declared.1.is_some() && (self.form != Form::Sought || has_group) {
                    self.advance(&mut pending);
                }
                self.field(scope, declared);
                continue;
            };
            if printed.insert(index) {
                let (oneof, members) = (&message.oneofs[index], &oneofs[&index]);
                members.iter().filter(|(_, body)| body.is_some()).for_each(|_| self.advance(&mut pending));
                self.open(&format!("oneof {}", oneof.name));
                self.option_lines("Oneof", &qualified(scope, &oneof.name), &oneof.options);
                members.iter().for_each(|it| self.field(scope, *it));
                self.close();
            }
        }
        for it in self.ordered(&message.extension_ranges, |it| (it.start, "")) {
            let options = brackets(&self.options("ExtensionRange", scope, &it.options));
            self.line(&format!("extensions {}{options};", range(it, true)));
        }
        self.rest(pending, &message.enums);
        self.close();
    }

    fn field(&mut self, scope: &str, (field, included): Declared<'_>) {
        let mut options = Vec::from_iter(default(field).map(|value| format!("default = {value}")));
        let json_name =
            field.json_name.as_ref().filter(|it| **it != camel_case(&field.name) && field.extendee.is_empty());
        options.extend(json_name.map(|name| format!("json_name = {}", literals::string(name.as_bytes()))));
        options.extend(self.options("Field", &qualified(scope, &field.name), &field.options));
        let label = match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if field.oneof().is_some() || self.is_proto3 && !field.is_proto3_optional => "",
            Label::Optional => "optional ",
        };
        let (name, end) = (&field.name, format!("= {}{}", field.number, brackets(&options)));
        match included {
            Some(body) if field.kind() == Type::Group => {
                self.open(&format!("{label}group {} {end}", body.name));
                self.body(scope, body);
            }
            Some(entry) => {
                self.line(&format!(
                    "map<{}, {}> {name} {end};",
                    type_name(&entry.fields[0]),
                    type_name(&entry.fields[1])
                ));
            }
            None => self.line(&format!("{label}{} {name} {end};", type_name(field))),
        }
    }

    fn reserved(&mut self, ranges: &[Range], names: &[String], is_of_message: bool) {
        let ranges = self.ordered(ranges, |it| (it.start, "")).into_iter().map(|it| range(it, is_of_message));
        let names = self.ordered(names, |it| (0, it)).into_iter().map(|it| literals::string(it.as_bytes()));
        for list in [ranges.collect::<Vec<_>>(), names.collect()].iter().filter(|it| !it.is_empty()) {
            self.line(&format!("reserved {};", list.join(", ")));
        }
    }

    fn enumeration(&mut self, scope: &str, it: &Enum) {
        self.open(&format!("enum {}", it.name));
        self.option_lines("Enum", &qualified(scope, &it.name), &it.options);
        self.reserved(&it.reserved_ranges, &it.reserved_names, false);
        // The first value is the default, so it stays first.
        let (first, others) = it.values.split_at(it.values.len().min(1));
        for value in first.iter().chain(self.ordered(others, |it| (it.number, ""))) {
            let options = brackets(&self.options("EnumValue", &qualified(scope, &value.name), &value.options));
            self.line(&format!("{} = {}{options};", value.name, value.number));
        }
        self.close();
    }

    fn service(&mut self, scope: &str, service: &Service) {
        let scope = &qualified(scope, &service.name);
        self.open(&format!("service {}", service.name));
        self.option_lines("Service", scope, &service.options);
        for it in &service.methods {
            let stream = |streams| if streams { "stream " } else { "" };
            let (input, output) = (stream(it.streams_input), stream(it.streams_output));
            let head = format!("rpc {}({input}{}) returns ({output}{})", it.name, it.input, it.output);
            let options = self.options("Method", &qualified(scope, &it.name), &it.options);
            if options.is_empty() {
                self.line(&format!("{head};"));
            } else {
                self.open(&head);
                options.iter().for_each(|option| self.line(&format!("option {option};")));
                self.close();
            }
        }
        self.close();
    }
}

/// Returns the indexes of `keys`, sorted by key if `sorts`.
fn order(keys: &[(i32, &str)], sorts: bool) -> Vec<usize> {
    let mut indexes: Vec<usize> = (0..keys.len()).collect();
    if sorts {
        indexes.sort_by_key(|index| keys[*index]);
    }
    indexes
}

fn brackets(options: &[String]) -> String {
    if options.is_empty() { String::new() } else { format!(" [{}]", options.join(", ")) }
}

fn range(range: &Range, is_of_message: bool) -> String {
    let (start, last) = (range.start, range.end - i32::from(is_of_message));
    match last {
        // `protox` refuses options after a single number.
        _ if last == start && range.options.is_empty() => start.to_string(),
        NUMBER_MAX.. if is_of_message => format!("{start} to max"),
        i32::MAX => format!("{start} to max"),
        _ => format!("{start} to {last}"),
    }
}

fn type_name(field: &Field) -> String {
    if field.type_name.is_empty() { keyword(field.kind()) } else { field.type_name.clone() }
}

fn default(field: &Field) -> Option<String> {
    let value = field.default_value.as_ref()?;
    Some(match field.kind() {
        Type::String => literals::string(value.as_bytes()),
        // A descriptor stores a default of bytes already escaped.
        Type::Bytes => format!("\"{value}\""),
        Type::Double => literals::double(value.parse().ok()?),
        Type::Float => literals::float(value.parse().ok()?),
        _ => value.clone(),
    })
}
