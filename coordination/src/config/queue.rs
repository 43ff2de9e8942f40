//! Settings of a queue: the keys of Kafka's share groups and Flowstone's own, with parsing, defaults and ranges.
//!
//! Values are stored as text in canonical form, like those of topics. Users may write durations with units (`30s`).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use flowstone_deliveries::OPEN_MAX;
use flowstone_protocol::{Error, ErrorCode, TopicName};

use super::topic::{boolean, check_length, milliseconds, one_of};
use super::units;

pub const COPIES_DEAD_RECORDS: &str = "errors.deadletterqueue.copy.record.enable";
pub const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
pub const BACKOFF: &str = "flowstone.backoff.ms";
pub const DELIVERS_ERASURES: &str = "flowstone.deliver.erasures";
pub const DROPS_FAILED: &str = "flowstone.drop.failed";
pub const HOLD_BYTES: &str = "flowstone.hold.bytes";
pub const ORDER: &str = "flowstone.order";
pub const PAUSED: &str = "flowstone.paused";
pub const STARTS_AT: &str = "share.auto.offset.reset";
pub const DELIVERIES_MAX: &str = "share.delivery.count.limit";
pub const ISOLATION: &str = "share.isolation.level";
pub const LOCKS_MAX: &str = "share.partition.max.record.locks";
pub const LOCK: &str = "share.record.lock.duration.ms";

/// Stores who has set the dead-letter topic. It is no setting: no user can set or see it. It lies among the settings
/// because these outlast a queue that Kafka's tools delete, and can come before the queue.
pub const LETTER_WRITER: &str = "internal.letter.writer";

const BY_DURATION: &str = "by_duration:";
const WITHOUT_EFFECT: &str = "Kafka's key. It is stored, and has no effect.";

/// The values that `CreateQueue` stores for keys that it is not given. The built-in defaults are Kafka's.
pub const OF_CREATION: [(&str, &str); 4] =
    [(COPIES_DEAD_RECORDS, "true"), (BACKOFF, "1000"), (STARTS_AT, "earliest"), (ISOLATION, "read_committed")];

/// The value that a queue stores when a Kafka client creates it, unless it or the cluster has another one.
pub const OF_SUBSCRIPTION: (&str, &str) = (ISOLATION, "read_committed");

/// The keys that a queue's description lists only where they are set.
pub const CONTROL_KEYS: [&str; 4] = [DELIVERS_ERASURES, DROPS_FAILED, HOLD_BYTES, PAUSED];

/// The keys that are set for a queue, with their values in canonical form.
pub type QueueConfigs = BTreeMap<String, String>;

/// Where a queue begins in the partitions of a topic that is added to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartsAt {
    /// At the log start.
    Earliest,
    /// At the end.
    Latest,
    /// At the first record that is at most this old.
    ByDuration(Duration),
}

/// Effective settings of a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueSettings {
    /// Time from a delivery or a renewal until the lock expires.
    pub lock: Duration,
    /// Number of deliveries after which a record that fails is given up.
    pub deliveries_max: u32,
    /// Maximum number of locked records in a partition.
    pub locks_max: usize,
    /// Wait after a record's first failure.
    pub backoff: Duration,
    /// Whether records with the same key are delivered one after another.
    pub is_ordered: bool,
    /// Whether the queue leaves out the records of open and aborted transactions.
    pub reads_committed: bool,
    pub starts_at: StartsAt,
    /// The topic for records that are given up. It need not exist.
    pub dead_letter_topic: Option<String>,
    /// Whether a dead letter has the record's key and value.
    pub copies_dead_records: bool,
    /// Whether the queue delivers nothing. Locked records can still be settled.
    pub is_paused: bool,
    /// The queue's own bound on the bytes of a partition from its oldest job on.
    pub hold_bytes: Option<u64>,
    /// Whether the queue sets no hold, and so holds its jobs up to the bounds of its topics.
    pub has_default_hold: bool,
    /// Whether a queue without a dead-letter topic drops the records that it gives up. If not, they stay open.
    pub drops_failed: bool,
    /// Whether the tombstones of erasures are jobs.
    pub delivers_erasures: bool,
}

/// Definition of one setting of queues.
#[derive(Debug)]
pub struct QueueKey {
    pub name: &'static str,
    /// In canonical form.
    pub default: &'static str,
    /// Description for the configuration reference.
    pub doc: &'static str,
    /// Returns a value in canonical form, or why it is invalid.
    canonical: fn(&str) -> Result<String, String>,
}

