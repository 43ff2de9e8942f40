//! The messages and enums of a schema and of its imports, as tables for reading and writing records.

use std::collections::{BTreeMap, HashMap};
use std::ops::Index;

use super::descriptor::{self, File, Label, Type, camel_case, flag, included_messages, qualified};
use super::reader::{DELIMITED, FIXED32, FIXED64, GROUP, VARINT, Value};

/// The index of a message in [`Types`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct MessageId(pub usize);

#[derive(Debug, Default)]
pub(super) struct Types {
    /// Import path of the [`main_file`]; empty for the schema's own file.
    pub file_name: String,
    /// Package of the [`main_file`].
    pub package: String,
    /// Top-level messages of the [`main_file`], in the order of their declarations.
    pub roots: Vec<MessageId>,
    messages: Vec<Message>,
    enums: Vec<Enum>,
    by_name: HashMap<String, Target>,
}

#[derive(Debug, Default)]
pub(super) struct Message {
    /// Full name.
    pub name: String,
    /// Byte offset in `name` of the part after the package.
    local_start: usize,
    /// Fields and extensions, sorted by number.
    pub fields: Vec<Field>,
    /// Indexes of `fields` by name, and by JSON name.
    by_name: HashMap<String, usize>,
    pub oneofs: Vec<String>,
    pub nested: Vec<MessageId>,
    /// Whether this is the entry of a map. Field 1 is then the key, and field 2 the value.
    pub is_entry: bool,
    pub required_count: u32,
    pub well_known: Option<WellKnown>,
}

#[derive(Debug)]
pub(super) struct Field {
    /// Name of the field. For an extension, this is its full name in square brackets.
    pub name: String,
    /// What comes before the field's value in JSON: `"name":`. Names need no escapes.
    pub json_lead: String,
    pub number: u32,
    pub kind: Type,
    pub target: Target,
    pub label: Label,
    /// Whether the `.proto` text has the label.
    pub is_label_written: bool,
    /// Whether a field that is not set differs from one at its default.
    pub has_presence: bool,
    pub oneof: Option<usize>,
    /// Wire type of one value.
    pub wire: u8,
    pub is_packed: bool,
    pub is_map: bool,
    pub is_extension: bool,
    /// The encoded options of a field of the type `confluent.type.Decimal`, which name its scale.
    pub decimal_options: Option<Box<[u8]>>,
    /// Whether the value must be valid UTF-8. Strings of `proto2` may have any bytes.
    pub needs_utf8: bool,
    /// The field's bit in a mask of required fields. It is 0 unless the field is among the first 64 required ones.
    pub required_bit: u64,
}

/// The type that a field names.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target {
    Scalar,
    Message(MessageId),
    Enum(usize),
}

#[derive(Debug)]
pub(super) struct Enum {
    /// Full name.
    pub name: String,
    /// Number of the first value, which is the default.
    pub first: i32,
    names: BTreeMap<i32, String>,
    numbers: HashMap<String, i32>,
}

/// A message of `google.protobuf` that has a special representation in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WellKnown {
    Any,
    Timestamp,
    Duration,
    FieldMask,
    Value,
    /// A message that is represented by the JSON of its only field.
    Wrapper,
}

impl Types {
    /// Builds the tables. The type names in all files must be resolved already.
    pub(super) fn new(imported: &[File], own: &File) -> Self {
        let main = main_file(imported, own);
        let mut types = Self { file_name: main.name.clone(), package: main.package.clone(), ..Self::default() };
        let files = || imported.iter().chain([own]);
        for file in files() {
            let roots = types.declare(file, &file.package, &file.messages, &file.enums);
            if std::ptr::eq(file, main) {
                types.roots = roots;
            }
        }
        for file in files() {
            types.define(file, &file.package, &file.messages, &file.extensions);
        }
        types.messages.iter_mut().for_each(Message::finish);
        types
    }

    pub(super) fn message(&self, name: &str) -> Option<MessageId> {
        if let Target::Message(id) = self.by_name.get(name)? { Some(*id) } else { None }
    }

    pub(super) fn enumeration(&self, name: &str) -> Option<&Enum> {
        self.enum_of(*self.by_name.get(name)?)
    }

    pub(super) fn enum_of(&self, target: Target) -> Option<&Enum> {
        if let Target::Enum(index) = target { Some(&self.enums[index]) } else { None }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    /// Returns the value of a field that a record does not set.
    pub(super) fn default_of(&self, field: &Field) -> Value<'static> {
        match field.wire {
            DELIMITED | GROUP => Value::Bytes(&[]),
            _ => Value::Number(self.enum_of(field.target).map_or(0, |it| it.first as u64)),
        }
    }

