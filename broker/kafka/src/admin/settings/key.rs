//! A setting that Kafka's clients can change: its names, where it is stored, and what is stored for a value.

use std::ops::RangeInclusive;
use std::sync::Once;

use flowstone_coordination::config::cluster::{self, TOPIC};
use flowstone_coordination::config::guards::Guard;
use flowstone_coordination::config::topic::{SEGMENT_MS_MIN, TopicKey, check_length};
use flowstone_coordination::config::{archive, given};
use flowstone_protocol::BrokerId;

use super::value::{ValueType, elements};

/// The resource for which a setting is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Topic,
    Broker(BrokerId),
    /// The defaults of all brokers.
    Cluster,
}

pub(super) struct Key {
    /// Name among the settings of a topic.
    pub(super) in_topic: Option<&'static str>,
    /// Name among the settings of brokers, which topics inherit.
    pub(super) in_broker: Option<&'static str>,
    pub(super) value_type: ValueType,
    /// Default value; `None` lists the setting only where it is set.
    pub(super) default: Option<&'static str>,
    pub(super) doc: &'static str,
    pub(super) effect: Effect,
}

/// What a Kafka setting changes in Flowstone.
pub(super) enum Effect {
    Topic(&'static TopicKey),
    /// The setting of the cluster with this name.
    Cluster(&'static str),
    /// Nothing. A number must still lie in Kafka's `range`. The first value that is not the default is `logged`.
    None {
        range: RangeInclusive<i64>,
        logged: Once,
    },
}

/// What is stored for a valid value.
pub(super) struct Checked {
    /// Canonical value of Flowstone's setting; `None` if the setting has no effect.
    pub(super) effective: Option<String>,
    /// Whether the client's text must be stored too, because it differs from the canonical value.
    pub(super) keeps_text: bool,
}

impl Key {
    pub(super) fn name(&self, place: Place) -> Option<&'static str> {
        if place == Place::Topic { self.in_topic } else { self.in_broker }
    }

    pub(super) fn has_effect(&self) -> bool {
        !matches!(self.effect, Effect::None { .. })
    }

    /// Returns whether this is a setting of the archive.
    pub(super) fn is_of_archive(&self) -> bool {
        self.in_topic.is_some_and(|name| archive::OF_TOPICS.contains(&name))
    }

    /// Returns the setting's key among the stored settings of the topic, or else of the cluster. Returns `None` if the
    /// setting cannot be set at `place`.
    pub(super) fn stored_name(&self, place: Place) -> Option<String> {
        let name = self.name(place)?;
        match (place, &self.effect) {
            (Place::Cluster, Effect::Topic(key)) => Some(format!("{TOPIC}{}", key.name)),
            (Place::Topic | Place::Cluster, _) => Some(name.to_owned()),
            (Place::Broker(id), Effect::None { .. }) => Some(given::of_broker(id, name)),
            (Place::Broker(_), _) => None,
        }
    }

    pub(super) fn guard(&self) -> Option<&'static Guard> {
        Guard::named(self.in_topic?)
    }

    /// Returns the key under which `place` stores the text of a guard that has no effect; `None` for other settings.
    pub(super) fn dormant_key(&self, place: Place) -> Option<String> {
        let name = self.guard().and(self.name(place))?;
        Some(match place {
            Place::Broker(id) => given::key_of(&given::of_broker(id, name)),
            Place::Topic | Place::Cluster => given::key_of(name),
        })
    }

    /// Returns the key under which `place` may hold the setting. Unlike [`Self::stored_name`], includes the cluster's
    /// defaults that Kafka's clients cannot set.
    pub(super) fn read_name(&self, place: Place) -> Option<String> {
        match (place, &self.effect) {
            (Place::Cluster, Effect::Topic(key)) => Some(format!("{TOPIC}{}", key.name)),
            _ => self.stored_name(place),
        }
    }

    /// Checks a value that a client has given, or returns why it is invalid. `is_text_stored` tells whether the resource
    /// stores given texts.
    pub(super) fn check(&self, text: &str, is_text_stored: bool) -> Result<Checked, String> {
        // Kafka's limit, which is the longest string of the protocol's older versions.
        if text.len() > i16::MAX as usize {
            return Err(format!("the value is longer than {} bytes, which is the limit", i16::MAX));
        }
        if self.has_effect() || self.value_type != ValueType::List {
            check_length("", text).map_err(|error| error.message)?;
        }
        let printed = self.value_type.printed(text);
        let effective = match &self.effect {
            Effect::None { range, logged } => {
                let value = printed?;
                self.check_without_effect(&value, range)?;
                if self.default != Some(&value) {
                    let name = self.in_topic.or(self.in_broker).unwrap_or_default();
                    logged.call_once(|| tracing::warn!("a Kafka client sets `{name}`. {}", self.doc));
                }
                return Ok(Checked { effective: None, keeps_text: is_text_stored });
            }
            Effect::Cluster(name) => cluster::canonical_value(name, text, &[]).map_err(|error| error.message)?,
            Effect::Topic(key) => {
                let value = match &printed {
                    Ok(value) => value.as_str(),
                    // Kafka's whole numbers may have a unit here, but no fraction.
                    Err(reason) if text.contains('.') => return Err((*reason).to_owned()),
                    Err(_) => text.trim(),
                };
                if let Some(nearest) = nearest_supported(key, value).filter(|_| is_text_stored) {
                    return Ok(Checked { effective: Some(nearest), keeps_text: true });
                }
                let parsed = key.parse(value);
                parsed.map_err(|why| printed.as_ref().err().map_or(why, |reason| (*reason).to_owned()))?
            }
        };
        // Clients could not parse a text that only Flowstone understands, such as `7d` or `COMPACT`.
        let is_kafka_value = printed.is_ok_and(|value| match self.value_type {
            ValueType::Text | ValueType::List => elements(&value).all(|word| elements(&effective).any(|it| it == word)),
            _ => true,
        });
        Ok(Checked { keeps_text: is_text_stored && is_kafka_value && text != effective, effective: Some(effective) })
    }

    fn check_without_effect(&self, value: &str, range: &RangeInclusive<i64>) -> Result<(), String> {
        let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        let is_replica = |text: &str| text.split_once(':').is_some_and(|(a, b)| is_number(a) && is_number(b));
        match (self.value_type, value.parse::<i64>()) {
            // The only lists without effect are those of throttled replicas.
            (ValueType::List, _) if value != "*" && !elements(value).all(|it| it.is_empty() || is_replica(it)) => {
                Err("write `*`, or a list of PARTITION:BROKER".to_owned())
            }
            (ValueType::Int | ValueType::Long, Ok(number))
                if !range.contains(&number) && self.default != Some(value) =>
            {
                Err(match number < *range.start() {
                    true => format!("Value must be at least {}", range.start()),
                    false => format!("Value must be no more than {}", range.end()),
                })
            }
            _ => Ok(()),
        }
    }
}

/// Returns the value that takes effect for one that Kafka allows and `key` does not; `None` for all other values.
fn nearest_supported(key: &TopicKey, value: &str) -> Option<String> {
    match (key.name, value.parse::<i64>()) {
        ("cleanup.policy", _) if value.is_empty() => Some(String::new()),
        ("max.message.bytes", Ok(0)) => Some("1".to_owned()),
        ("retention.bytes", Ok(..-1)) => Some("-1".to_owned()),
        ("segment.ms", Ok(ms @ 1..)) if ms.unsigned_abs() < SEGMENT_MS_MIN => Some(SEGMENT_MS_MIN.to_string()),
        _ => None,
    }
}