impl QueueKey {
    /// Returns whether the key exists only for Kafka's tools. A queue's description lists it only where it is set.
    pub fn is_only_for_kafka(&self) -> bool {
        self.doc == WITHOUT_EFFECT
    }
}

/// All settings of queues, sorted by name.
pub const QUEUE_KEYS: &[QueueKey] = &[
    QueueKey {
        name: COPIES_DEAD_RECORDS,
        default: "false",
        doc: "Whether a dead letter has the record's key and value. If not, it only says where the record is.",
        canonical: boolean,
    },
    QueueKey {
        name: DEAD_LETTER_TOPIC,
        default: "",
        doc: "Topic for records that are rejected, or have had their last delivery. Without one, they stay in the \
              queue.",
        canonical: topic_or_none,
    },
    QueueKey {
        name: BACKOFF,
        default: "0",
        doc: "Wait after a record's first failed delivery. It doubles with each further one, up to 15 minutes.",
        canonical: |value| duration_in(value, 0..=900_000),
    },
    QueueKey {
        name: DELIVERS_ERASURES,
        default: "false",
        doc: "Whether workers get the tombstone that an erasure writes for a key. It never becomes a dead letter.",
        canonical: boolean,
    },
    QueueKey {
        name: DROPS_FAILED,
        default: "false",
        doc: "Whether a queue without a dead-letter topic drops the records that are rejected, or have had their last \
              delivery, as Kafka does.",
        canonical: boolean,
    },
    QueueKey {
        name: HOLD_BYTES,
        default: "",
        doc: "A partition refuses producers once it has this many bytes from its oldest unfinished record on. That needs \
              `alter` on the queue's topics. With 0, retention and compaction do not wait for the queue. If it is not \
              set, they wait up to the topic's `flowstone.hold.overdue.bytes`.",
        canonical: |value| number_in(&units::parse_bytes(value)?.to_string(), 0..=i64::MAX as u64),
    },
    QueueKey {
        name: ORDER,
        default: "none",
        doc: "`key` delivers the records of one key one after another; `none` keeps no order. It is fixed while the \
              queue has a topic.",
        canonical: |value| one_of(value, &["none", "key"]),
    },
    QueueKey {
        name: PAUSED,
        default: "false",
        doc: "Whether the queue delivers nothing. Workers stay connected, and can settle the jobs that they have.",
        canonical: boolean,
    },
    QueueKey {
        name: "share.assignment.interval.ms",
        default: "1000",
        doc: WITHOUT_EFFECT,
        canonical: |value| duration_in(value, 0..=i32::MAX as u64),
    },
    QueueKey { name: "share.assignor.offload.enable", default: "true", doc: WITHOUT_EFFECT, canonical: boolean },
    QueueKey {
        name: STARTS_AT,
        default: "latest",
        doc: "Where the queue begins in a topic that is added to it: `earliest`, `latest`, or an age such as \
              `by_duration:PT1H`.",
        canonical: starts_at,
    },
    QueueKey {
        name: DELIVERIES_MAX,
        default: "5",
        doc: "Deliveries after which a record that fails is given up; 1 to 1000.",
        canonical: |value| number_in(value, 1..=1_000),
    },
    QueueKey {
        name: "share.heartbeat.interval.ms",
        default: "5000",
        doc: WITHOUT_EFFECT,
        canonical: |value| duration_in(value, 1..=i32::MAX as u64),
    },
    QueueKey {
        name: ISOLATION,
        default: "read_uncommitted",
        doc: "`read_committed` delivers a transaction's records only after its commit; `read_uncommitted` at once.",
        canonical: |value| one_of(value, &["read_committed", "read_uncommitted"]),
    },
    QueueKey {
        name: LOCKS_MAX,
        default: "2000",
        doc: "Records of one partition that may be locked at the same time; 1 to 20000.",
        canonical: |value| number_in(value, 1..=OPEN_MAX as u64),
    },
    QueueKey {
        name: LOCK,
        default: "30000",
        doc: "Time in which a worker must settle a record or renew its lock; 1 second to 1 hour.",
        canonical: |value| duration_in(value, 1_000..=3_600_000),
    },
    QueueKey { name: "share.renew.acknowledge.enable", default: "true", doc: WITHOUT_EFFECT, canonical: boolean },
    QueueKey {
        name: "share.session.timeout.ms",
        default: "45000",
        doc: WITHOUT_EFFECT,
        canonical: |value| duration_in(value, 1..=i32::MAX as u64),
    },
];

