//! Numbers and UUIDs that are stored as bytes, most significant first, as Kafka's serializers for Java write them.
//!
//! The console has the same rules in `web/console/src/pages/records/readings.js`.

/// A way to read bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    Short,
    Int,
    Long,
    Float,
    Double,
    Uuid,
}

/// Each type's name in a filter.
pub(crate) const TYPES: [(&str, Type); 7] = [
    ("short", Type::Short),
    ("int", Type::Int),
    ("integer", Type::Int),
    ("long", Type::Long),
    ("float", Type::Float),
    ("double", Type::Double),
    ("uuid", Type::Uuid),
];

/// The types that are assumed for bytes that are not text. Each has another length.
const GUESSED: [Type; 4] = [Type::Short, Type::Int, Type::Long, Type::Uuid];

impl Type {
    /// Returns `bytes` as text; `None` if this type has another length.
    pub(crate) fn read(self, bytes: &[u8]) -> Option<String> {
        Some(match self {
            Self::Short => i16::from_be_bytes(bytes.try_into().ok()?).to_string(),
            Self::Int => i32::from_be_bytes(bytes.try_into().ok()?).to_string(),
            Self::Long => i64::from_be_bytes(bytes.try_into().ok()?).to_string(),
            Self::Float => f32::from_be_bytes(bytes.try_into().ok()?).to_string(),
            Self::Double => f64::from_be_bytes(bytes.try_into().ok()?).to_string(),
            Self::Uuid => {
                let hex = format!("{:032x}", u128::from_be_bytes(bytes.try_into().ok()?));
                [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
            }
        })
    }

    /// Returns the only bytes that [`Self::read`] turns into `text`. Floating-point types give `None`, since they have
    /// two zeros.
    pub(crate) fn write(self, text: &str) -> Option<Vec<u8>> {
        let bytes = match self {
            Self::Short => text.parse::<i16>().ok()?.to_be_bytes().to_vec(),
            Self::Int => text.parse::<i32>().ok()?.to_be_bytes().to_vec(),
            Self::Long => text.parse::<i64>().ok()?.to_be_bytes().to_vec(),
            Self::Float | Self::Double => return None,
            Self::Uuid => u128::from_str_radix(&text.replace('-', ""), 16).ok()?.to_be_bytes().to_vec(),
        };
        (self.read(&bytes)? == text).then_some(bytes)
    }
}

/// Reads 2, 4 or 8 bytes as a whole number, and 16 as a UUID. Returns `None` for other lengths, and for text: UTF-8
/// without other control characters than tabs and line breaks.
pub fn guess(bytes: &[u8]) -> Option<String> {
    let is_text = |text: &str| text.chars().all(|letter| !letter.is_control() || "\t\n\r".contains(letter));
    if !matches!(bytes.len(), 2 | 4 | 8 | 16) || std::str::from_utf8(bytes).is_ok_and(is_text) {
        return None;
    }
    GUESSED.into_iter().find_map(|guessed| guessed.read(bytes))
}

/// Returns all bytes that [`guess`] turns into `text`.
pub fn guessed_as(text: &str) -> impl Iterator<Item = Vec<u8>> {
    GUESSED.into_iter().filter_map(move |guessed| guessed.write(text)).filter(|bytes| guess(bytes).is_some())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn bytes_that_are_not_text_are_read_by_their_length() {
        for (bytes, text) in [
            (&70_131_i64.to_be_bytes()[..], Some("70131")),
            (&i64::MIN.to_be_bytes(), Some("-9223372036854775808")),
            (&[0; 4], Some("0")),
            (&[0xff, 0xfe], Some("-2")),
            (&0xab_u128.to_be_bytes(), Some("00000000-0000-0000-0000-0000000000ab")),
            (b"12345678", None),
            ("ä\r\n".as_bytes(), None),
            (&[0; 3], None),
        ] {
            assert_eq!(guess(bytes).as_deref(), text, "{bytes:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn guessed_text_leads_back_to_its_bytes(all: [u8; 16], power in 1..=4) {
            let bytes = &all[..1_usize << power];
            if let Some(text) = guess(bytes) {
                prop_assert!(guessed_as(&text).any(|found| found == bytes));
                prop_assert!(guessed_as(&text).all(|found| guess(&found).as_ref() == Some(&text)));
            }
        }
    }
}
