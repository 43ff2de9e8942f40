//! Random messages for tests.

use bytes::Bytes;
use bytestring::ByteString;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use uuid::Uuid;

use crate::ErrorCode;
use crate::wire::Field;

/// Generates random field values for one version of a Kafka message.
pub(crate) struct Source {
    rng: StdRng,
    version: i16,
    /// Whether the current field may be null in this version.
    nullable: bool,
    /// Maximum length of a random byte array. Random strings are at most a tenth as long.
    bytes_max: usize,
}

/// A structure that can be filled with random fields.
pub(crate) trait RandomFields {
    /// Returns a structure with random fields. Fields that the version lacks have their default values.
    fn random_fields(source: &mut Source) -> Self;
}

pub(crate) trait Random {
    fn random(source: &mut Source) -> Self;
}

impl Source {
    pub(crate) fn new(seed: u64, version: i16, bytes_max: usize) -> Self {
        Self { rng: StdRng::seed_from_u64(seed), version, nullable: false, bytes_max }
    }

    pub(crate) fn field<T: Random>(&mut self, slot: &mut T, field: &Field) {
        if field.versions.contains(self.version) {
            self.nullable = field.nullable.contains(self.version);
            *slot = T::random(self);
        }
    }
}

impl<T: RandomFields> Random for T {
    fn random(source: &mut Source) -> Self {
        T::random_fields(source)
    }
}

macro_rules! numbers {
    ($($type:ty)*) => { $(
        impl Random for $type {
            fn random(source: &mut Source) -> Self {
                source.rng.random()
            }
        }
    )* };
}

numbers! { bool i8 i16 u16 i32 i64 f64 }

impl Random for ErrorCode {
    fn random(source: &mut Source) -> Self {
        Self(source.rng.random())
    }
}

impl Random for Uuid {
    fn random(source: &mut Source) -> Self {
        Self::from_bytes(source.rng.random())
    }
}

impl Random for ByteString {
    fn random(source: &mut Source) -> Self {
        let length = source.rng.random_range(0..=source.bytes_max / 10);
        (0..length).map(|_| ['a', '.', '"', 'é', '字'][source.rng.random_range(0..5)]).collect::<String>().into()
    }
}

impl Random for Bytes {
    fn random(source: &mut Source) -> Self {
        let length = source.rng.random_range(0..=source.bytes_max);
        (0..length).map(|_| source.rng.random::<u8>()).collect()
    }
}

impl<T: Random> Random for Option<T> {
    fn random(source: &mut Source) -> Self {
        if source.nullable && source.rng.random_ratio(1, 4) { None } else { Some(T::random(source)) }
    }
}

impl<T: Random> Random for Vec<T> {
    fn random(source: &mut Source) -> Self {
        let length = source.rng.random_range(0..=2);
        (0..length).map(|_| T::random(source)).collect()
    }
}