/// Returns the setting with this name.
///
/// # Errors
/// `INVALID_CONFIG` for an unknown name. The message names the most similar known setting.
pub fn known_key(name: &str) -> Result<&'static QueueKey, Error> {
    check_length(name, "")?;
    QUEUE_KEYS.iter().find(|key| key.name == name).ok_or_else(|| {
        let names = || QUEUE_KEYS.iter().filter(|key| !key.is_only_for_kafka()).map(|key| key.name);
        let hint = match units::did_you_mean(name, names()) {
            Some(near) => format!("did you mean `{near}`?"),
            None => format!("known are: {}", names().collect::<Vec<_>>().join(", ")),
        };
        Error::new(ErrorCode::InvalidConfig, format!("unknown queue config `{}`; {hint}", name.escape_debug()))
    })
}

/// Checks a setting, and returns its value in canonical form.
///
/// # Errors
/// `INVALID_CONFIG` for an unknown key or an invalid value.
pub fn canonical_value(key: &str, value: &str) -> Result<String, Error> {
    let (known, value) = (known_key(key)?, value.trim());
    let text = if value.len() > TopicName::BYTES_MAX {
        format!("queue config {key} has more than {} bytes, which is the limit", TopicName::BYTES_MAX)
    } else {
        match (known.canonical)(value) {
            Ok(canonical) => return Ok(canonical),
            Err(why) => format!("queue config {key} = `{}`: {why}", value.escape_debug()),
        }
    };
    Err(Error::new(ErrorCode::InvalidConfig, text))
}

/// Returns the value of a setting: the queue's own, or else the default.
pub fn effective<'a>(configs: &'a QueueConfigs, name: &str) -> &'a str {
    let default = || QUEUE_KEYS.iter().find(|key| key.name == name).map(|key| key.default);
    configs.get(name).map(String::as_str).or_else(default).unwrap_or_default()
}

impl QueueSettings {
    /// Returns the settings that canonical `configs` give; `None` if a value is malformed.
    pub fn of(configs: &QueueConfigs) -> Option<Self> {
        let value = |name| effective(configs, name);
        let hold_bytes: Option<u64> = configs.get(HOLD_BYTES).map(|bytes| bytes.parse()).transpose().ok()?;
        Some(Self {
            lock: Duration::from_millis(value(LOCK).parse().ok()?),
            deliveries_max: value(DELIVERIES_MAX).parse().ok()?,
            locks_max: value(LOCKS_MAX).parse().ok()?,
            backoff: Duration::from_millis(value(BACKOFF).parse().ok()?),
            is_ordered: value(ORDER) == "key",
            reads_committed: value(ISOLATION) == "read_committed",
            starts_at: match value(STARTS_AT) {
                "earliest" => StartsAt::Earliest,
                "latest" => StartsAt::Latest,
                other => StartsAt::ByDuration(iso_duration(other.strip_prefix(BY_DURATION)?)?),
            },
            dead_letter_topic: Some(value(DEAD_LETTER_TOPIC)).filter(|name| !name.is_empty()).map(str::to_owned),
            copies_dead_records: value(COPIES_DEAD_RECORDS) == "true",
            is_paused: value(PAUSED) == "true",
            hold_bytes: hold_bytes.filter(|bytes| *bytes > 0),
            has_default_hold: hold_bytes.is_none(),
            drops_failed: value(DROPS_FAILED) == "true",
            delivers_erasures: value(DELIVERS_ERASURES) == "true",
        })
    }

    /// Returns whether retention and compaction wait for the queue.
    pub fn holds_jobs(&self) -> bool {
        self.has_default_hold || self.hold_bytes.is_some()
    }
}

fn number_in(value: &str, range: RangeInclusive<u64>) -> Result<String, String> {
    let number = value.parse().ok().filter(|number: &u64| range.contains(number));
    number.map(|it| it.to_string()).ok_or_else(|| format!("must be a number from {} to {}", range.start(), range.end()))
}

fn duration_in(value: &str, range_ms: RangeInclusive<u64>) -> Result<String, String> {
    let [low, high] = [range_ms.start(), range_ms.end()].map(|ms| units::show_duration(Duration::from_millis(*ms)));
    number_in(&milliseconds(value)?, range_ms).map_err(|_| format!("must lie between {low} and {high}"))
}

fn topic_or_none(value: &str) -> Result<String, String> {
    if !value.is_empty() {
        TopicName::new(value).map_err(|why| why.to_string())?;
    }
    Ok(value.to_owned())
}

