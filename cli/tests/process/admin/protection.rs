//! Tests that commands and their dry runs refuse to harm a protected topic.

use crate::daemon::Daemon;

#[test]
fn commands_and_dry_runs_change_nothing_until_the_protection_ends() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    broker.run(&["topic", "create", "free"]).ok();
    broker.run(&["topic", "create", "ledger", "-c", "flowstone.protected=true"]).ok();
    assert!(broker.run(&["topic", "describe", "ledger"]).text().contains("against deletion"));
    let exported = broker.run(&["export"]).text();
    assert!(exported.contains("flowstone.protected"), "{exported}");

    let says = ["`ledger` is protected"];
    for flag in ["--dry-run", "--yes"] {
        broker.run(&["topic", "delete", "free", "ledger", flag]).fails(1, &says);
        broker.run(&["topic", "trim", "ledger", "all", "end", flag]).fails(1, &says);
        broker.run(&["topic", "alter", "free", "ledger", "-c", "retention.ms=1", flag]).fails(1, &says);
        for (file, pruned) in [
            ("[topics]", "topics"),
            ("[topics.ledger]", "settings"),
            ("[topics.ledger]\nconfig.flowstone.protected = false\nconfig.retention.ms = 1", "settings"),
        ] {
            let applied = broker.feed(&["apply", "-f", "-", "--prune", pruned, flag], file.as_bytes());
            applied.fails(2, &["nothing was changed", "is protected"]);
        }
    }
    assert_eq!(broker.run(&["export"]).text(), exported);

    broker.feed(&["apply", "-f", "-"], b"[topics.ledger]\nconfig.flowstone.protected = false").ok();
    broker.run(&["cluster", "config", "set", "delete.topic.enable=false"]).ok();
    broker.run(&["topic", "delete", "ledger", "--dry-run"]).fails(1, &["delete.topic.enable=false"]);
    broker.run(&["cluster", "config", "unset", "delete.topic.enable"]).ok();
    broker.run(&["topic", "delete", "ledger", "--yes"]).ok();
}
