//! Builds the messages for failed checks and incompatible changes. No message quotes a record's values, which may be secret.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashSet};

use super::graph::{ARRAY, FRACTION, Graph, NUMBER, OBJECT, Rule, STRING, TYPE_NAMES, Test, Types};
use super::pattern::Pattern;
use super::record::{At, Record};
use super::stop::{DEPTH_MAX, Stop, steps_max};
use crate::dialect::Newer;

/// Returns the start of a text that may be long.
pub(super) fn short(text: &str) -> Cow<'_, str> {
    const BYTES_MAX: usize = 200;
    if text.len() <= BYTES_MAX {
        text.into()
    } else {
        format!("{}...", &text[..text.floor_char_boundary(BYTES_MAX)]).into()
    }
}

/// Returns the path of the property `name` of the value at `path`.
pub(super) fn property(path: &str, name: &str) -> String {
    short(&[path, if path.is_empty() { "" } else { "." }, &short(name)].concat()).into_owned()
}

fn subject(path: &str) -> String {
    if path.is_empty() { "the record".to_owned() } else { format!("`{path}`") }
}

/// Returns words such as "string or null".
fn types(mut types: Types) -> String {
    if types & FRACTION != 0 {
        types |= NUMBER;
    }
    let mut names = Vec::new();
    for (name, bits) in TYPE_NAMES {
        if types & bits == bits {
            types &= !bits;
            names.push(name);
        }
    }
    if names.len() == TYPE_NAMES.len() - 1 { "any".to_owned() } else { names.join(" or ") }
}

/// Returns the keyword of a test for a message, such as `maxLength: 5`.
fn keyword(test: &Test) -> String {
    let end = |is_max: &bool| if *is_max { "max" } else { "min" };
    let text = match test {
        Test::Type(_) => "type".to_owned(),
        Test::Values(values, _) if values.sorted.len() == 1 => format!("const: {}", values.sorted[0]),
        Test::Values(values, _) => format!("enum: [{}]", values.sorted[..values.sorted.len().min(100)].join(", ")),
        Test::Bound { limit, is_max, is_exclusive: false } => format!("{}imum: {limit}", end(is_max)),
        Test::Bound { limit, is_max: true, .. } => format!("exclusiveMaximum: {limit}"),
        Test::Bound { limit, .. } => format!("exclusiveMinimum: {limit}"),
        Test::MultipleOf(divisor) => format!("multipleOf: {divisor}"),
        Test::Size { of: STRING, limit, is_max } => format!("{}Length: {limit}", end(is_max)),
        Test::Size { of: ARRAY, limit, is_max } => format!("{}Items: {limit}", end(is_max)),
        Test::Size { limit, is_max, .. } => format!("{}Properties: {limit}", end(is_max)),
        Test::Pattern(pattern) => format!("pattern: {}", pattern.source),
        Test::Format(format) => format!("format: {}", format.name),
        Test::Unique => "uniqueItems".to_owned(),
        Test::Items { .. } => "items".to_owned(),
        Test::Contains { .. } => "contains".to_owned(),
        Test::Required { when: None, .. } => "required".to_owned(),
        Test::Required { when: Some(name), .. } | Test::Dependent(name) => format!("dependencies: {name}"),
        Test::Properties(_) => "patternProperties".to_owned(),
        Test::PropertyNames => "propertyNames".to_owned(),
        Test::All => "allOf".to_owned(),
        Test::Alternatives { is_exclusive } => if *is_exclusive { "oneOf" } else { "anyOf" }.to_owned(),
        Test::Not => "not".to_owned(),
        Test::If => "if".to_owned(),
        Test::Unevaluated(of) => if *of == ARRAY { "unevaluatedItems" } else { "unevaluatedProperties" }.to_owned(),
        Test::Invalid(_) => return "an invalid keyword".to_owned(),
    };
    format!("`{}`", short(&text))
}

