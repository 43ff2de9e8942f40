//! Converts between a user's types and the JSON of `flowstone-schemas`.
//!
//! `serde_json` would take the base64 of bytes for the bytes, write NaN as null, and round decimals and floats.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use flowstone_schemas::json::{Json, Kind, quoted};
use flowstone_schemas::limits::LEVELS_MAX;
use serde::de::value::{Error, MapAccessDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, DeserializeSeed, Error as _, IntoDeserializer, MapAccess, Visitor};
use serde::{Deserializer, Serialize, forward_to_deserialize_any};

use crate::error::BoxError;
use crate::packing::tokens::{Sink, Token, walk};

/// Each level of a record may have a wrapper, a list or a map around it.
const JSON_LEVELS_MAX: usize = 2 * LEVELS_MAX + 2;

/// Appends the JSON of a value.
pub(crate) fn encode<T: Serialize>(value: &T, into: &mut Vec<u8>) -> Result<(), BoxError> {
    let mut printer = Printer { into, open: Vec::new(), has_odd_key: false };
    walk(value, &mut printer)?;
    if printer.has_odd_key { Err("the keys of a map must be text, numbers or booleans".into()) } else { Ok(()) }
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, BoxError> {
    Ok(T::deserialize(Reader(Json::parse(str::from_utf8(bytes)?, JSON_LEVELS_MAX)?.kind))?)
}

struct Printer<'a> {
    into: &'a mut Vec<u8>,
    /// For each list or map that is open: whether it is a map, and the number of its keys and values so far.
    open: Vec<(bool, usize)>,
    has_odd_key: bool,
}

impl Printer<'_> {
    /// Writes what comes before a value, and returns whether that is the key of a map.
    fn separate(&mut self) -> bool {
        let Some((is_map, count)) = self.open.last_mut() else { return false };
        let is_key = *is_map && count.is_multiple_of(2);
        if *count > 0 {
            self.into.push(if *is_map && !is_key { b':' } else { b',' });
        }
        *count += 1;
        is_key
    }
}

impl Sink for Printer<'_> {
    fn put(&mut self, token: Token<'_>) {
        // `Debug` gives the shortest digits that are read as the same number.
        let float = |value: f64, digits: String| match value {
            f64::INFINITY => quoted("Infinity"),
            f64::NEG_INFINITY => quoted("-Infinity"),
            _ if value.is_nan() => quoted("NaN"),
            _ => digits,
        };
        let text = match token {
            Token::Some | Token::Skipped => return,
            Token::End => return self.into.push(if matches!(self.open.pop(), Some((true, _))) { b'}' } else { b']' }),
            Token::List | Token::Map => {
                self.has_odd_key |= self.separate();
                self.open.push((token == Token::Map, 0));
                return self.into.push(if token == Token::Map { b'{' } else { b'[' });
            }
            Token::Unit | Token::None => "null".to_owned(),
            Token::Bool(value) => value.to_string(),
            Token::U64(value) => value.to_string(),
            Token::I64(value) => value.to_string(),
            Token::U128(value) => value.to_string(),
            Token::I128(value) => value.to_string(),
            Token::F32(bits) => float(f32::from_bits(bits).into(), format!("{:?}", f32::from_bits(bits))),
            Token::F64(bits) => float(f64::from_bits(bits), format!("{:?}", f64::from_bits(bits))),
            Token::Text(text) => quoted(text),
            Token::Bytes(bytes) => quoted(&BASE64_STANDARD.encode(bytes)),
        };
        let text = if self.separate() && !text.starts_with('"') { quoted(&text) } else { text };
        self.into.extend_from_slice(text.as_bytes());
    }

    fn skip(&mut self, _: &str) {}
}

/// Reads a value as the type asks for it. So a decimal can be a `String`, and the key of a map can be a number.
struct Reader(Kind);

/// The members of an object.
struct Members {
    rest: std::vec::IntoIter<(String, Json)>,
    current: Option<(String, Json)>,
}

impl Members {
    fn of(members: Vec<(String, Json)>) -> Self {
        Self { rest: members.into_iter(), current: None }
    }
}

macro_rules! from_text {
    ($($method:ident => $visit:ident),+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match &self.0 {
                Kind::Number(text) | Kind::String(text) => match text.parse() {
                    Ok(value) => visitor.$visit(value),
                    Err(_) => self.deserialize_any(visitor),
                },
                _ => self.deserialize_any(visitor),
            }
        }
    )+};
}

