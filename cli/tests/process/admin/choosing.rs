//! Tests a standby whose primary goes back in time, and `mirror choose`.

use crate::daemon::{Daemon, Setup};
use crate::running::{Running, flowstone};
use flowstone_test_support::blocking::until;
use flowstone_test_support::free_address;
use serde_json::{Value, json};
use std::path::PathBuf;
use tempfile::TempDir;

/// A whole standby, and the place of its primary.
struct Sites {
    folder: TempDir,
    standby: Daemon,
    standby_kafka: String,
    kafka: String,
    file: String,
}

impl Sites {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        std::fs::create_dir(folder.path().join("archive")).expect("created");
        let standby_kafka = free_address().to_string();
        let standby = Setup::new(&folder.path().join("standby")).set(&format!("listen.kafka={standby_kafka}")).start();
        let kafka = free_address().to_string();
        let file = folder.path().join("m.toml").to_str().expect("UTF-8").to_owned();
        let text = format!("name = 'm'\neverything = true\nfrom.kafka = '{kafka}'\nto.server = '{}'", standby.server);
        std::fs::write(&file, text).expect("written");
        Self { folder, standby, standby_kafka, kafka, file }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Starts a primary with the data in the folder `disk`.
    fn primary(&self, disk: &str) -> Daemon {
        let archive = format!("archive.url={}", self.path("archive").display());
        Setup::new(&self.path(disk)).set(&format!("listen.kafka={}", self.kafka)).set(&archive).start()
    }

    /// Starts a primary with two topics, a group, and a right of the user `former`.
    fn first_primary(&self) -> Daemon {
        let primary = self.primary("first");
        primary.run(&["topic", "create", "orders", "quiet"]).ok();
        primary.feed(&["produce", "orders"], b"1\n2\n").ok();
        primary.run(&["consume", "orders", "-g", "billing", "-n", "1"]).ok();
        primary.run(&["acl", "allow", "former", "read", "--topic", "orders"]).ok();
        primary
    }

    /// Copies the first primary's disk to the folder `older`, and starts that primary again.
    fn keep_older_disk(&self, primary: Daemon) -> Daemon {
        primary.stop();
        let copied = std::process::Command::new("cp").arg("-a").args([self.path("first"), self.path("older")]).status();
        assert!(copied.expect("cp runs").success());
        self.primary("first")
    }

    /// Starts a new primary from the last backup of the `lost` one.
    fn restore(&self, lost: Daemon, disk: &str) -> Daemon {
        let id = lost.run(&["archive", "status", "-o", "name"]).text();
        lost.kill();
        let restored = self.primary(disk);
        restored.run(&["cluster", "restore", id.trim()]).ok();
        restored
    }

    fn has_right(&self) -> bool {
        self.standby.run(&["acl", "list"]).text().contains("former")
    }

    /// Runs a copier until the standby's mirror is described in such a way that `holds` is true.
    fn copy_until(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let _copier = Running::start(&["mirror", "run", &self.file]);
        until(what, || {
            let mirror = self.standby.run(&["mirror", "list", "-o", "json"]).json()[0].clone();
            if holds(&mirror) { Ok(mirror) } else { Err(mirror.to_string()) }
        })
    }

    /// Copies all that the primary has now, and expects the right to be there or not.
    fn sync(&self, has_right: bool) {
        let now = std::time::UNIX_EPOCH.elapsed().expect("a time").as_millis() as i64;
        self.copy_until("a round", |mirror| {
            mirror["synced_at_ms"].as_i64() > Some(now) && self.has_right() == has_right
        });
    }

    fn verdict(&self) -> Value {
        self.copy_until("a verdict", |mirror| mirror["verdict"].is_object())["verdict"].take()
    }
}

fn back_up(primary: &Daemon) {
    primary.run(&["archive", "enable"]).ok();
    until("a complete backup", || {
        let backup = primary.run(&["backup", "create", "-o", "json"]);
        if backup.status.success() { Ok(()) } else { Err(backup.stderr) }
    });
}