    fn declare(
        &mut self,
        file: &File,
        scope: &str,
        messages: &[descriptor::Message],
        enums: &[descriptor::Enum],
    ) -> Vec<MessageId> {
        for it in enums {
            let name = qualified(scope, &it.name);
            self.by_name.insert(name.clone(), Target::Enum(self.enums.len()));
            let (mut names, mut numbers) = (BTreeMap::new(), HashMap::new());
            for value in &it.values {
                names.entry(value.number).or_insert_with(|| value.name.clone());
                numbers.insert(value.name.clone(), value.number);
            }
            self.enums.push(Enum { name, first: it.values.first().map_or(0, |it| it.number), names, numbers });
        }
        let local_start = if file.package.is_empty() { 0 } else { file.package.len() + 1 };
        let declare = |it: &descriptor::Message| {
            let name = qualified(scope, &it.name);
            let nested = self.declare(file, &name, &it.messages, &it.enums);
            let id = MessageId(self.messages.len());
            self.by_name.insert(name.clone(), Target::Message(id));
            let oneofs = it.oneofs.iter().map(|it| it.name.clone()).collect();
            self.messages.push(Message { name, local_start, oneofs, nested, ..Message::default() });
            id
        };
        messages.iter().map(declare).collect()
    }

    fn define(&mut self, file: &File, scope: &str, messages: &[descriptor::Message], extensions: &[descriptor::Field]) {
        for it in extensions {
            let Some(id) = self.message(it.extendee.trim_start_matches('.')) else { continue };
            let name = format!("[{}]", qualified(scope, &it.name));
            let has_presence = it.label() != Label::Repeated;
            let field = Field { name, has_presence, is_extension: true, oneof: None, ..self.field(file, it, false) };
            self.messages[id.0].fields.push(field);
        }
        for message in messages {
            let name = qualified(scope, &message.name);
            let id = self.message(&name).expect("each message is declared");
            for (it, included) in
                message.fields.iter().zip(included_messages(&name, &message.fields, &message.messages))
            {
                let field = self.field(file, it, included.is_some() && it.kind() == Type::Message);
                if let (true, Target::Message(entry)) = (field.is_map, field.target) {
                    self.messages[entry.0].is_entry = true;
                }
                // `finish` replaces the number by the field's index.
                let json_name = it.json_name.clone().unwrap_or_else(|| camel_case(&it.name));
                self.messages[id.0].by_name.entry(json_name).or_insert(field.number as usize);
                self.messages[id.0].fields.push(field);
            }
            self.define(file, &name, &message.messages, &message.extensions);
        }
    }

    fn field(&self, file: &File, it: &descriptor::Field, is_map: bool) -> Field {
        let target = self.by_name.get(it.type_name.trim_start_matches('.')).copied().unwrap_or(Target::Scalar);
        let kind = if let Target::Enum(_) = target { Type::Enum } else { it.kind() };
        let wire = match kind {
            Type::Double | Type::Fixed64 | Type::Sfixed64 => FIXED64,
            Type::Float | Type::Fixed32 | Type::Sfixed32 => FIXED32,
            Type::String | Type::Bytes | Type::Message => DELIMITED,
            Type::Group => GROUP,
            _ => VARINT,
        };
        let (label, is_proto3) = (it.label(), file.is_proto3());
        let is_repeated = label == Label::Repeated;
        Field {
            name: it.name.clone(),
            json_lead: String::new(),
            number: it.number as u32,
            kind,
            target,
            label,
            is_label_written: !is_map && it.oneof().is_none() && (is_repeated || !is_proto3 || it.is_proto3_optional),
            decimal_options: (it.type_name == ".confluent.type.Decimal").then(|| it.options.as_slice().into()),
            has_presence: !is_repeated && (!is_proto3 || it.oneof_index.is_some() || kind == Type::Message),
            oneof: it.oneof(),
            wire,
            is_packed: is_repeated
                && !matches!(wire, DELIMITED | GROUP)
                && flag(&it.options, 2, "packed").unwrap_or(is_proto3),
            is_map,
            is_extension: false,
            needs_utf8: is_proto3 && kind == Type::String,
            required_bit: 0,
        }
    }
}

/// Returns the file whose messages a record's indexes select. That is `own`, unless it only re-exports one other file
/// with `import public`. Java's serializer then counts the messages of that file.
fn main_file<'a>(imported: &'a [File], own: &'a File) -> &'a File {
    // Each file follows its imports, so one pass backwards follows a chain of such files.
    imported.iter().rev().fold(own, |file, earlier| {
        let only_exports = file.messages.is_empty() && file.enums.is_empty() && !file.public_imports.is_empty();
        if only_exports && matches!(&file.imports[..], [name] if *name == earlier.name) { earlier } else { file }
    })
}

impl Index<MessageId> for Types {
    type Output = Message;

    fn index(&self, id: MessageId) -> &Message {
        &self.messages[id.0]
    }
}

impl Message {
    /// Returns the name without the package.
    pub(super) fn local_name(&self) -> &str {
        &self.name[self.local_start..]
    }

    pub(super) fn short_name(&self) -> &str {
        self.name.rsplit('.').next().unwrap_or_default()
    }

