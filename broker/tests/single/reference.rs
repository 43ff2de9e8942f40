//! Tests that the documentation for operators matches the code. The keys in `docs/reference/configuration.md` are generated from
//! the code's tables, `docs/reference/errors.md` has a row for every error code, and `docs/operate/monitoring.md` contains every metric.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::PathBuf;

use flowstone_broker::config::KEYS;
use flowstone_coordination::config::topic::TOPIC_KEYS;
use flowstone_protocol::ErrorCode;

use crate::single::http::get;
use crate::single::world::*;

fn page(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs").join(name)
}

fn text_of(name: &str) -> String {
    std::fs::read_to_string(page(name)).expect("readable")
}

fn reference() -> String {
    let mut text = String::from("\n## Broker\n\n| key | default | what it does |\n|---|---|---|\n");
    let shown = |value: &str| if value.is_empty() { String::new() } else { format!("`{value}`") };
    for key in KEYS {
        writeln!(text, "| `{}` | {} | {} |", key.name, shown(key.default), key.doc).expect("text");
    }
    text.push_str("\n## Topics\n\n| key | default | what it does |\n|---|---|---|\n");
    for key in TOPIC_KEYS {
        writeln!(text, "| `{}` | {} | {} |", key.name, shown(key.default), key.doc).expect("text");
    }
    text
}

/// Checks that the page `name` ends with `wanted`, which the test `test` has made. `UPDATE_DOCS` writes the page.
pub(super) fn check_generated(name: &str, test: &str, wanted: &str) {
    let (text, mark) = (text_of(name), format!("<!-- What follows is written by the test `{test}`. -->\n"));
    let (before, after) = text.split_once(&mark).expect("the mark");
    if after != wanted {
        let updates = std::env::var_os("UPDATE_DOCS").is_some();
        assert!(updates, "docs/{name} is old: run this test with UPDATE_DOCS=1, and look at what changed");
        std::fs::write(page(name), format!("{before}{mark}{wanted}")).expect("written");
    }
}

#[test]
fn the_reference_is_the_code() {
    check_generated("reference/configuration.md", "the_reference_is_the_code", &reference());
}

#[test]
fn every_error_code_has_one_row_with_its_kind() {
    let text = text_of("reference/errors.md");
    let codes: Vec<ErrorCode> = (0..200).filter_map(|number| ErrorCode::try_from(number).ok()).collect();
    assert!(codes.len() > 50, "{codes:?}");
    for code in codes {
        let rows: Vec<&str> = text.lines().filter(|line| line.starts_with(&format!("| `{code}` |"))).collect();
        let [row] = rows[..] else { panic!("docs/reference/errors.md has {} rows for {code}", rows.len()) };
        assert!(row.starts_with(&format!("| `{code}` | {} |", code.kind())), "its kind is {}: {row}", code.kind());
    }
}

#[tokio::test]
async fn metrics_and_their_documentation_agree() {
    let mut world = World::new().await;
    let topic = world.create("orders", 1).await;
    world.produce(&topic, 0, batch(&["x"])).await.expect("stored");
    world.produce(&topic, 9, batch(&["x"])).await.expect_err("no such partition");
    let (_, metrics) = get(world.broker.admin_addr, "/metrics").await;
    let text = text_of("operate/monitoring.md");
    let words = text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_'));
    let mut documented: BTreeSet<&str> = words.filter(|word| word.starts_with("flowstone_")).collect();
    // These metrics have no values if there is no consumer group. The tests of groups check them.
    assert!(documented.remove("flowstone_group_lag"), "{documented:?}");
    assert!(documented.remove("flowstone_group_lag_seconds"), "{documented:?}");
    // The tests of Kafka's protocol check these.
    documented.retain(|name| !name.starts_with("flowstone_kafka_"));
    // These have values only with a mirror, or in a copier. The tests of mirroring check them.
    documented.retain(|name| !name.starts_with("flowstone_mirror_"));
    // Only the writer of a table has these. Its tests check them.
    documented.retain(|name| !name.starts_with("flowstone_table_"));
    // Only the runner of a pipe has these. Its tests check them.
    documented.retain(|name| !name.starts_with("flowstone_pipe_"));
    // These have values only with a queue. The tests of queues check them.
    documented.retain(|name| !name.starts_with("flowstone_queue_"));
    // These have values only with a space. The tests of spaces and of usage check them.
    documented.retain(|name| !name.starts_with("flowstone_space_"));
    // These need a registry or a refused record. The tests of validation check them.
    for name in ["records_refused_total", "subjects", "versions", "bytes"] {
        assert!(documented.remove(format!("flowstone_schema_{name}").as_str()), "{name}");
    }
    // This metric exists only with TLS. The tests of TLS check it.
    assert!(documented.remove("flowstone_tls_certificate_expiry_days"), "{documented:?}");
    // Only Linux tells these.
    if flowstone_platform::IS_PORTABLE {
        for name in ["resident_bytes", "virtual_bytes", "threads", "start_time_seconds"] {
            assert!(documented.remove(format!("flowstone_process_{name}").as_str()), "{name}");
        }
    }
    let series = metrics.lines().filter(|line| !line.starts_with('#'));
    let names = series.map(|line| line.split(['{', ' ']).next().unwrap_or_default());
    // A histogram is written under three names.
    let names =
        names.map(|name| ["_bucket", "_sum", "_count"].iter().find_map(|end| name.strip_suffix(end)).unwrap_or(name));
    // Most of these exist only with an archive. The test of the dashboard checks them.
    let of_archive = |name: &str| name.starts_with("flowstone_archive_") || name.starts_with("flowstone_backup_");
    // These appear when the controller has planned or acted. The tests of the autopilot check them.
    let of_autopilot = |name: &str| name.starts_with("flowstone_autopilot_") || name.ends_with("_in_maintenance");
    let is_checked_here = |name: &&str| !name.is_empty() && !of_archive(name) && !of_autopilot(name);
    documented.retain(is_checked_here);
    let existing: BTreeSet<&str> = names.filter(is_checked_here).collect();
    assert!(existing.len() > 50, "{existing:?}");
    let wrong: Vec<&&str> = existing.symmetric_difference(&documented).collect();
    assert!(wrong.is_empty(), "only in /metrics, or only in docs/operate/monitoring.md: {wrong:?}");
    world.stop().await;
}
