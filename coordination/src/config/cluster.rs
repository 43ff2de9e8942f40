//! The cluster's configuration: it applies to all brokers, can be changed while they run, and is stored in the
//! metadata.
//!
//! Settings that differ between brokers (addresses, memory) are in each broker's own file, which the broker reads when
//! it starts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{Error, ErrorCode};

use super::archive::{BACKUP_INTERVAL, BACKUP_RETENTION, INTERVALS, Interval, SWEEP_INTERVAL};
use super::autopilot;
use super::clock;
use super::log_level;
use super::parcels::{self, ParcelTimes};
use super::protection::{self, DELETE_TOPIC_ENABLE, PROTECTED};
use super::queue::{self, QueueConfigs};
use super::queue_defaults;
use super::topic::{self, TopicOverrides, inheritable_keys, topic_key};
use super::undelete;
use super::units::did_you_mean;
use crate::access::Mode;
use crate::limits::Limit;

/// Config key for the log level of all brokers. If it is unset, each broker uses the level in its configuration file.
const LOG_LEVEL: &str = "log.level";
/// Config key that sets whether brokers skip permission checks, only record violations, or deny requests. Its values
/// are the names of [`Mode`].
pub const SECURITY_ACCESS: &str = "security.access";
/// Config key for the name by which people tell the cluster from others.
pub const NAME: &str = "cluster.name";
const NAME_CHARS_MAX: usize = 64;
/// Config key for the rate at which each broker copies replicas. If it is unset, each broker uses its own key.
pub const COPY_LIMIT: &str = "limits.pull_bytes_per_second";
/// Config key for the number of partitions of a topic that is created without one.
pub const NUM_PARTITIONS: &str = "num.partitions";
/// Config key for the number of replicas of a topic that is created without one.
pub const REPLICATION_FACTOR: &str = "default.replication.factor";
/// Config keys that size new topics.
const SIZES: [&str; 2] = [REPLICATION_FACTOR, NUM_PARTITIONS];
/// Prefix of the keys for topic defaults.
pub const TOPIC: &str = "topic.";

/// Settings of the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterConfig {
    /// Values of the cluster's settings in canonical form, by key.
    settings: BTreeMap<String, String>,
    /// Defaults for topics: the settings that begin with `topic.`, by key without this prefix. Shared with all code
    /// that resolves topic configurations.
    topic_defaults: Arc<TopicOverrides>,
}

impl ClusterConfig {
    pub fn new(settings: BTreeMap<String, String>) -> Self {
        let defaults = settings.iter().filter_map(|(key, value)| Some((key.strip_prefix(TOPIC)?, value)));
        let defaults = defaults.map(|(key, value)| (key.to_owned(), value.clone())).collect();
        Self { topic_defaults: Arc::new(defaults), settings }
    }

    /// Returns a cluster configuration that contains only the given default settings for topics.
    pub fn of_topics(defaults: &TopicOverrides) -> Self {
        Self::new(defaults.iter().map(|(key, value)| (format!("{TOPIC}{key}"), value.clone())).collect())
    }

    pub fn settings(&self) -> &BTreeMap<String, String> {
        &self.settings
    }

    /// Returns the cluster's default settings for topics. The keys lack the prefix `topic.`.
    pub fn topic_defaults(&self) -> &Arc<TopicOverrides> {
        &self.topic_defaults
    }

    /// Returns the settings that a queue gets when a Kafka client creates it, by the queue's keys.
    pub fn queue_defaults(&self) -> QueueConfigs {
        let set = self.settings.iter();
        set.filter_map(|(key, value)| Some((queue_defaults::key_of(key)?.name.to_owned(), value.clone()))).collect()
    }

    /// Returns the cluster-wide log level; `None` if each broker uses the level in its own configuration file.
    pub fn log_level(&self) -> Option<&str> {
        self.settings.get(LOG_LEVEL).map(String::as_str)
    }

    /// Returns the cluster's name; `None` if it has none.
    pub fn name(&self) -> Option<&str> {
        self.settings.get(NAME).map(String::as_str)
    }

    /// Returns the value of the setting `security.access`. An unknown value, which a newer release may have written, is
    /// treated as `enforce`.
    pub fn access_mode(&self) -> Mode {
        self.settings.get(SECURITY_ACCESS).map_or(Mode::Open, |name| Mode::named(name).unwrap_or(Mode::Enforce))
    }

    /// Returns the number of partitions of a topic that is created without one.
    pub fn partitions(&self) -> i32 {
        self.settings.get(NUM_PARTITIONS).and_then(|count| count.parse().ok()).unwrap_or(1)
    }

