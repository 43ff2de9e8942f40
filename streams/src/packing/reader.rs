//! Builds a value from its tokens.

use serde::de::value::{BorrowedStrDeserializer, Error, MapAccessDeserializer};
use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};

use super::tokens::Token;

/// Most lists, maps and options within each other. Each takes some of the stack.
const DEPTH_MAX: usize = 256;

pub(super) fn read<T: DeserializeOwned>(tokens: &[Token<'_>]) -> Result<T, Error> {
    T::deserialize(&mut Reader { tokens, depth: 0 })
}

struct Reader<'de> {
    tokens: &'de [Token<'de>],
    depth: usize,
}

impl<'de> Reader<'de> {
    fn take(&mut self) -> Result<Token<'de>, Error> {
        self.tokens.split_off_first().copied().ok_or_else(|| Error::custom("the value ends too early"))
    }

    /// Takes the next token if it is this one.
    fn takes(&mut self, token: Token<'de>) -> bool {
        self.tokens.first() == Some(&token) && self.take().is_ok()
    }

    fn deeper<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if self.depth == DEPTH_MAX {
            return Err(Error::custom(format_args!("it is nested more than {DEPTH_MAX} times")));
        }
        self.depth += 1;
        let value = read(self);
        self.depth -= 1;
        value
    }

    /// Reads the content of a list or a map, and its end.
    fn items<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        let value = self.deeper(read)?;
        if self.takes(Token::End) { Ok(value) } else { Err(Error::custom("a list or map has too many items")) }
    }
}

/// Returns the reader of a list or map without items.
fn nothing<'de>() -> Reader<'de> {
    Reader { tokens: &[Token::End], depth: 0 }
}

/// Methods that give an empty value for a field that was skipped.
macro_rules! or_empty {
    ($($($method:ident)+ => $visit:ident($empty:expr);)+) => {$($(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            if self.takes(Token::Skipped) { visitor.$visit($empty) } else { self.deserialize_any(visitor) }
        }
    )+)+};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.take()? {
            Token::Unit | Token::Skipped => visitor.visit_unit(),
            Token::None => visitor.visit_none(),
            Token::Some => self.deeper(|reader| visitor.visit_some(reader)),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::U64(value) => visitor.visit_u64(value),
            Token::I64(value) => visitor.visit_i64(value),
            Token::U128(value) => visitor.visit_u128(value),
            Token::I128(value) => visitor.visit_i128(value),
            Token::F32(bits) => visitor.visit_f32(f32::from_bits(bits)),
            Token::F64(bits) => visitor.visit_f64(f64::from_bits(bits)),
            Token::Text(text) => visitor.visit_borrowed_str(text),
            Token::Bytes(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::List => self.items(|reader| visitor.visit_seq(reader)),
            Token::Map => self.items(|reader| visitor.visit_map(reader)),
            Token::End => Err(Error::custom("a list or map has too few items")),
        }
    }

    /// A later version of the program may have made a field optional.
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.takes(Token::None) || self.takes(Token::Skipped) {
            return visitor.visit_none();
        }
        self.takes(Token::Some);
        self.deeper(|reader| visitor.visit_some(reader))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.take()? {
            Token::Text(name) => visitor.visit_enum(BorrowedStrDeserializer::<Error>::new(name)),
            Token::Map => self.items(|reader| visitor.visit_enum(MapAccessDeserializer::new(reader))),
            other => Err(Error::custom(format_args!("{other:?} is no variant"))),
        }
    }

    or_empty! {
        deserialize_bool => visit_bool(false);
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 => visit_u64(0);
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 => visit_i64(0);
        deserialize_f32 deserialize_f64 => visit_f64(0.0);
        deserialize_str deserialize_string => visit_str("");
        deserialize_bytes deserialize_byte_buf => visit_bytes(&[]);
        deserialize_seq => visit_seq(nothing());
        deserialize_map => visit_map(nothing());
    }

    serde::forward_to_deserialize_any! { char unit unit_struct tuple tuple_struct struct identifier ignored_any }
}

impl<'de> SeqAccess<'de> for Reader<'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        if self.tokens.first() == Some(&Token::End) { Ok(None) } else { seed.deserialize(self).map(Some) }
    }
}

impl<'de> MapAccess<'de> for Reader<'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(self)
    }
}