fn starts_at(value: &str) -> Result<String, String> {
    if value.strip_prefix(BY_DURATION).and_then(iso_duration).is_some() {
        return Ok(value.to_owned());
    }
    one_of(value, &["earliest", "latest"])
        .map_err(|_| "must be `earliest`, `latest`, or an age in ISO 8601 such as `by_duration:P1DT12H`".to_owned())
}

/// Parses `PnDTnHnMn.nS`, in either case. Each part may be missing, but not all. Parts of a millisecond are dropped.
fn iso_duration(text: &str) -> Option<Duration> {
    let text = text.to_ascii_uppercase();
    let parts = text.strip_prefix('P').filter(|parts| !parts.is_empty() && !parts.ends_with('T'))?;
    let (mut date, mut time) = parts.split_once('T').unwrap_or((parts, ""));
    let take = |rest: &mut &str, unit: char, unit_ms: u64| {
        let Some((number, after)) = rest.split_once(unit) else { return Some(0) };
        let (whole, fraction) = number.split_once(['.', ',']).filter(|_| unit == 'S').unwrap_or((number, ""));
        if !whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let fraction_ms: u64 = format!("{fraction:0<3.3}").parse().ok()?;
        let ms = whole.parse::<u64>().ok()?.checked_mul(unit_ms)?.checked_add(fraction_ms);
        *rest = after;
        ms
    };
    let parts_ms = [
        take(&mut date, 'D', 86_400_000)?,
        take(&mut time, 'H', 3_600_000)?,
        take(&mut time, 'M', 60_000)?,
        take(&mut time, 'S', 1_000)?,
    ];
    let ms = parts_ms.into_iter().try_fold(0, u64::checked_add)?;
    (date.is_empty() && time.is_empty() && i64::try_from(ms).is_ok()).then(|| Duration::from_millis(ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_sorted_and_their_defaults_canonical() {
        assert!(QUEUE_KEYS.is_sorted_by_key(|key| key.name));
        // No value stands for a hold that is not set.
        let keys = QUEUE_KEYS.iter().filter(|key| key.name != HOLD_BYTES);
        for (key, value) in keys.map(|key| (key.name, key.default)).chain(OF_CREATION) {
            assert_eq!(canonical_value(key, value).as_deref(), Ok(value), "{key}");
        }
        let settings = QueueSettings::of(&QueueConfigs::new()).expect("the defaults");
        assert_eq!((settings.lock.as_secs(), settings.deliveries_max, settings.locks_max), (30, 5, 2_000));
        assert!(settings.holds_jobs() && !settings.drops_failed);
        assert_eq!((settings.starts_at, settings.dead_letter_topic), (StartsAt::Latest, None));
    }

    #[test]
    fn values_become_canonical_or_are_refused() {
        let rows = [
            (LOCK, "1m", Some("60000")),
            (LOCK, "999", None),
            (LOCK, "61m", None),
            (BACKOFF, "16m", None),
            (DELIVERIES_MAX, "0", None),
            (HOLD_BYTES, "2MiB", Some("2097152")),
            (HOLD_BYTES, "-1", None),
            (LOCKS_MAX, "20001", None),
            (ORDER, " KEY ", Some("key")),
            (DEAD_LETTER_TOPIC, "a b", None),
            (STARTS_AT, "by_duration:pt1h", Some("by_duration:pt1h")),
            (STARTS_AT, "none", None),
            ("share.lock", "1s", None),
        ];
        for (key, value, want) in rows {
            assert_eq!(canonical_value(key, value).ok().as_deref(), want, "{key} = {value}");
        }
    }

    #[test]
    fn iso_durations_parse_and_mutated_ones_do_not_panic() {
        let ms = |text: &str| iso_duration(text).map(|duration| duration.as_millis());
        assert_eq!([ms("P1DT2H3M4.5S"), ms("PT0S"), ms("p2d")], [Some(93_784_500), Some(0), Some(172_800_000)]);
        for text in ["", "P", "PT", "P1DT", "P1H", "PT1D", "PT1M1H", "-PT1S", "PT-1S", "PT1.5H", "P999999999999999D"] {
            assert_eq!(ms(text), None, "{text}");
        }
        let valid = "P1DT2H3M4.5S";
        for at in 0..valid.len() {
            for letter in "PTDHMS.,9".chars() {
                ms(&format!("{}{letter}{}", &valid[..at], &valid[at + 1..]));
            }
            assert_eq!(ms(&format!("{}é{}", &valid[..at], &valid[at..])), None);
        }
    }
}