    /// Returns the setting `default.replication.factor`; `None` if the number of brokers decides.
    pub fn replication_factor(&self) -> Option<u32> {
        self.settings.get(REPLICATION_FACTOR)?.parse().ok()
    }

    /// Returns the bytes per second that each broker may copy; `None` if its own configuration decides.
    pub fn copy_limit(&self) -> Option<u64> {
        self.settings.get(COPY_LIMIT)?.parse().ok()
    }

    /// Returns the cluster's value of a shared limit; `None` if each broker uses its own.
    pub fn limit(&self, limit: Limit) -> Option<usize> {
        self.settings.get(limit.name())?.parse().ok()
    }

    /// Returns the time between two backups.
    pub fn backup_interval(&self) -> Duration {
        self.interval(&BACKUP_INTERVAL)
    }

    /// Returns how long backups are kept.
    pub fn backup_retention(&self) -> Duration {
        self.interval(&BACKUP_RETENTION)
    }

    /// Returns the time between two sweeps of the archive.
    pub fn sweep_interval(&self) -> Duration {
        self.interval(&SWEEP_INTERVAL)
    }

    /// Returns the settings `parcels.*`.
    pub fn parcel_times(&self) -> ParcelTimes {
        ParcelTimes {
            gather: self.interval(&parcels::GATHER),
            deadline: self.interval(&parcels::DEADLINE),
            sweep_interval: self.interval(&parcels::SWEEP_INTERVAL),
        }
    }

    /// Returns the setting `undelete.window`; `None` if the cluster's own default applies.
    pub fn undelete_window(&self) -> Option<Duration> {
        self.settings.contains_key(undelete::WINDOW_KEY).then(|| self.interval(&undelete::WINDOW))
    }

    fn interval(&self, key: &Interval) -> Duration {
        key.value(self.settings.get(key.name))
    }

    /// Returns all cluster settings, sorted by key. Each item holds the key, its effective value, and whether it is set
    /// explicitly. The value of an unset `log.level` is empty. `security.access`, [`NAME`], `SIZES` and the defaults
    /// of queues are listed only if they are set.
    pub fn entries(&self) -> impl Iterator<Item = (String, &str, bool)> {
        let is_optional = |key: &str| {
            key == SECURITY_ACCESS
                || key == NAME
                || key == clock::IGNORED
                || key == COPY_LIMIT
                || key == DELETE_TOPIC_ENABLE
                || key.strip_prefix(TOPIC).is_some_and(topic::guard_values::is_guard)
                || Limit::set_by(key).is_some()
                || SIZES.contains(&key)
                || queue_defaults::key_of(key).is_some()
        };
        let mut listed: Vec<_> =
            keys().filter(|(key, _)| !is_optional(key) || self.settings.contains_key(key)).collect();
        listed.retain(|(key, _)| key != clock::CONFIRMATION);
        listed.sort_unstable();
        listed.into_iter().map(move |(key, default)| {
            let set = self.settings.get(&key).map(String::as_str);
            (key, set.unwrap_or(default), set.is_some())
        })
    }

    /// Compares the section `[topic]` of a broker's configuration file with the cluster's configuration. For each
    /// setting that differs, returns a message for the operator.
    pub fn differences(&self, section: &TopicOverrides) -> Vec<String> {
        let differences = section.iter().filter_map(|(key, own)| {
            let inherited = self.topic_defaults.get(key).map(String::as_str);
            let held = inherited.or_else(|| topic_key(key).map(|key| key.default))?;
            (held != own.as_str()).then(|| {
                format!(
                    "this broker's configuration has topic.{key} = `{own}`, but the cluster's value `{held}` applies; \
                     remove the key from the broker's configuration, or change the cluster's: flowstone cluster \
                     config set {TOPIC}{key}={own}"
                )
            })
        });
        differences.collect()
    }
}

/// Returns every key of the cluster's configuration with its default.
fn keys() -> impl Iterator<Item = (String, &'static str)> {
    let topics = inheritable_keys().map(|key| (format!("{TOPIC}{}", key.name), key.default));
    [(LOG_LEVEL.to_owned(), ""), (SECURITY_ACCESS.to_owned(), Mode::Open.as_str())]
        .into_iter()
        .chain(topics)
        .chain(autopilot::KEYS.iter().map(|key| (key.name.to_owned(), key.default)))
        .chain(SIZES.map(|key| (key.to_owned(), "")))
        .chain(INTERVALS.iter().chain(&parcels::INTERVALS).map(|key| (key.name.to_owned(), key.default)))
        .chain([(COPY_LIMIT.to_owned(), "")])
        .chain(Limit::ALL.iter().filter(|limit| limit.is_setting()).map(|limit| (limit.name().to_owned(), "")))
        .chain([(undelete::WINDOW_KEY.to_owned(), undelete::WINDOW.default)])
        .chain([(NAME.to_owned(), "")])
        .chain([(DELETE_TOPIC_ENABLE.to_owned(), "true")])
        .chain(clock::KEYS.map(|key| (key.to_owned(), "")))
        .chain(queue_defaults::keys().map(|key| (format!("{}{}", queue_defaults::PREFIX, key.name), key.default)))
}

