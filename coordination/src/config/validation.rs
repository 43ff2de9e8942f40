//! The topic settings with which the brokers check records against the schema registry, by Flowstone's names and by
//! Confluent's.

use std::collections::BTreeMap;

use flowstone_protocol::{Error, ErrorCode};

pub const KEY: &str = "flowstone.schema.key";
pub const VALUE: &str = "flowstone.schema.value";
pub const SUBJECTS: &str = "flowstone.schema.subjects";
pub const FORMATS: &str = "flowstone.schema.formats";
pub const CONFLUENT_KEY: &str = "confluent.key.schema.validation";
pub const CONFLUENT_VALUE: &str = "confluent.value.schema.validation";
pub const CONFLUENT_KEY_SUBJECTS: &str = "confluent.key.subject.name.strategy";
pub const CONFLUENT_VALUE_SUBJECTS: &str = "confluent.value.subject.name.strategy";

/// The settings that a topic lists only if it sets them. Tools copy every listed value, also to clusters that lack them.
pub const LISTED_IF_SET: [&str; 5] =
    [FORMATS, CONFLUENT_KEY, CONFLUENT_KEY_SUBJECTS, CONFLUENT_VALUE, CONFLUENT_VALUE_SUBJECTS];

/// Values of Flowstone's and of Confluent's settings of subjects, in the order of the variants of [`Subjects`].
pub(super) const SUBJECTS_NAMES: [&str; 3] = ["topic", "record", "topic-record"];
pub(super) const STRATEGIES: [&str; 3] = [
    "io.confluent.kafka.serializers.subject.TopicNameStrategy",
    "io.confluent.kafka.serializers.subject.RecordNameStrategy",
    "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy",
];

/// Returns whether `key` is one of these settings.
pub fn is_key(key: &str) -> bool {
    [KEY, VALUE, SUBJECTS].contains(&key) || LISTED_IF_SET.contains(&key)
}

/// Returns the error for one of these settings among the defaults of all topics.
pub(super) fn as_default(key: &str) -> Error {
    let text = format!(
        "`{key}` cannot be a default of all topics, because the topics that programs create for themselves would refuse \
         their records; set it for each topic that needs it"
    );
    Error::new(ErrorCode::InvalidConfig, text)
}

/// The subject that must have a record's schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subjects {
    /// `TOPIC-key` or `TOPIC-value`.
    Topic,
    /// The full name of the record's type.
    Record,
    /// `TOPIC-`, followed by the full name of the record's type.
    TopicRecord,
}

/// What a topic demands of its keys, or of its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Demand {
    /// Whether the bytes must also decode with their schema (`full`).
    pub decodes: bool,
    /// Whether decoded JSON must also satisfy its schema's `format` keywords.
    pub checks_formats: bool,
    pub subjects: Subjects,
    /// Name of the setting that makes this demand.
    pub setting: &'static str,
}

/// What a topic demands of its records. At least one field is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validation {
    pub key: Option<Demand>,
    pub value: Option<Demand>,
}

impl Validation {
    /// Returns the demands of a topic with these settings of its own; `None` if every record passes.
    pub(super) fn of(settings: &BTreeMap<String, String>) -> Option<Self> {
        let key = demand(settings, KEY, CONFLUENT_KEY, CONFLUENT_KEY_SUBJECTS);
        let value = demand(settings, VALUE, CONFLUENT_VALUE, CONFLUENT_VALUE_SUBJECTS);
        key.or(value).map(|_| Self { key, value })
    }

    /// Returns whether keys or values must be decoded.
    pub fn decodes(&self) -> bool {
        self.key.iter().chain(&self.value).any(|demand| demand.decodes)
    }
}

fn demand(
    settings: &BTreeMap<String, String>,
    own: &'static str,
    confluent: &'static str,
    strategy: &str,
) -> Option<Demand> {
    let get = |key: &str| settings.get(key).map(String::as_str);
    // The stricter setting counts, because tools that copy a topic set every listed value, and so also `none`.
    let setting = match get(own) {
        Some("id" | "full") => own,
        _ => (get(confluent) == Some("true")).then_some(confluent)?,
    };
    let subjects = match subjects_position(settings, strategy) {
        1 => Subjects::Record,
        2 => Subjects::TopicRecord,
        _ => Subjects::Topic,
    };
    Some(Demand { decodes: get(own) == Some("full"), checks_formats: get(FORMATS) == Some("check"), subjects, setting })
}

/// Returns the value that takes effect for `key`, which is one of the three settings of subjects. If keys and values
/// differ, [`SUBJECTS`] has both, with a comma between them.
pub(crate) fn subjects_in_effect(settings: &BTreeMap<String, String>, key: &str) -> String {
    if key != SUBJECTS {
        return STRATEGIES[subjects_position(settings, key)].to_owned();
    }
    let [of_keys, of_values] =
        [CONFLUENT_KEY_SUBJECTS, CONFLUENT_VALUE_SUBJECTS].map(|it| SUBJECTS_NAMES[subjects_position(settings, it)]);
    if of_keys == of_values { of_keys.to_owned() } else { format!("{of_keys},{of_values}") }
}

/// Returns a position in [`SUBJECTS_NAMES`] and [`STRATEGIES`]. Confluent's setting `strategy` replaces Flowstone's.
fn subjects_position(settings: &BTreeMap<String, String>, strategy: &str) -> usize {
    let position = |key: &str, names: [&str; 3]| {
        let value = settings.get(key)?;
        names.iter().position(|name| name == value)
    };
    position(strategy, STRATEGIES).or_else(|| position(SUBJECTS, SUBJECTS_NAMES)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(settings: &[(&str, &str)]) -> Option<Validation> {
        Validation::of(&settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect())
    }

    #[test]
    fn confluents_names_and_flowstones_give_one_demand() {
        assert_eq!(of(&[(VALUE, "none"), (CONFLUENT_KEY, "false"), (SUBJECTS, "record")]), None);
        let both = [
            (CONFLUENT_KEY, "true"),
            (CONFLUENT_KEY_SUBJECTS, STRATEGIES[2]),
            (VALUE, "full"),
            (CONFLUENT_VALUE, "false"),
            (SUBJECTS, "record"),
        ];
        let key = Some(Demand {
            decodes: false,
            checks_formats: false,
            subjects: Subjects::TopicRecord,
            setting: CONFLUENT_KEY,
        });
        let value = Some(Demand { decodes: true, checks_formats: false, subjects: Subjects::Record, setting: VALUE });
        assert_eq!(of(&both), Some(Validation { key, value }));
        assert!(of(&[(KEY, "none"), (CONFLUENT_KEY, "true")]).is_some());
    }
}