fn revoke(primary: &Daemon) {
    primary.run(&["acl", "delete", "former", "read", "--topic", "orders"]).ok();
}

#[test]
fn older_disk_that_lacks_only_a_revocation_is_followed_once_it_is_chosen() {
    let sites = Sites::new();
    let primary = sites.keep_older_disk(sites.first_primary());
    revoke(&primary);
    sites.sync(false);
    let choose = |side: &str| flowstone(&["mirror", "choose", &sites.file, "--keep", side]);
    choose("standby").fails(1, &["nothing to choose"]);

    primary.kill();
    let _older = sites.primary("older");
    // No copier has seen the older disk yet.
    flowstone(&["mirror", "promote", &sites.file]).fails(1, &["another history", "--keep standby"]);
    let verdict = sites.verdict();
    assert!(verdict["only_source"].to_string().contains("former"), "{verdict}");
    assert_eq!((&verdict["only_standby"], &verdict["unknown"]), (&json!([]), &json!([])));
    assert!(!sites.has_right());

    choose("source").ok();
    sites.sync(true);
}

#[test]
fn last_topic_of_a_standby_with_a_verdict_goes_only_with_a_choice() {
    let sites = Sites::new();
    let primary = sites.keep_older_disk(sites.first_primary());
    revoke(&primary);
    primary.feed(&["produce", "orders"], b"3\n").ok();
    sites.sync(false);
    primary.kill();
    let _older = sites.primary("older");
    assert_eq!(sites.verdict()["topics_ahead"], json!(["orders"]));

    sites.standby.run(&["topic", "delete", "quiet"]).ok();
    sites.standby.run(&["topic", "delete", "orders"]).fails(1, &["revoked rights would return"]);
    flowstone(&["mirror", "choose", &sites.file, "--keep", "source"]).ok();
    sites.sync(true);
    assert_eq!(sites.standby.run(&["consume", "orders", "-e"]).text(), "1\n2\n");
}

#[test]
fn chosen_source_does_not_use_the_id_of_a_schema_that_it_has_lost_again() {
    let sites = Sites::new();
    let primary = sites.keep_older_disk(sites.first_primary());
    let register = |primary: &Daemon, subject: &str, schema: &[u8]| {
        let created = primary.feed(&["schema", "create", subject, "-", "--format", "avro", "-o", "json"], schema);
        created.json()["id"].as_i64().expect("an id")
    };
    let lost_id = register(&primary, "lost-value", b"\"int\"");
    revoke(&primary);
    sites.sync(false);
    primary.kill();
    let older = sites.primary("older");
    sites.verdict();

    let chosen = flowstone(&["mirror", "choose", &sites.file, "--keep", "source"]);
    assert!(chosen.stderr.contains("version 1 of subject lost-value stays at the standby"), "{}", chosen.stderr);
    chosen.ok();
    assert!(register(&older, "new-value", b"\"string\"") > lost_id);
    sites.sync(true);
    assert!(sites.standby.run(&["schema", "get", "new-value"]).text().contains("string"));
}

