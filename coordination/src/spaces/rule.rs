//! A rule of a space for its topics, such as `replicas>=3`.

use std::fmt;

use flowstone_protocol::{Error, ErrorCode};

use crate::config::archive::{AS_RETENTION, ENABLE, LOCAL_BYTES, LOCAL_MS};
use crate::config::topic::{self, TopicOverrides};
use crate::config::validation::{CONFLUENT_KEY_SUBJECTS, CONFLUENT_VALUE_SUBJECTS, SUBJECTS, subjects_in_effect};

const REPLICAS: &str = "replicas";
const PARTITIONS: &str = "partitions";
const RETENTION_MS: &str = "retention.ms";
const RETENTION_BYTES: &str = "retention.bytes";
/// The value of a setting that has no limit.
const ENDLESS: &str = "-1";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Comparison {
    Equal,
    AtLeast,
    AtMost,
}

impl Comparison {
    fn sign(self) -> &'static str {
        match self {
            Self::Equal => "=",
            Self::AtLeast => ">=",
            Self::AtMost => "<=",
        }
    }
}

/// A demand on one value of each topic in a space.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rule {
    key: String,
    comparison: Comparison,
    /// In canonical form.
    value: String,
}

/// All that rules read of a topic.
#[derive(Clone, Copy, Debug)]
pub struct TopicShape<'a> {
    pub partitions: usize,
    /// The lowest and the highest number of replicas among its partitions.
    pub replicas: (usize, usize),
    pub defaults: &'a TopicOverrides,
    pub overrides: &'a TopicOverrides,
}

impl TopicShape<'_> {
    /// Returns the value that takes effect, also where another setting decides it.
    fn setting(&self, key: &str) -> String {
        let value = topic::effective(self.defaults, self.overrides, key);
        match key {
            LOCAL_MS if value == AS_RETENTION => self.setting(RETENTION_MS),
            LOCAL_BYTES if value == AS_RETENTION => self.setting(RETENTION_BYTES),
            ENABLE => topic::is_archived(self.defaults, self.overrides).to_string(),
            SUBJECTS | CONFLUENT_KEY_SUBJECTS | CONFLUENT_VALUE_SUBJECTS => subjects_in_effect(self.overrides, key),
            _ => value.to_owned(),
        }
    }

    fn is_only_compacted(&self) -> bool {
        !topic::effective(self.defaults, self.overrides, "cleanup.policy").contains("delete")
    }
}

impl Rule {
    /// Parses `KEY=VALUE`, `KEY<=VALUE` or `KEY>=VALUE`. The value may have a unit, as in a topic's settings.
    ///
    /// # Errors
    /// `INVALID_CONFIG` for another form, an unknown key, an invalid value, or a bound on what is no number.
    pub fn parse(text: &str) -> Result<Self, Error> {
        topic::check_length(text, "")?;
        let invalid =
            |why: &str| Error::new(ErrorCode::InvalidConfig, format!("rule `{}`: {why}", text.escape_debug()));
        let mut rule = Self::split(text)
            .ok_or_else(|| invalid("write KEY=VALUE, KEY<=VALUE or KEY>=VALUE, as in `replicas>=3`"))?;
        rule.value = if [REPLICAS, PARTITIONS].contains(&rule.key.as_str()) {
            let count = rule.value.parse::<u32>().ok().filter(|count| *count > 0);
            count.ok_or_else(|| invalid("give a whole number from 1 on"))?.to_string()
        } else {
            topic::canonical_value(&rule.key, &rule.value).map_err(|error| invalid(&error.message))?
        };
        if [LOCAL_MS, LOCAL_BYTES].contains(&rule.key.as_str()) && rule.value == AS_RETENTION {
            return Err(invalid("-2 stands for another setting's value; give a number, or -1 for no limit"));
        }
        if rule.comparison != Comparison::Equal && magnitude(&rule.value).is_none() {
            return Err(invalid("the value is no number, so it has no bounds; write KEY=VALUE"));
        }
        Ok(rule)
    }

    /// Reads the parts of a rule without checking them. A stored rule stays valid if a later release is stricter.
    pub(super) fn split(text: &str) -> Option<Self> {
        let (left, value) = text.split_once('=')?;
        let (key, comparison) = match (left.strip_suffix('<'), left.strip_suffix('>')) {
            (Some(key), _) => (key, Comparison::AtMost),
            (_, Some(key)) => (key, Comparison::AtLeast),
            _ => (left, Comparison::Equal),
        };
        Some(Self { key: key.trim().to_owned(), comparison, value: value.trim().to_owned() })
    }

    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns whether both rules have the same key and comparison, so that a space can have only one of them.
    pub(super) fn replaces(&self, other: &Self) -> bool {
        self.key == other.key && self.comparison == other.comparison
    }

    /// Returns whether the value that this rule names breaks `other`. No topic could then keep both.
    pub(super) fn contradicts(&self, other: &Self) -> bool {
        self.key == other.key && other.distance_of(&self.value) > 0.0
    }

    /// Returns the topic's value if it breaks the rule.
    pub fn broken_by(&self, topic: &TopicShape<'_>) -> Option<String> {
        if self.key == RETENTION_MS && topic.is_only_compacted() {
            return None;
        }
        let value = match self.key.as_str() {
            PARTITIONS => topic.partitions.to_string(),
            REPLICAS => {
                let (fewest, most) = (topic.replicas.0.to_string(), topic.replicas.1.to_string());
                if self.distance_of(&most) > self.distance_of(&fewest) { most } else { fewest }
            }
            key => topic.setting(key),
        };
        (self.distance_of(&value) > 0.0).then_some(value)
    }

    /// Returns the value with which `after` breaks the rule, unless it is the value of `before` or closer to the rule.
    /// So a topic that is older than the rule can be mended step by step, and changed in other respects.
    pub fn broken_anew(&self, before: Option<&TopicShape<'_>>, after: &TopicShape<'_>) -> Option<String> {
        let value = self.broken_by(after)?;
        let earlier = before.and_then(|before| self.broken_by(before));
        let is_no_worse = earlier.is_some_and(|it| it == value || self.distance_of(&value) < self.distance_of(&it));
        (!is_no_worse).then_some(value)
    }

    /// Returns how far `value` is from keeping the rule; 0 if it keeps it.
    fn distance_of(&self, value: &str) -> f64 {
        if value == self.value {
            return 0.0;
        }
        let (Some(value), Some(wanted)) = (magnitude(value), magnitude(&self.value)) else { return f64::INFINITY };
        match self.comparison {
            Comparison::Equal => (value - wanted).abs(),
            Comparison::AtLeast => (wanted - value).max(0.0),
            Comparison::AtMost => (value - wanted).max(0.0),
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", self.key, self.comparison.sign(), self.value)
    }
}

fn magnitude(value: &str) -> Option<f64> {
    if value == ENDLESS { Some(f64::INFINITY) } else { value.parse().ok() }
}
