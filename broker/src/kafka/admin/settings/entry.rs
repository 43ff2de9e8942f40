//! Builds the entry that describes one setting in a `DescribeConfigs` response.

use bytestring::ByteString;
use flowstone_kafka::messages::{DescribeConfigsResourceResult, DescribeConfigsSynonym};

pub(super) type Entry = DescribeConfigsResourceResult;

/// Type of a setting, with its number in Kafka's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueType {
    Boolean = 1,
    Text = 2,
    Int = 3,
    Short = 4,
    Long = 5,
    Double = 6,
    List = 7,
}

impl ValueType {
    /// Returns whether `value` has this type.
    pub(super) fn accepts(self, value: &str) -> bool {
        match self {
            Self::Boolean => value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false"),
            Self::Int => value.parse::<i32>().is_ok(),
            Self::Short => value.parse::<i16>().is_ok(),
            Self::Long => value.parse::<i64>().is_ok(),
            Self::Double => value.parse::<f64>().is_ok(),
            Self::Text | Self::List => true,
        }
    }

    /// Caps `value` at the maximum of this Kafka type (int or long), because clients would fail to parse a larger
    /// number.
    fn fit(self, value: &str) -> ByteString {
        match (self, value.parse::<u128>()) {
            (Self::Int, Ok(number)) if i32::try_from(number).is_err() => i32::MAX.to_string().into(),
            (Self::Long, Ok(number)) if i64::try_from(number).is_err() => i64::MAX.to_string().into(),
            _ => value.into(),
        }
    }
}

/// Where a setting's value comes from. Each variant's number is its config source code in Kafka's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Topic = 1,
    Cluster = 3,
    BrokerFile = 4,
    Default = 5,
}

/// Builds the `DescribeConfigs` entry for a setting. `sources` lists the places where the setting can be set, highest
/// precedence first. Each element holds the place, the setting's name there, and its value there, if any.
pub(super) fn entry(
    name: &'static str,
    value_type: ValueType,
    doc: &'static str,
    sources: &[(Source, &'static str, Option<&str>)],
) -> Entry {
    let synonyms = sources.iter().filter_map(|&(source, name, value)| {
        let (name, value) = (ByteString::from_static(name), Some(value_type.fit(value?)));
        Some(DescribeConfigsSynonym { name, value, source: source as i8 })
    });
    let synonyms: Vec<_> = synonyms.collect();
    Entry {
        name: ByteString::from_static(name),
        value: synonyms.first().and_then(|first| first.value.clone()),
        read_only: false,
        config_source: synonyms.first().map_or(Source::Default as i8, |first| first.source),
        is_sensitive: false,
        synonyms,
        config_type: value_type as i8,
        documentation: Some(ByteString::from_static(doc)),
    }
}