#[test]
fn restored_primary_is_followed_until_it_is_behind_and_is_frozen_if_the_standby_is_chosen() {
    let sites = Sites::new();
    let first = sites.first_primary();
    sites.sync(true);
    // The standby merely lags in this change.
    first.run(&["acl", "allow", "newer", "read", "--topic", "orders"]).ok();
    back_up(&first);
    let second = sites.restore(first, "second");
    sites.sync(true);

    back_up(&second);
    revoke(&second);
    second.feed(&["produce", "orders"], b"3\n").ok();
    second.run(&["consume", "orders", "-g", "billing", "-e"]).ok();
    second.feed(&["schema", "create", "orders-value", "-", "--format", "avro"], b"\"int\"").ok();
    sites.sync(false);
    let third = sites.restore(second, "third");
    assert_eq!(sites.verdict()["topics_ahead"], json!(["orders"]));
    let described = sites.standby.run(&["mirror", "describe", "m"]).text();
    for part in
        ["orders/0 at the offsets 2 to 2", "billing at offset 3", "subject orders-value", "former", "--keep source"]
    {
        assert!(described.contains(part), "{part}: {described}");
    }

    flowstone(&["mirror", "choose", &sites.file, "--keep", "standby", "--dry-run"]).ok();
    third.feed(&["produce", "quiet"], b"other\n").ok();
    flowstone(&["mirror", "choose", &sites.file, "--keep", "standby"]).ok();
    third.feed(&["produce", "quiet"], b"late\n").fails(1, &["frozen"]);
    sites.standby.feed(&["produce", "orders"], b"4\n").ok();
    assert_eq!(sites.standby.run(&["consume", "orders", "-g", "billing", "-e"]).text(), "4\n");
    assert!(!sites.has_right());

    let back = sites.path("back.toml");
    let from = &sites.standby_kafka;
    let to = &third.server;
    std::fs::write(&back, format!("name = 'back'\neverything = true\nfrom.kafka = '{from}'\nto.server = '{to}'"))
        .expect("written");
    flowstone(&["mirror", "reverse", back.to_str().expect("UTF-8")]).fails(3, &["restored", "an empty cluster"]);
}

#[test]
fn chosen_standby_gets_the_erasures_that_no_copier_has_repeated() {
    let sites = Sites::new();
    let primary = sites.first_primary();
    primary.feed(&["produce", "quiet", "-k", ":"], b"ada:Elm Road\n").ok();
    sites.sync(true);
    let primary = sites.keep_older_disk(primary);
    primary.feed(&["produce", "quiet", "-k", ":"], b"bob:Oak Road\ncy:Ash Road\n").ok();
    sites.sync(true);

    primary.kill();
    let older = sites.primary("older");
    older.run(&["key", "erase", "quiet", "ada", "--yes"]).ok();
    // Only the standby has this key.
    older.run(&["key", "erase", "quiet", "bob", "--yes"]).ok();
    flowstone(&["mirror", "choose", &sites.file, "--keep", "standby"]).ok();
    assert_eq!(sites.standby.run(&["consume", "quiet", "-e"]).text(), "Ash Road\n");
}

#[test]
fn choice_of_the_source_names_lost_erasures_and_refuses_before_it_deletes() {
    let sites = Sites::new();
    let primary = sites.first_primary();
    primary.feed(&["produce", "quiet", "-k", ":"], b"ada:Elm Road\n").ok();
    sites.sync(true);
    let primary = sites.keep_older_disk(primary);
    primary.feed(&["produce", "orders"], b"3\n").ok();
    primary.run(&["key", "erase", "quiet", "ada", "--yes"]).ok();
    sites.sync(true);
    sites.copy_until("the erasure", |_| !sites.standby.run(&["consume", "quiet", "-e"]).text().contains("Elm"));

    primary.kill();
    let _older = sites.primary("older");
    sites.copy_until("the stops", |mirror| mirror["verdict"].is_object() && mirror["partitions_stopped"] == 2);
    let described = sites.standby.run(&["mirror", "describe", "m"]).text();
    assert!(!described.contains("delete the topic at the destination"), "{described}");

    let choose = || flowstone(&["mirror", "choose", &sites.file, "--keep", "source"]);
    sites.standby.run(&["topic", "alter", "quiet", "-c", "flowstone.protected=true"]).ok();
    choose().fails(1, &["nothing was changed", "quiet"]);
    assert_eq!(sites.standby.run(&["consume", "orders", "-e"]).text(), "1\n2\n3\n");

    sites.standby.run(&["topic", "alter", "quiet", "-c", "flowstone.protected=false"]).ok();
    let chosen = choose();
    assert!(chosen.status.success(), "{}", chosen.stderr);
    assert!(chosen.stderr.contains("erasure(s) in quiet/0"), "{}", chosen.stderr);
}