/// Returns why a record has failed a check, or why the check has stopped.
pub(super) fn failure(graph: &Graph, record: &Record<'_>, failure: Option<(&Rule, At)>, stop: Option<Stop>) -> String {
    let (rule, at) = match (stop, failure) {
        (Some(Stop::Depth), _) => {
            return format!("the record leads through more than {DEPTH_MAX} nested subschemas; simplify the schema");
        }
        (Some(Stop::Steps), _) | (_, None) => {
            return format!("the record needs more than {} steps; simplify the schema", steps_max(record.size()));
        }
        (_, Some(failure)) => failure,
    };
    let (mut path, mut parent) = (String::new(), 0);
    while parent < at
        && let Some((index, child)) = record.child_towards(parent, at)
    {
        let is_object = record.kind(parent) == OBJECT;
        path = if is_object { property(&path, &record.text(child - 1)) } else { format!("{path}[{index}]") };
        parent = child;
    }
    let (it, kind) = (subject(&path), record.kind(at));
    let mismatch = |expected| format!("{it} has the type {}, not {}", types(kind), types(expected));
    let unusable = |patterns: &[std::sync::Arc<Pattern>]| {
        let found = patterns.iter().find_map(|pattern| Some((short(&pattern.source), pattern.fault()?)));
        let cause = found.map(|(source, cause)| format!("the pattern `{source}`: {cause}")).unwrap_or_default();
        format!("{it} cannot be checked against {cause}; change the pattern")
    };
    match &rule.test {
        test if stop == Some(Stop::Backtracks) => {
            format!("{it} needs too much backtracking for {}; simplify the pattern", keyword(test))
        }
        Test::Invalid(cause) => format!("{it} cannot be checked, because its schema is invalid: {cause}"),
        Test::Pattern(pattern) if stop.is_some() => unusable(std::slice::from_ref(pattern)),
        Test::Properties(properties) => unusable(&properties.patterns),
        Test::Type(0) => format!("{it} is not allowed by the schema"),
        Test::Type(expected) => mismatch(*expected),
        Test::Required { names, when } => {
            let present: HashSet<_> = record.children(at).map(|child| record.text(child - 1)).collect();
            let missing = names.sorted.iter().find(|name| !present.contains(&***name)).map_or("", |name| name);
            let by = when.as_ref().map(|name| format!(" with `{}`", short(name))).unwrap_or_default();
            format!("`{}` is missing, and is required{by}", property(&path, missing))
        }
        Test::Alternatives { is_exclusive } => match rule.schemas.iter().fold(0, |any, id| any | graph[*id].types) {
            expected if expected != 0 && expected & kind == 0 => mismatch(expected),
            _ if *is_exclusive => format!("{it} does not fit exactly one alternative of `oneOf`"),
            _ => format!("{it} fits no alternative of `anyOf`"),
        },
        test => format!("{it} does not satisfy {}", keyword(test)),
    }
}

/// Describes the patterns that cannot be run and the invalid keywords, up to ten of them.
pub(super) fn unchecked_parts(graph: &Graph) -> Vec<String> {
    const NAMED_MAX: usize = 10;
    let mut parts = BTreeSet::new();
    for rule in graph.iter().flat_map(|node| &node.rules) {
        let patterns = match &rule.test {
            Test::Pattern(pattern) => std::slice::from_ref(pattern),
            Test::Properties(properties) => &properties.patterns,
            Test::Invalid(cause) => {
                parts.insert(format!("a keyword is invalid ({cause})"));
                continue;
            }
            _ => continue,
        };
        for (pattern, cause) in patterns.iter().filter_map(|it| Some((short(&it.source), short(it.fault()?)))) {
            parts.insert(format!("the pattern `{pattern}` cannot be checked ({cause})"));
        }
    }
    let more = (parts.len() > NAMED_MAX).then(|| format!("{} more parts cannot be checked", parts.len() - NAMED_MAX));
    let named = parts.into_iter().take(NAMED_MAX);
    named.map(|part| part + ", so validation refuses every record that reaches it").chain(more).collect()
}