/// Checks that `key` is a setting of the cluster.
///
/// # Errors
/// `INVALID_CONFIG` for an unknown key. The message names the most similar known key, or says that the key belongs in
/// the configuration file of each broker. `broker_keys` lists the keys that belong there.
pub fn check_key(key: &str, broker_keys: &[&str]) -> Result<(), Error> {
    topic::check_length(key, "")?;
    if keys().any(|(known, _)| known == key) {
        return Ok(());
    }
    let refuse = |text: String| Err(Error::new(ErrorCode::InvalidConfig, text));
    if key.strip_prefix(TOPIC).unwrap_or(key) == topic::KEY_INDEX {
        return Err(topic::key_index_as_default());
    }
    if key.strip_prefix(TOPIC).unwrap_or(key) == flowstone_protocol::partitioner::KEY_PARTITIONER {
        return Err(topic::partitioner_as_default());
    }
    if key.strip_prefix(TOPIC).unwrap_or(key) == PROTECTED {
        return Err(protection::as_default());
    }
    if key.strip_prefix(TOPIC).unwrap_or(key) == parcels::REPLICATION {
        return Err(parcels::as_default());
    }
    if super::validation::is_key(key.strip_prefix(TOPIC).unwrap_or(key)) {
        return Err(super::validation::as_default(key));
    }
    if key.strip_prefix(queue_defaults::PREFIX).unwrap_or(key) == queue::HOLD_BYTES {
        let text = "a hold cannot be a default, because any reader could then stop producers; set it for one queue: \
                    flowstone queue alter NAME --hold SIZE";
        return refuse(text.to_owned());
    }
    if broker_keys.contains(&key) {
        return refuse(format!(
            "`{key}` is a broker setting, not a cluster setting; set it in the brokers' files, and restart them"
        ));
    }
    let known: Vec<String> = keys().map(|(key, _)| key).collect();
    let meant = match topic_key(key) {
        Some(key) => Some(format!("{TOPIC}{}", key.name)),
        None => did_you_mean(key, known.iter().map(String::as_str)).map(str::to_owned),
    };
    let hint = match meant {
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("known are: {}", known.join(", ")),
    };
    refuse(format!("unknown cluster config `{key}`; {hint}"))
}

/// Checks a setting of the cluster, and returns its value in canonical form.
///
/// # Errors
/// `INVALID_CONFIG` for an unknown key, like [`check_key`], and for an invalid value.
pub fn canonical_value(key: &str, value: &str, broker_keys: &[&str]) -> Result<String, Error> {
    check_key(key, broker_keys)?;
    if let Some(key) = key.strip_prefix(TOPIC) {
        return topic::canonical_value(key, value);
    }
    if let Some(key) = queue_defaults::key_of(key) {
        return queue::canonical_value(key.name, value);
    }
    if key == SECURITY_ACCESS {
        return canonical_mode(value.trim());
    }
    if let Some(limit) = Limit::set_by(key) {
        return canonical_limit(limit, value.trim());
    }
    if key == COPY_LIMIT {
        return canonical_rate(value.trim());
    }
    if clock::is_key(key) {
        topic::check_length(key, value)?;
        return clock::canonical(key, value.trim());
    }
    if key == NAME {
        return canonical_name(value.trim());
    }
    if key == DELETE_TOPIC_ENABLE {
        topic::check_length(key, value)?;
        let invalid = |why| format!("cluster config {key} = `{}`: {why}", value.escape_debug());
        return topic::boolean(value.trim()).map_err(|why| Error::new(ErrorCode::InvalidConfig, invalid(why)));
    }
    if SIZES.contains(&key) {
        return canonical_size(key, value.trim());
    }
    if let Some(setting) = autopilot::Key::named(key) {
        topic::check_length(key, value)?;
        return setting.canonical(value.trim());
    }
    if key == undelete::WINDOW_KEY {
        topic::check_length(key, value)?;
        return undelete::WINDOW.canonical(value.trim());
    }
    if let Some(interval) = Interval::named(key).or_else(|| parcels::interval(key)) {
        topic::check_length(key, value)?;
        return interval.canonical(value.trim());
    }
    let level = value.trim();
    topic::check_length(key, level)?;
    let checked = match level {
        "" => {
            Err("the value is empty; to let each broker use its own level: flowstone cluster config unset log.level"
                .into())
        }
        level => log_level::parse(level).map(drop),
    };
    let invalid =
        |why: String| Error::new(ErrorCode::InvalidConfig, format!("cluster config {key} = `{level}`: {why}"));
    checked.map(|()| level.to_owned()).map_err(invalid)
}