impl<'de> Deserializer<'de> for Reader {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Kind::Null => visitor.visit_unit(),
            Kind::Bool(value) => visitor.visit_bool(value),
            Kind::Number(digits) => match (digits.parse(), digits.parse()) {
                (Ok(value), _) => visitor.visit_u64(value),
                (_, Ok(value)) => visitor.visit_i64(value),
                _ => visitor.visit_f64(digits.parse().map_err(Error::custom)?),
            },
            Kind::String(text) => visitor.visit_string(text),
            Kind::Array(items) => SeqDeserializer::new(items.into_iter().map(reader)).deserialize_any(visitor),
            Kind::Object(members) => visitor.visit_map(Members::of(members)),
        }
    }

    from_text! {
        deserialize_bool => visit_bool, deserialize_f32 => visit_f32, deserialize_f64 => visit_f64,
        deserialize_i8 => visit_i8, deserialize_i16 => visit_i16, deserialize_i32 => visit_i32,
        deserialize_i64 => visit_i64, deserialize_i128 => visit_i128,
        deserialize_u8 => visit_u8, deserialize_u16 => visit_u16, deserialize_u32 => visit_u32,
        deserialize_u64 => visit_u64, deserialize_u128 => visit_u128
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_string(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Kind::Number(digits) => visitor.visit_string(digits),
            other => Self(other).deserialize_any(visitor),
        }
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_byte_buf(visitor)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match &self.0 {
            Kind::String(text) => visitor.visit_byte_buf(BASE64_STANDARD.decode(text).map_err(Error::custom)?),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0 == Kind::Null { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    /// Protobuf gives the number of a value that the reader's schema lacks, which `#[serde(other)]` can take.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.0 {
            Kind::String(name) | Kind::Number(name) => visitor.visit_enum(name.into_deserializer()),
            Kind::Object(members) if members.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(Members::of(members)))
            }
            other => Self(other).deserialize_any(visitor),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any! { char unit unit_struct seq tuple tuple_struct map struct identifier }
}

fn reader(json: Json) -> Reader {
    Reader(json.kind)
}

impl IntoDeserializer<'_> for Reader {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> MapAccess<'de> for Members {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.current = self.rest.next();
        self.current.as_ref().map(|(name, _)| seed.deserialize(Reader(Kind::String(name.clone())))).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        let (name, value) = self.current.take().ok_or_else(|| Error::custom("a value is read before its key"))?;
        seed.deserialize(reader(value)).map_err(|error| Error::custom(format_args!("`{name}`: {error}")))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::{RngExt, SeedableRng};
    use serde::Deserialize;
    use serde_bytes::ByteBuf;

    use super::*;

    #[derive(Debug, Serialize, Deserialize)]
    enum Choice {
        Named,
        Wrapped(Vec<Option<u64>>),
        #[serde(other)]
        Other,
    }

    #[derive(Debug, Serialize, Deserialize)]
    struct Sample {
        floats: (f32, f64),
        bytes: ByteBuf,
        decimal: String,
        map: BTreeMap<i64, Choice>,
    }

    fn again(json: &str) -> Result<String, BoxError> {
        let mut bytes = Vec::new();
        encode(&decode::<Sample>(json.as_bytes())?, &mut bytes)?;
        Ok(String::from_utf8(bytes)?)
    }

    #[test]
    fn values_that_json_lacks_are_read_and_written_intact() {
        let json = r#"{"floats":["NaN","-Infinity"],"bytes":"AP8=","decimal":"0.1000000000000000000001","map":{"-9223372036854775808":"Named","1":{"Wrapped":[null,18446744073709551615]},"2":"Other"}}"#;
        assert_eq!(again(json).unwrap(), json);
        let numbers =
            json.replace(r#""0.1000000000000000000001""#, "0.1000000000000000000001").replace(r#""Other""#, "7");
        assert_eq!(again(&numbers).unwrap(), json);
        assert_eq!(decode::<Sample>(json.as_bytes()).unwrap().bytes, [0, 255]);
        let error = again(&json.replace("615", "616")).unwrap_err().to_string();
        assert!(error.starts_with("`map`: `1`: `Wrapped`: invalid type"), "{error}");
        assert!(encode(&BTreeMap::from([((1, 2), 3)]), &mut Vec::new()).is_err());
    }

    #[test]
    fn any_float_keeps_its_digits() {
        let mut random = rand::rngs::SmallRng::seed_from_u64(1);
        for _ in 0..2000 {
            let floats = (f32::from_bits(random.random()), f64::from_bits(random.random()));
            let sample = Sample { floats, bytes: ByteBuf::new(), decimal: String::new(), map: BTreeMap::new() };
            let mut bytes = Vec::new();
            encode(&sample, &mut bytes).unwrap();
            assert_eq!(format!("{:?}", decode::<Sample>(&bytes).unwrap().floats), format!("{floats:?}"));
        }
    }
}
