//! The left side of a comparison: finds a field in a record.

use std::borrow::Cow;
use std::cell::{Cell, OnceCell};

use flowstone_basics::text::without_mark;
use flowstone_registry::Part;
use flowstone_schemas::json::syntax::{each_member, is_valid};
use smallvec::SmallVec;

use crate::Decoding;
use crate::binary::Type;
use crate::record_json::parts::{members, parts};

#[derive(Clone, Debug)]
pub(super) enum Field {
    /// The key if the path is empty, otherwise a part of its JSON.
    Key(Vec<Step>),
    Value(Vec<Step>),
    Header(String),
    /// A whole key, value or header, read as this type.
    As(Box<Field>, Type),
    Partition,
    Offset,
    Timestamp,
}

/// One step of a path into JSON.
#[derive(Clone, Debug)]
pub(super) enum Step {
    /// The member of an object with this name, or the element of an array with this number.
    Name(String),
    EveryElement,
}

/// The content of a field.
#[derive(Clone, Copy, Debug)]
pub(super) enum Found<'a> {
    /// The field is null or missing.
    Null,
    Number(&'a [u8]),
    /// A whole key, value or header. If it is not text, it may be a number or a UUID.
    Bytes(&'a [u8]),
    /// A JSON string without its quotes and escapes, or other JSON as it was written.
    Text(&'a [u8]),
}

type Test<'a> = &'a dyn Fn(Found<'_>) -> bool;

/// The names with which a filter's paths begin, for the key and for the value.
pub(super) type FirstNames = [Names; 2];

/// A set of names that rules most others out without comparing them.
#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    names: Vec<String>,
    /// Has the [mark](Self::mark) of each name.
    marks: u64,
}

/// The record under test. It passes the JSON of its key and of its value only once, however many fields are compared.
pub(super) struct Subject<'a> {
    pub(super) decoding: &'a Decoding<'a>,
    names: &'a FirstNames,
    /// `None` in a cell if that part is not JSON.
    documents: [OnceCell<Option<Document<'a>>>; 2],
}

/// Valid JSON, without the white space and the byte order mark around it.
struct Document<'a> {
    json: &'a [u8],
    /// If it is an object, its members that have one of the [`FirstNames`].
    members: Members<'a>,
}

/// Names, each with the text of its value.
type Members<'a> = SmallVec<[(&'a str, &'a [u8]); 4]>;

impl Names {
    fn add(&mut self, name: &str) {
        self.marks |= Self::mark(name.as_bytes());
        self.names.push(name.to_owned());
    }

    #[inline(always)]
    fn find(&self, given: &[u8]) -> Option<&str> {
        if self.marks & Self::mark(given) == 0 {
            return None;
        }
        self.names.iter().map(String::as_str).find(|name| name.as_bytes() == given)
    }

    /// Returns one bit, which depends on the name's length and on its last byte.
    #[inline(always)]
    fn mark(name: &[u8]) -> u64 {
        1 << ((name.len() * 8 + usize::from(name.last().copied().unwrap_or(0))) % 64)
    }
}

impl<'a> Subject<'a> {
    pub(super) fn new(decoding: &'a Decoding<'a>, names: &'a FirstNames) -> Self {
        Self { decoding, names, documents: Default::default() }
    }

    /// Returns the texts in which a word is searched.
    pub(super) fn texts(&self) -> impl Iterator<Item = &[u8]> {
        let record = self.decoding.record;
        let headers = record.headers.iter().map(|(_, value)| *value);
        let decoded = Part::ALL.into_iter().map(|part| self.decoding.json(part).map(str::as_bytes));
        [record.value, record.key].into_iter().chain(headers).chain(decoded).flatten()
    }
}

impl Field {
    /// Returns whether `test` accepts one of the field's occurrences, or `None` if the field is in text that is not JSON,
    /// or has another length than its type.
    pub(super) fn any(&self, subject: &Subject<'_>, test: Test<'_>) -> Option<bool> {
        let record = subject.decoding.record;
        let number = |number: i64| Some(test(Found::Number(number.to_string().as_bytes())));
        let whole = |bytes: Option<&[u8]>| test(bytes.map_or(Found::Null, Found::Bytes));
        let (part, path) = match self {
            Self::As(field, read_as) => return field.any_as(*read_as, subject, test),
            Self::Partition => return number(record.partition.into()),
            Self::Offset => return number(record.offset),
            Self::Timestamp => return number(record.timestamp),
            Self::Header(name) => {
                let named = record.headers.iter().filter(|(key, _)| *key == name.as_bytes());
                return Some(any_or_null(named.map(|(_, value)| whole(*value)), test));
            }
            Self::Key(path) => (Part::Key, path),
            Self::Value(path) => (Part::Value, path),
        };
        let decoded = subject.decoding.json(part).map(str::as_bytes);
        let is_avro = decoded.is_some() && subject.decoding.get(part).is_some_and(|it| it.format == Some("AVRO"));
        match (decoded, decoded.or(record.part(part))) {
            (_, Some(bytes)) if !path.is_empty() => {
                let read = || Document::read(bytes, &subject.names[part as usize]);
                let document = subject.documents[part as usize].get_or_init(read);
                document.as_ref().map(|document| document.any_at(path, is_avro, test))
            }
            (Some(json), _) => Some(any_at(json, path, is_avro, test)),
            (None, bytes) => Some(whole(bytes)).filter(|holds| *holds || !subject.decoding.is_withheld(part)),
        }
    }

    fn any_as(&self, read_as: Type, subject: &Subject<'_>, test: Test<'_>) -> Option<bool> {
        let has_misfit = Cell::new(false);
        let stored = Decoding::new(subject.decoding.record, None);
        let holds = self.any(&Subject::new(&stored, subject.names), &|found| {
            let Found::Bytes(bytes) = found else { return test(found) };
            match read_as.read(bytes) {
                Some(text) if read_as == Type::Uuid => test(Found::Text(text.as_bytes())),
                Some(text) => test(Found::Number(text.as_bytes())),
                None => {
                    has_misfit.set(true);
                    false
                }
            }
        })?;
        (holds || !has_misfit.get()).then_some(holds)
    }

    /// Returns the part whose JSON has the field.
    pub(super) fn part(&self) -> Option<Part> {
        match self {
            Self::Key(_) => Some(Part::Key),
            Self::Value(_) => Some(Part::Value),
            _ => None,
        }
    }

    /// Adds the name with which the field's path begins, if it has one.
    pub(super) fn note_name(&self, names: &mut FirstNames) {
        if let (Some(part), Self::Key(path) | Self::Value(path)) = (self.part(), self)
            && let Some(Step::Name(name)) = path.first()
        {
            names[part as usize].add(name);
        }
    }

    /// Returns whether this is a whole key, value or header.
    pub(super) fn is_bytes(&self) -> bool {
        match self {
            Self::Key(path) | Self::Value(path) => path.is_empty(),
            other => matches!(other, Self::Header(_)),
        }
    }
}

impl<'a> Document<'a> {
    fn read(bytes: &'a [u8], names: &'a Names) -> Option<Self> {
        let (json, mut members) = (without_mark(bytes).trim_ascii(), Members::new());
        let is_json = match json.first() {
            Some(b'{') => each_member(json, |given, member| {
                let name = match given.plain {
                    Some(plain) => names.find(plain),
                    None => names.find(&unquoted(given.json)),
                };
                if let Some(name) = name {
                    members.push((name, member));
                }
            }),
            _ => is_valid(json),
        };
        is_json.then_some(Self { json, members })
    }

    fn any_at(&self, path: &[Step], is_avro: bool, test: Test<'_>) -> bool {
        let is_wrapper = is_avro && unwrapped(self.json, path.first()).is_some();
        match (self.json.first(), path) {
            (Some(b'{'), [Step::Name(name), rest @ ..]) if !is_wrapper => {
                let named = self.members.iter().filter(|(given, _)| given == name);
                any_or_null(named.map(|(_, member)| any_at(member, rest, is_avro, test)), test)
            }
            _ => any_at(self.json, path, is_avro, test),
        }
    }
}

fn any_at(json: &[u8], path: &[Step], is_avro: bool, test: Test<'_>) -> bool {
    let json = if is_avro { unwrapped(json, path.first()).unwrap_or(json) } else { json };
    let Some((step, path)) = path.split_first() else {
        return match json {
            b"null" => test(Found::Null),
            [b'-' | b'0'..=b'9', ..] => test(Found::Number(json)),
            [b'"', ..] => test(Found::Text(&unquoted(json))),
            _ => test(Found::Text(json)),
        };
    };
    let below = |json: &[u8]| any_at(json, path, is_avro, test);
    match (json.first(), step) {
        (Some(b'{'), Step::Name(name)) => {
            let named = members(json).filter(|(given, _)| *unquoted(given) == *name.as_bytes());
            any_or_null(named.map(|(_, member)| below(member)), test)
        }
        (Some(b'['), Step::Name(name)) => {
            name.parse().ok().and_then(|number| parts(json).nth(number)).map_or_else(|| test(Found::Null), below)
        }
        (Some(b'['), Step::EveryElement) => any_or_null(parts(json).map(below), test),
        _ => test(Found::Null),
    }
}

/// Returns the value in a wrapper of Avro's unions, such as `{"long":1}`, unless the `next` step names the wrapper.
fn unwrapped<'a>(json: &'a [u8], next: Option<&Step>) -> Option<&'a [u8]> {
    const LABELS: [&str; 8] = ["int", "long", "float", "double", "string", "bytes", "array", "map"];
    // Decoded JSON has no white space.
    let name = json.strip_prefix(b"{\"")?.split(|byte| *byte == b'"').next()?;
    let label = LABELS.into_iter().find(|label| label.as_bytes() == name)?;
    let mut members = members(json);
    let (_, value) = members.next()?;
    let is_named = matches!(next, Some(Step::Name(named)) if named == label);
    (!is_named && members.next().is_none()).then_some(value)
}

/// Returns whether one of the results is true. If there are none, the field is missing.
fn any_or_null(mut results: impl Iterator<Item = bool>, test: Test<'_>) -> bool {
    results.next().map_or_else(|| test(Found::Null), |first| first || results.any(|result| result))
}

/// Returns the text of a JSON string. One that cannot be decoded stays as it was written.
fn unquoted(string: &[u8]) -> Cow<'_, [u8]> {
    let written = &string[1..string.len() - 1];
    let decoded = memchr::memchr(b'\\', written).and_then(|_| serde_json::from_slice::<String>(string).ok());
    decoded.map_or(Cow::Borrowed(written), |text| Cow::Owned(text.into_bytes()))
}