fn canonical_limit(limit: Limit, value: &str) -> Result<String, Error> {
    let key = limit.name();
    topic::check_length(key, value)?;
    let number =
        if limit.counts_bytes() { super::units::parse_bytes(value).ok() } else { value.replace('_', "").parse().ok() };
    if let Some(number) = number.filter(|number| (1..=Limit::VALUE_MAX).contains(number)) {
        return Ok(number.to_string());
    }
    let text = format!(
        "cluster config {key} = `{}`: must be from 1 to {}; to let each broker use its own value: flowstone cluster \
         config unset {key}",
        value.escape_debug(),
        Limit::VALUE_MAX
    );
    Err(Error::new(ErrorCode::InvalidConfig, text))
}

fn canonical_rate(value: &str) -> Result<String, Error> {
    topic::check_length(COPY_LIMIT, value)?;
    let why = match super::units::parse_bytes(value) {
        Ok(0) => "must be above 0".to_owned(),
        Ok(bytes) => return Ok(bytes.to_string()),
        Err(why) => why,
    };
    Err(Error::new(ErrorCode::InvalidConfig, format!("cluster config {COPY_LIMIT}: {why}")))
}

fn canonical_name(name: &str) -> Result<String, Error> {
    let why = if name.is_empty() {
        format!("is empty; to remove the name: flowstone cluster config unset {NAME}")
    } else if name.chars().count() > NAME_CHARS_MAX {
        format!("has more than {NAME_CHARS_MAX} characters; shorten it")
    } else if name.contains(char::is_control) {
        "has a control character, such as a line break; remove it".to_owned()
    } else {
        return Ok(name.to_owned());
    };
    Err(Error::new(ErrorCode::InvalidConfig, format!("cluster config {NAME} {why}")))
}

fn canonical_size(key: &str, value: &str) -> Result<String, Error> {
    topic::check_length(key, value)?;
    // Kafka's protocol has 16 bits for a replication factor.
    let max = if key == REPLICATION_FACTOR { i16::MAX.into() } else { i32::MAX };
    match value.parse::<i32>() {
        Ok(count) if (1..=max).contains(&count) => Ok(count.to_string()),
        _ => Err(Error::new(
            ErrorCode::InvalidConfig,
            format!("cluster config {key} = `{}`: must be a number from 1 to {max}", value.escape_debug()),
        )),
    }
}