    #[inline]
    pub(super) fn index_of(&self, number: u32) -> Option<usize> {
        // Most messages number their fields from 1 without gaps.
        let guess = (number as usize).wrapping_sub(1);
        if self.fields.get(guess).is_some_and(|it| it.number == number) {
            return Some(guess);
        }
        self.fields.binary_search_by_key(&number, |it| it.number).ok()
    }

    pub(super) fn numbered(&self, number: u32) -> Option<&Field> {
        self.index_of(number).map(|index| &self.fields[index])
    }

    /// Returns the index of the field with this name or JSON name. It is found fastest if it is `guess`.
    pub(super) fn index_named(&self, name: &str, guess: usize) -> Option<usize> {
        if self.fields.get(guess).is_some_and(|it| it.name == name) {
            return Some(guess);
        }
        self.by_name.get(name).copied()
    }

    fn finish(&mut self) {
        self.fields.sort_by_key(|it| it.number);
        // Two files may extend a message with the same number.
        self.fields.dedup_by_key(|it| it.number);
        for number in self.by_name.values_mut() {
            *number = self.fields.partition_point(|it| (it.number as usize) < *number);
        }
        for (index, field) in self.fields.iter_mut().enumerate() {
            self.by_name.insert(field.name.clone(), index);
            field.json_lead = format!("\"{}\":", field.name);
            if field.label == Label::Required {
                field.required_bit = 1_u64.checked_shl(self.required_count).unwrap_or(0);
                self.required_count += 1;
            }
        }
        self.well_known = self.name.strip_prefix("google.protobuf.").and_then(|name| well_known(name, &self.fields));
    }
}

/// Recognizes a well-known type. Any schema may declare a message with such a name, so the fields must match too.
fn well_known(name: &str, fields: &[Field]) -> Option<WellKnown> {
    use Type::{Bool, Bytes, Double, Enum, Float, Int32, Int64, Message, String, Uint32, Uint64};
    let (which, kinds): (_, &[Type]) = match name {
        "Any" => (WellKnown::Any, &[String, Bytes]),
        "Timestamp" => (WellKnown::Timestamp, &[Int64, Int32]),
        "Duration" => (WellKnown::Duration, &[Int64, Int32]),
        "FieldMask" => (WellKnown::FieldMask, &[String]),
        "Value" => (WellKnown::Value, &[Enum, Double, String, Bool, Message, Message]),
        "Struct" | "ListValue" => (WellKnown::Wrapper, &[Message]),
        "DoubleValue" => (WellKnown::Wrapper, &[Double]),
        "FloatValue" => (WellKnown::Wrapper, &[Float]),
        "Int64Value" => (WellKnown::Wrapper, &[Int64]),
        "UInt64Value" => (WellKnown::Wrapper, &[Uint64]),
        "Int32Value" => (WellKnown::Wrapper, &[Int32]),
        "UInt32Value" => (WellKnown::Wrapper, &[Uint32]),
        "BoolValue" => (WellKnown::Wrapper, &[Bool]),
        "StringValue" => (WellKnown::Wrapper, &[String]),
        "BytesValue" => (WellKnown::Wrapper, &[Bytes]),
        _ => return None,
    };
    let is_repeated = matches!(name, "FieldMask" | "Struct" | "ListValue");
    let expected = (1..).zip(kinds).map(|(number, kind)| (number, *kind, is_repeated));
    fields.iter().map(|it| (it.number, it.kind, it.is_repeated())).eq(expected).then_some(which)
}

impl Field {
    pub(super) fn is_repeated(&self) -> bool {
        self.label == Label::Repeated
    }

    /// Returns whether a value of this wire type is a packed list of the field's values.
    #[inline]
    pub(super) fn accepts_packed(&self, wire: u8) -> bool {
        wire == DELIMITED && self.is_repeated() && !matches!(self.wire, DELIMITED | GROUP)
    }

    /// Returns the integer that `bits` encode in this field.
    pub(super) fn integer(&self, bits: u64) -> i128 {
        let unzigzag = |bits: u64| i128::from((bits >> 1) as i64 ^ -((bits & 1) as i64));
        match self.kind {
            Type::Int32 | Type::Sfixed32 | Type::Enum => (bits as i32).into(),
            Type::Uint32 | Type::Fixed32 => (bits as u32).into(),
            Type::Int64 | Type::Sfixed64 => (bits as i64).into(),
            Type::Sint32 => unzigzag((bits as u32).into()),
            Type::Sint64 => unzigzag(bits),
            _ => bits.into(),
        }
    }

    pub(super) fn is_long(&self) -> bool {
        matches!(self.kind, Type::Int64 | Type::Uint64 | Type::Sint64 | Type::Fixed64 | Type::Sfixed64)
    }
}

impl Enum {
    pub(super) fn name_of(&self, number: i32) -> Option<&str> {
        self.names.get(&number).map(String::as_str)
    }

    pub(super) fn number(&self, name: &str) -> Option<i32> {
        self.numbers.get(name).copied()
    }

    /// Returns whether its value is JSON's `null`.
    pub(super) fn is_null(&self) -> bool {
        self.name == "google.protobuf.NullValue"
    }
}
