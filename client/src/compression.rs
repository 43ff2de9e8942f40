//! Compression codecs of record batches.

use std::fmt;
use std::str::FromStr;

/// A compression codec of record batches, as in Kafka. No codecs will be added, so a `match` needs no wildcard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Compression {
    /// No compression.
    #[default]
    None,
    /// Gzip: compresses well, but slowly. Supports compression levels 1 to 9.
    Gzip,
    /// Snappy: compresses fast. Has no configurable compression level.
    Snappy,
    /// LZ4: compresses fast. Has no configurable compression level.
    Lz4,
    /// Zstandard: compresses well and rather fast. Supports compression levels -7 to 22.
    Zstd,
}

impl Compression {
    /// All compression codecs.
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// Returns the codec's name, as used in configurations.
    pub const fn as_str(self) -> &'static str {
        self.to_protocol().as_str()
    }

    pub(crate) const fn to_protocol(self) -> flowstone_protocol::Compression {
        match self {
            Self::None => flowstone_protocol::Compression::None,
            Self::Gzip => flowstone_protocol::Compression::Gzip,
            Self::Snappy => flowstone_protocol::Compression::Snappy,
            Self::Lz4 => flowstone_protocol::Compression::Lz4,
            Self::Zstd => flowstone_protocol::Compression::Zstd,
        }
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Error returned when parsing a string that names no [`Compression`] codec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownCompression(String);

impl fmt::Display for UnknownCompression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "unknown compression {:?}: use none, gzip, snappy, lz4 or zstd", self.0)
    }
}

impl std::error::Error for UnknownCompression {}

impl FromStr for Compression {
    type Err = UnknownCompression;

    fn from_str(text: &str) -> Result<Self, UnknownCompression> {
        Self::ALL.into_iter().find(|codec| codec.as_str() == text).ok_or_else(|| UnknownCompression(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codecs_have_the_protocols_names() {
        for codec in Compression::ALL {
            assert_eq!(codec.to_string().parse(), Ok(codec));
            assert_eq!(codec.to_protocol().as_str(), codec.as_str());
        }
        assert!("best".parse::<Compression>().unwrap_err().to_string().contains("zstd"));
    }
}