fn canonical_mode(name: &str) -> Result<String, Error> {
    topic::check_length(SECURITY_ACCESS, name)?;
    Mode::named(name).map(|mode| mode.as_str().to_owned()).ok_or_else(|| {
        let hint = match did_you_mean(name, Mode::ALL.map(Mode::as_str)) {
            Some(near) => format!("did you mean `{near}`?"),
            None => "write `open`, `observe` or `enforce`".to_owned(),
        };
        let message = format!("cluster config {SECURITY_ACCESS} = `{}`: unknown value; {hint}", name.escape_debug());
        Error::new(ErrorCode::InvalidConfig, message)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overrides(settings: &[(&str, &str)]) -> BTreeMap<String, String> {
        settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn entries_are_sorted_and_complete() {
        let config = ClusterConfig::new(overrides(&[("topic.flowstone.flush", "relaxed"), ("log.level", "debug")]));
        assert_eq!(**config.topic_defaults(), overrides(&[("flowstone.flush", "relaxed")]));
        assert_eq!(config.log_level(), Some("debug"));
        let entries: Vec<_> = config.entries().collect();
        let of_topics = inheritable_keys().filter(|key| !topic::guard_values::is_guard(key.name));
        let single = [LOG_LEVEL, undelete::WINDOW_KEY];
        let intervals = INTERVALS.len() + parcels::INTERVALS.len();
        assert_eq!(entries.len(), single.len() + autopilot::KEYS.len() + of_topics.count() + intervals);
        assert!(entries.is_sorted());
        let of =
            |key: &str| entries.iter().find(|(known, ..)| known == key).map(|(_, value, is_set)| (*value, *is_set));
        assert_eq!(of("topic.flowstone.flush"), Some(("relaxed", true)));
        assert_eq!(of("topic.retention.ms"), Some(("604800000", false)));
        assert_eq!(of("log.level"), Some(("debug", true)));
        assert!(ClusterConfig::default().entries().any(|entry| entry == ("log.level".to_owned(), "", false)));
        assert_eq!((of("backup.interval"), config.backup_interval().as_secs()), (Some(("5m", false)), 300));
        for (key, ..) in entries {
            assert_eq!(check_key(&key, &[]), Ok(()));
        }
    }

    #[test]
    fn differences_from_broker_section_are_reported() {
        let section =
            overrides(&[("flowstone.flush", "relaxed"), ("retention.ms", "604800000"), ("segment.ms", "500")]);
        assert!(ClusterConfig::of_topics(&section).differences(&section).is_empty(), "it bootstrapped the cluster");
        let config = ClusterConfig::of_topics(&overrides(&[("flowstone.flush", "quorum"), ("segment.ms", "500")]));
        let told = config.differences(&section);
        assert_eq!(told.len(), 1, "{told:?}");
        for part in
            ["topic.flowstone.flush = `relaxed`", "`quorum`", "cluster config set topic.flowstone.flush=relaxed"]
        {
            assert!(told[0].contains(part), "{part}: {told:?}");
        }
        assert!(config.differences(&TopicOverrides::new()).is_empty(), "an empty file has no differences");
    }

    #[test]
    fn interval_is_stored_without_a_fraction() {
        // Older releases parse the stored text, and know no fractions.
        assert_eq!(canonical_value("backup.interval", "1.5h", &[]).as_deref(), Ok("90m"));
    }

    #[test]
    fn invalid_keys_and_values_are_refused() {
        assert_eq!(canonical_value("topic.retention.ms", "7d", &[]).as_deref(), Ok("604800000"));
        assert_eq!(
            canonical_value("log.level", " info,flowstone_broker=debug ", &[]).as_deref(),
            Ok("info,flowstone_broker=debug")
        );
        let check = |key: &str, value: &str, part: &str| {
            let error = canonical_value(key, value, &["limits.open_files"]).expect_err(key);
            assert_eq!(error.code, ErrorCode::InvalidConfig);
            assert!(error.message.contains(part), "{key}={value}: {}", error.message);
        };
        check("topic.retention.mss", "1", "did you mean `topic.retention.ms`?");
        check("segment.ms", "1", "did you mean `topic.segment.ms`?");
        check("log.levle", "info", "did you mean `log.level`?");
        check("colour", "red", "known are: log.level, security.access, topic.cleanup.policy");
        check("security.access", "enforc", "did you mean `enforce`?");
        check("security.access", "true", "write `open`, `observe` or `enforce`");
        check("num.partition", "4", "did you mean `num.partitions`?");
        check("num.partitions", "0", "a number from 1");
        check("default.replication.factor", "40000", "from 1 to 32767");
        assert_eq!(canonical_value(NAME, " Zürich 2 ", &[]).as_deref(), Ok("Zürich 2"));
        assert_eq!(canonical_value(COPY_LIMIT, "2 KiB", &[COPY_LIMIT]).as_deref(), Ok("2048"));
        check(COPY_LIMIT, "0", "above 0");
        check(COPY_LIMIT, "fast", "not a size");
        assert_eq!(canonical_value("group.share.record.lock.duration.ms", "1m", &[]).as_deref(), Ok("60000"));
        check("group.share.delivery.count.limit", "0", "from 1 to 1000");
        check("group.flowstone.hold.bytes", "1GiB", "cannot be a default");
        check(NAME, " ", "unset cluster.name");
        check(NAME, "a\nb", "control character");
        check(NAME, &"ü".repeat(65), "more than 64");
        check("backup.interval", "999ms", "at least 1s");
        check("backup.retention", "5", "not a duration");
        check("archive.sweep_interval", "9999999w", "at most 36500d");
        check("limits.open_files", "5", "is a broker setting");
        check("topic.retention.ms", "soon", "not a duration");
        check("log.level", "", "unset log.level");
        check("log.level", "inof", "`inof` is not a log level");
        check("log.level", "info,=x=y", "write a level");
        check(&"x".repeat(10_000), "1", "longer than");
        check("log.level", &"x".repeat(10_000), "longer than");
    }
}
