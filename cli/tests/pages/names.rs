//! Tests that the configuration keys, environment variables, metrics and error codes in the documentation exist.

use crate::packages::{name, packages};
use crate::page::{Page, pages, root};
use flowstone_broker::Config;
use flowstone_protocol::ErrorCode;
use std::collections::BTreeSet;

/// Upper-case names in the documentation that could be mistaken for error codes: a placeholder, a Linux flag,
/// environment variables, a word of SQL and a constant.
const NO_CODES: [&str; 7] =
    ["DATA_DIR", "RWF_NOWAIT", "HTTPS_PROXY", "NO_PROXY", "READONLY_OVERRIDE", "TRY_CAST", "STATE_VERSION"];
/// Names of what a pipe keeps in PostgreSQL, which look like those of metrics. The first is left of `flowstone_NAME`.
const NO_METRICS: [&str; 4] = ["flowstone_", "flowstone_shop", "flowstone_positions", "flowstone_rejected"];
/// Fields in the examples of SQL, and a method of an app.
const NO_KEYS: [&str; 4] = ["struct.field", "o.customer", "p.id", "app.table_of"];
/// Kafka settings in the documentation that could be mistaken for Flowstone configuration keys.
const KAFKA_KEYS: [&str; 29] = [
    "__connect.errors.topic",
    "__dlq.errors.topic",
    "advertised.listeners",
    "auto.offset.reset",
    "auto.register.schemas",
    "normalize.schemas",
    "batch.size",
    "client.rack",
    "connect.name",
    "connect.type",
    "decimal.handling.mode",
    "delivery.count",
    "errors.deadletterqueue.group.enable",
    "flush.messages",
    "group.id",
    "group.protocol",
    "group.version",
    "linger.ms",
    "log.retention.ms",
    "max.poll.records",
    "max.request.size",
    "message.format.version",
    "metadata.recovery.strategy",
    "replica.selector.class",
    "schema.registry.url",
    "security.protocol",
    "share.version",
    "transaction.version",
    "use.latest.version",
];
/// Beginnings of other names that look like configuration keys: Kafka's security settings, a claim, a setting of Linux, example
/// topics, a placeholder, a field, the fields of a filter, and headers.
const OTHER_PREFIXES: [&str; 12] = [
    "sasl.",
    "realm_access.",
    "ssl.",
    "vm.",
    "orders.",
    "section.",
    "wait.",
    "key.",
    "value.",
    "header.",
    "flowstone.correction",
    "__dlq.errors.",
];
/// Properties of an Iceberg table.
const TABLE_PROPERTIES: [&str; 6] = [
    "flowstone.columns",
    "flowstone.folders",
    "flowstone.generation",
    "flowstone.progress",
    "write.data.path",
    "write.metadata.path",
];
/// Properties that an Iceberg catalog gives its clients.
const CATALOG_PROPERTIES: [&str; 1] = ["client.region"];
/// Endings of the file names in the documentation.
const FILE_ENDINGS: [&str; 12] =
    [".js", ".json", ".rs", ".toml", ".md", ".sock", "ca.crt", "ca.key", ".password", ".mjs", ".properties", ".proto"];
/// Configuration keys that exist only in the cluster-wide configuration, not in a broker's own configuration.
const CLUSTER_KEYS: [&str; 21] = [
    "parcels.gather",
    "parcels.deadline",
    "parcels.sweep_interval",
    "undelete.window",
    "delete.topic.enable",
    "clock.confirmation",
    "clock.ignored_brokers",
    "limits.share_sessions",
    "limits.share_session_partitions",
    "limits.share_member_bytes",
    "autopilot.mode",
    "autopilot.dead_after",
    "autopilot.disk_max",
    "autopilot.window",
    "cluster.name",
    "security.access",
    "num.partitions",
    "default.replication.factor",
    "backup.interval",
    "backup.retention",
    "archive.sweep_interval",
];
/// Settings of a topic for which a broker has no default.
const OWN_TOPIC_KEYS: [&str; 12] = [
    "flowstone.replication",
    "flowstone.protected",
    "flowstone.key.index",
    "flowstone.key.partitioner",
    "flowstone.schema.formats",
    "flowstone.schema.key",
    "flowstone.schema.subjects",
    "flowstone.schema.value",
    "confluent.key.schema.validation",
    "confluent.key.subject.name.strategy",
    "confluent.value.schema.validation",
    "confluent.value.subject.name.strategy",
];
/// Settings of a queue.
const QUEUE_KEYS: [&str; 14] = [
    "errors.deadletterqueue.copy.record.enable",
    "errors.deadletterqueue.topic.name",
    "flowstone.backoff.ms",
    "flowstone.deliver.erasures",
    "flowstone.drop.failed",
    "flowstone.hold.bytes",
    "flowstone.order",
    "flowstone.paused",
    "share.auto.offset.reset",
    "share.delivery.count.limit",
    "share.isolation.level",
    "share.partition.max.record.locks",
    "share.record.lock.duration.ms",
    "share.renew.acknowledge.enable",
];

/// Returns all keys of a broker's configuration.
pub(crate) fn settings() -> BTreeSet<String> {
    Config::dev("data", 0).explain().into_iter().map(|row| row.key).collect()
}

/// Returns whether `key` is a configuration key of a broker, of a topic, of a queue or of the cluster.
pub(crate) fn is_setting(settings: &BTreeSet<String>, key: &str) -> bool {
    let is_listed = CLUSTER_KEYS.contains(&key)
        || OWN_TOPIC_KEYS.contains(&key)
        || QUEUE_KEYS.contains(&key.strip_prefix("group.").unwrap_or(key));
    is_listed || settings.contains(key) || settings.contains(&format!("topic.{key}"))
}