/// Why the reader's schema refuses some values that the writer's schema allows. A [`Test`] is one constraint of the
/// reader's schema, such as `maxLength`.
pub(super) enum Conflict<'a> {
    /// The writer allows a JSON type that the reader does not.
    Types { writer: Types, reader: Types },
    /// The reader refuses this value, which the writer lists.
    Value(&'a str),
    /// The writer's schema does not guarantee that its values pass this test.
    Stricter(&'a Test),
    /// The schemas differ in this test, and the comparison cannot decide whether the writer's values pass it.
    Unjudged(&'a Test),
    /// The test is the reader's `anyOf` or `oneOf`. None of its alternatives accepts, on its own, all values of these
    /// JSON types that the writer allows.
    Alternative(&'a Test, Types),
    /// The reader requires a property that the writer may leave out.
    Required,
    /// Only the reader names the property, and the writer allows any value there.
    OpenWriter,
    /// Only the writer names the property, and the reader allows no others.
    ClosedReader,
    /// The writer allows other properties, and the reader does not.
    Closed,
}

/// Returns the reason for a conflict at `path`, with a remedy for the newer schema.
pub(super) fn reason(conflict: &Conflict<'_>, path: &str, newer: Newer) -> String {
    let it = subject(path);
    match (conflict, newer) {
        (Conflict::Types { reader: 0, .. }, Newer::Reader) => format!("{it} is no longer allowed; allow it again"),
        (Conflict::Types { reader: 0, .. }, Newer::Writer) => {
            format!("{it} is not allowed by the old schema; forbid it")
        }
        (Conflict::Types { writer, reader }, Newer::Reader) => {
            let (old, new) = (types(*writer), types(*reader));
            format!("the type of {it} changes from {old} to {new}; keep allowing {}", types(writer & !reader))
        }
        (Conflict::Types { writer, reader }, Newer::Writer) => {
            format!("the type of {it} changes from {0} to {1}; allow only {0}", types(*reader), types(*writer))
        }
        (Conflict::Value(value), Newer::Reader) => format!("{it} can no longer be {}; allow it again", short(value)),
        (Conflict::Value(value), Newer::Writer) => {
            format!("{it} can now be {}, which the old schema refuses; remove that value", short(value))
        }
        (Conflict::Stricter(test), Newer::Reader) => {
            format!(
                "{it} now has {}, which old records may not satisfy; remove it, or keep it as it was",
                keyword(test)
            )
        }
        (Conflict::Stricter(test), Newer::Writer) => {
            format!("{it} had {}, which new records may not satisfy; keep it as it was", keyword(test))
        }
        (Conflict::Unjudged(test), _) => {
            format!("{it} changes under {}, whose effect cannot be judged; keep that part as it was", keyword(test))
        }
        (Conflict::Alternative(test, of), Newer::Reader) => {
            format!(
                "{it} has no alternative in {} for each old {}; keep the old alternatives",
                keyword(test),
                types(*of)
            )
        }
        (Conflict::Alternative(test, of), Newer::Writer) => {
            format!("{it} had no alternative in {} for each new {}; add or widen none", keyword(test), types(*of))
        }
        (Conflict::Required, Newer::Reader) => {
            format!("{it} is now required, and old records may lack it; give it a `default`, or make it optional")
        }
        (Conflict::Required, Newer::Writer) => {
            format!("{it} is required by the old schema, and new records may lack it; keep it in `required`")
        }
        (Conflict::OpenWriter, Newer::Reader) => format!(
            "{it} is new, but the old object is open: without `\"additionalProperties\": false`, old records may have \
             any value under that name; set the subject's `compatibilityPolicy` to LENIENT (`flowstone schema config \
             SUBJECT --policy lenient`), use the level FORWARD, or close the object once under the level NONE"
        ),
        (Conflict::OpenWriter, Newer::Writer) => format!(
            "{it} is removed from an open object, so new records may have any value under that name; keep it, or set \
             `\"additionalProperties\": false`, or set the subject's `compatibilityPolicy` to LENIENT"
        ),
        (Conflict::ClosedReader, Newer::Reader) => format!(
            "{it} is removed, and `\"additionalProperties\": false` refuses the old records that have it; keep it as \
             an optional property"
        ),
        (Conflict::ClosedReader, Newer::Writer) => format!(
            "{it} is new, and the old schema refuses it with `\"additionalProperties\": false`; leave it out, or use \
             the level BACKWARD"
        ),
        (Conflict::Closed, Newer::Reader) => format!(
            "{it} now has `\"additionalProperties\": false`, and old records may have other properties; remove it, or \
             close the object once under the level NONE"
        ),
        (Conflict::Closed, Newer::Writer) => {
            format!("{it} had `\"additionalProperties\": false`, and new records may have other properties; keep it")
        }
    }
}
