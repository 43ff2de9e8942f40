//! Decides whether a record is valid, as Protobuf's own libraries do. A valid record usually costs no allocation.

use super::descriptor::Label;
use super::reader::{Reader, TOO_DEEP, Value};
use super::types::{MessageId, Target, Types, WellKnown};
use super::values::Values;
use crate::error::RecordError;
use crate::limits::LEVELS_MAX;

/// Why a record or its JSON does not fit a message.
pub(super) struct Misfit(Box<Details>);

struct Details {
    /// Names that lead to the fault, from the innermost.
    path: Vec<String>,
    cause: String,
}

impl Misfit {
    /// Marks the fault as one within the field or element `name`.
    #[cold]
    pub(super) fn within(mut self, name: &str) -> Self {
        self.0.path.push(name.to_owned());
        self
    }
}

impl From<String> for Misfit {
    fn from(cause: String) -> Self {
        Self(Box::new(Details { path: Vec::new(), cause }))
    }
}

impl From<&str> for Misfit {
    #[cold]
    fn from(cause: &str) -> Self {
        cause.to_owned().into()
    }
}

impl From<Misfit> for RecordError {
    fn from(misfit: Misfit) -> Self {
        let Details { mut path, cause } = *misfit.0;
        path.reverse();
        Self::new(if path.is_empty() { cause } else { format!("`{}`: {cause}", path.join(".")) })
    }
}

/// Checks the encoding and the required fields.
pub(super) fn record(types: &Types, message: MessageId, body: &[u8]) -> Result<(), Misfit> {
    if encoding(types, message, body, LEVELS_MAX)? { Ok(()) } else { required(types, message, &[Value::Bytes(body)]) }
}

/// Checks the encoding of a message, which is one of the `levels_left`. Returns whether each message in it is known to
/// have its required fields. If not, they may still be in another part of that message.
pub(super) fn encoding(types: &Types, id: MessageId, body: &[u8], levels_left: usize) -> Result<bool, Misfit> {
    let (message, mut reader) = (&types[id], Reader::new(body));
    let levels_left = levels_left.checked_sub(1).ok_or(TOO_DEEP)?;
    let (mut required_bits, mut is_complete) = (0_u64, true);
    while !reader.rest.is_empty() {
        let (number, wire) = reader.tag()?;
        let value = reader.value(number, wire, levels_left);
        let Some(field) = message.numbered(number) else {
            value?;
            continue;
        };
        let within = |cause: &str| Misfit::from(cause).within(&field.name);
        let bytes = value.map_err(within)?.bytes();
        if wire == field.wire {
            required_bits |= field.required_bit;
            if let Target::Message(inner) = field.target {
                // A map's entry is not a level.
                let inner = encoding(types, inner, bytes, levels_left + usize::from(field.is_map));
                is_complete &= inner.map_err(|it| it.within(&field.name))?;
            } else if field.needs_utf8 && !bytes.is_ascii() && str::from_utf8(bytes).is_err() {
                return Err(within("the string is not UTF-8"));
            }
        } else if field.accepts_packed(wire) {
            let mut packed = Reader::new(bytes);
            while !packed.rest.is_empty() {
                packed.value(number, field.wire, 0).map_err(within)?;
            }
        }
    }
    Ok(is_complete && required_bits.count_ones() == message.required_count)
}

/// Returns whether a message has a field that its JSON leaves out. It reads up to the first fault.
pub(super) fn has_unknown_fields(types: &Types, id: MessageId, body: &[u8], levels_left: usize) -> bool {
    let (message, Some(levels_left)) = (&types[id], levels_left.checked_sub(1)) else { return false };
    let is_unknown = |(number, wire, value): (u32, u8, Value<'_>)| match message.numbered(number) {
        None => true,
        Some(field) if wire != field.wire => !field.accepts_packed(wire),
        Some(field) => matches!(field.target, Target::Message(inner)
            if has_unknown_fields(types, inner, value.bytes(), levels_left + usize::from(field.is_map))),
    };
    if Reader::new(body).any(is_unknown) {
        return true;
    } else if !matches!(message.well_known, Some(WellKnown::Any)) {
        return false;
    }
    // The JSON has all bytes of a value that is malformed, or of an unknown type.
    let last = |number| Reader::new(body).filter(|it| it.0 == number).last().map_or(&[][..], |it| it.2.bytes());
    let packed = String::from_utf8_lossy(last(1)).rsplit('/').next().and_then(|name| types.message(name));
    packed.is_some_and(|id| {
        encoding(types, id, last(2), levels_left).is_ok() && has_unknown_fields(types, id, last(2), levels_left)
    })
}

/// Checks the required fields of a well-formed message that is encoded in `parts`.
fn required(types: &Types, id: MessageId, parts: &[Value<'_>]) -> Result<(), Misfit> {
    let message = &types[id];
    let values = Values::read(message, parts);
    let is_required = |index: &usize| message.fields[*index].label == Label::Required;
    if values.fields().map(|(index, _)| index).filter(is_required).count() < message.required_count as usize
        && let Some(index) = (0..message.fields.len()).find(|index| is_required(index) && values.of(*index).is_empty())
    {
        return Err(Misfit::from("this required field is missing").within(&message.fields[index].name));
    }
    for (index, values) in values.fields() {
        let field = &message.fields[index];
        let Target::Message(inner) = field.target else { continue };
        for parts in values.chunks(if field.is_repeated() { 1 } else { values.len() }) {
            required(types, inner, parts).map_err(|it| it.within(&field.name))?;
        }
    }
    Ok(())
}