/// Returns a page's inline code spans. Skips the first column of a table with the head "Kafka's name", because the
/// names in that column belong to Kafka, not to Flowstone.
fn own_names(page: &Page) -> Vec<&str> {
    let (prose, _) = page.parts();
    let mut is_kafkas = false;
    let own = prose.into_iter().map(move |line| {
        is_kafkas = line.starts_with("| Kafka's name |") || (is_kafkas && line.starts_with('|'));
        if is_kafkas { line.split_once(" | ").map_or("", |(_, own)| own) } else { line }
    });
    own.flat_map(|line| line.split('`').skip(1).step_by(2)).collect()
}

#[test]
fn configuration_keys_exist() {
    let settings = settings();
    let mut checked = 0;
    for page in pages() {
        for code in own_names(&page) {
            let key = code.split(['=', ' ']).next().unwrap_or_default();
            let is_word = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_lowercase() || c == '_');
            let is_other = KAFKA_KEYS.contains(&key)
                || NO_KEYS.contains(&key)
                || TABLE_PROPERTIES.contains(&key)
                || CATALOG_PROPERTIES.contains(&key)
                || OTHER_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
                || FILE_ENDINGS.iter().any(|ending| key.ends_with(ending));
            if key.contains('.') && key.split('.').all(is_word) && !is_other {
                assert!(is_setting(&settings, key), "{} names {key}, which does not exist", page.name);
                checked += 1;
            }
        }
    }
    assert!(checked > 150, "only {checked} keys were found");
}

#[test]
fn configuration_files_are_valid() {
    let sections = ["[node]", "[listen]", "[advertise]", "[cluster]", "[storage]", "[limits]", "[topic]", "[archive]"];
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("broker.toml");
    let mut checked = 0;
    for page in pages() {
        for block in page.parts().1.iter().filter(|block| block.language == "toml") {
            if block.lines.first().is_some_and(|line| sections.contains(line)) {
                std::fs::write(&file, block.lines.join("\n")).expect("written");
                Config::load(Some(&file), [], &[]).unwrap_or_else(|error| panic!("{}: {error}", page.name));
                checked += 1;
            }
        }
    }
    assert!(checked > 2, "only {checked} files were found");
}

#[test]
fn environment_variables_of_settings_exist() {
    let variable = |key: &String| {
        let (section, rest) = key.split_once('.').expect("a section");
        format!("FLOWSTONE_{section}__{rest}").replace('.', "_").to_uppercase()
    };
    let known: BTreeSet<String> = settings().iter().map(variable).collect();
    for page in pages() {
        let words = page.text.split(|c: char| !(c.is_ascii_uppercase() || c == '_'));
        for word in words.filter(|word| word.starts_with("FLOWSTONE_") && word.contains("__")) {
            assert!(known.contains(word) || word == "FLOWSTONE_SECTION__KEY", "{} names {word}", page.name);
        }
    }
}

/// Returns the metric names that a documentation page mentions in inline code. The names of `crates` look like
/// those of metrics, and are left out.
fn metrics<'a>(page: &'a Page, crates: &BTreeSet<String>) -> BTreeSet<&'a str> {
    let words =
        page.inline_code().into_iter().flat_map(|code| code.split(|c: char| !(c.is_ascii_lowercase() || c == '_')));
    words
        .filter(|word| word.starts_with("flowstone_") && !crates.contains(*word) && !NO_METRICS.contains(word))
        .collect()
}

#[test]
fn metrics_exist() {
    let crates = packages(&root().join("Cargo.toml")).iter().map(|package| name(package).replace('-', "_")).collect();
    let pages = pages();
    let reference = pages.iter().find(|page| page.name == "docs/operate/monitoring.md").expect("the page");
    // A test of the broker compares the metrics on this page with `/metrics`.
    let known = metrics(reference, &crates);
    for page in &pages {
        let unknown: Vec<_> = metrics(page, &crates).difference(&known).copied().collect();
        assert!(unknown.is_empty(), "{} names {unknown:?}, which docs/operate/monitoring.md does not have", page.name);
    }
}

#[test]
fn versions_of_kafka_apis_are_listed() {
    let pages = pages();
    let page = pages.iter().find(|page| page.name == "docs/start/coming-from-kafka.md").expect("the page");
    let listed: BTreeSet<&str> = page.text.split(['|', ',']).map(str::trim).collect();
    for api in flowstone_kafka::ApiKey::ALL {
        let (name, (first, last)) = (api.name(), api.versions().into_inner());
        let expected = if first == last { format!("{name} {first}") } else { format!("{name} {first}-{last}") };
        assert!(listed.contains(expected.as_str()), "docs/start/coming-from-kafka.md lacks `{expected}`");
    }
}

#[test]
fn error_codes_exist() {
    let codes = (0..1_000).filter_map(|number| ErrorCode::try_from(number).ok());
    let of_kafka = (-1..1_000).filter_map(|number| flowstone_kafka::ErrorCode(number).name());
    let codes: BTreeSet<&str> = codes.map(ErrorCode::as_str).chain(of_kafka).collect();
    let is_code = |word: &&str| {
        let has_form = word.chars().all(|c| c.is_ascii_uppercase() || c == '_');
        has_form && word.trim_matches('_').contains('_') && !word.starts_with("FLOWSTONE_")
    };
    for page in pages() {
        for code in page.inline_code().into_iter().filter(is_code) {
            assert!(codes.contains(code) || NO_CODES.contains(&code), "{} names {code}", page.name);
        }
    }
}
