//! Tests the commands that undo deletions, and what other commands say about them.

use crate::daemon::{Daemon, Setup};
use crate::running::{Ended, flowstone};
use flowstone_test_support::blocking::until;
use tempfile::TempDir;

/// A broker of a new cluster, with one record in the topic `orders`.
struct Site {
    broker: Daemon,
    folder: TempDir,
}

impl Site {
    fn new() -> Site {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let site = Site { broker: Daemon::start(&folder.path().join("data")), folder };
        site.run("topic create orders").ok();
        site.broker.feed(&["produce", "orders"], b"apples\n").ok();
        site
    }

    /// Makes the next job of the queue `mail` a dead letter, and waits until the topic `dead` has `letters`.
    #[track_caller]
    fn reject(&self, letters: &str) {
        let server = &self.broker.server;
        flowstone(&["queue", "work", "mail", "--server", server, "-n", "1", "--", "sh", "-c", "exit 65"]).ok();
        until("the dead letter", || (self.letters() == letters).then_some(()));
    }

    #[track_caller]
    fn letters(&self) -> String {
        self.run("consume dead -e -f %v").text()
    }

    /// Returns a site whose queue `mail` has given up the job `ann:pears` of the topic `jobs`.
    fn with_dead_letter() -> Site {
        let site = Site::new();
        site.run("topic create dead -p 1").ok();
        site.run("topic create jobs -p 1").ok();
        site.run("queue create mail --topic jobs --dead-letters dead").ok();
        site.broker.feed(&["produce", "jobs", "-k", ":"], b"ann:pears\n").ok();
        site.reject("pears");
        site
    }

    #[track_caller]
    fn run(&self, line: &str) -> Ended {
        self.broker.run(&Vec::from_iter(line.split(' ')))
    }
}

#[test]
fn deleted_topic_is_listed_and_comes_back_under_another_name() {
    let site = Site::new();
    site.run("topic delete orders --dry-run").fails(0, &["could be undone for up to 1d"]);
    site.run("topic delete orders --dry-run --now").fails(0, &["cannot be undone"]);
    let deleted = site.run("topic delete orders --yes");
    assert!(deleted.stdout.is_empty());
    deleted.fails(0, &["`flowstone topic undelete orders", "brings it back until 2"]);
    site.run("consume orders -e").fails(3, &["the topic was deleted, and `flowstone topic undelete orders"]);

    let listed = site.run("topic list --deleted -o json").json();
    assert_eq!((&listed[0]["name"], &listed[0]["state"]), (&"orders".into(), &"whole".into()), "{listed}");
    assert!(site.run("topic list --deleted").text().starts_with("NAME    STATE  PARTITIONS"));
    assert_eq!(site.run("topic list --deleted bills.* -o name").text(), "");

    site.run("topic delete orders --now").fails(3, &["`flowstone topic purge orders"]);
    let other_id = "6122c360-df50-0ab6-2b76-c5681e7524e4";
    site.run(&format!("topic undelete orders --id {other_id}")).fails(3, &["with the id", other_id]);

    site.run("topic create orders").ok();
    site.run("topic undelete orders").fails(1, &["topic undelete orders --as NEW"]);
    let undeleted = site.run("topic undelete orders --as old -o json").json();
    assert_eq!((&undeleted["name"], &undeleted["topic_id"]), (&"old".into(), &listed[0]["topic_id"]));
    assert_eq!(site.run("consume old -e").text(), "apples\n");
    site.run("topic undelete orders --as older").fails(3, &["orders"]);
}

#[test]
fn purge_and_now_are_final_and_spare_the_living_topic() {
    let site = Site::new();
    site.run("topic purge orders --yes").fails(3, &["topic trim NAME all end"]);
    let deleted = site.run("topic delete orders -o json").json();
    assert!(deleted[0]["kept_until_ms"].is_i64(), "{deleted}");
    site.run("topic create orders").ok();
    site.run("topic purge orders --dry-run").fails(0, &["would be purged"]);
    site.run("topic purge orders --id 17").fails(3, &["with the id 17"]);
    assert_eq!(site.run("topic purge orders --yes -o name").text(), "orders\n");
    site.run("topic describe orders").ok();

    let said = site.run("topic delete orders --now").fails(0, &["deleted"]);
    assert!(!said.contains("undelete"), "{said}");
    site.run("topic list --deleted orders").fails(3, &["no deleted topic orders"]);
    site.run("topic undelete orders").fails(3, &["orders"]);
}

#[test]
fn deleted_queue_comes_back_with_its_progress() {
    let site = Site::new();
    site.run("queue create mail --topic orders").ok();
    site.run("queue seek mail --to end").ok();
    site.broker.feed(&["produce", "orders"], b"pears\n").ok();
    site.run("queue delete mail").fails(0, &["`flowstone queue undelete mail", "brings it back until 2"]);
    site.run("queue describe mail").fails(3, &["the queue was deleted, and `flowstone queue undelete mail"]);
    assert_eq!(site.run("queue list --deleted -o name").text(), "mail\n");
    assert_eq!(site.run("queue undelete mail --as post -o json").json()["name"], "post");
    assert_eq!(site.run("queue take post -n 1").text(), "pears\n");

    site.run("queue delete post --force").ok();
    assert_eq!(site.run("queue purge post --yes -o name").text(), "post\n");
    site.run("queue purge post --yes").fails(3, &["queue seek QUEUE --to end"]);
    site.run("queue create mail --topic orders").ok();
    site.run("queue delete mail --now").ok();
    assert_eq!(site.run("queue list --deleted -o name").text(), "");
}

#[test]
fn topic_whose_segments_were_removed_is_incomplete_and_returns_with_a_lost_range() {
    let site = Site::new();
    site.run("topic create empty -p 3").ok();
    site.run("topic create bills -p 1").ok();
    site.broker.feed(&["produce", "bills"], b"rent\n").ok();
    // A replica is ready once it answers.
    site.run("consume empty -e").ok();
    site.run("topic delete empty bills --yes").ok();
    let listed = |name: &str| site.run(&format!("topic list --deleted {name} -o json")).json()[0].clone();
    assert_eq!((&listed("empty")["state"], &listed("bills")["state"]), (&"whole".into(), &"whole".into()));

    let Site { broker, folder } = site;
    let id = broker.run(&["topic", "list", "--deleted", "bills", "-o", "json"]).json()[0]["topic_id"].clone();
    broker.stop();
    let data_dir = folder.path().join("data");
    for file in std::fs::read_dir(data_dir.join("topics").join(id.as_str().expect("an id")).join("0")).expect("kept") {
        let path = file.expect("a file").path();
        if path.extension().is_some_and(|extension| extension == "log") {
            std::fs::remove_file(path).expect("removed");
        }
    }
    let site = Site { broker: Daemon::start(&data_dir), folder };
    until("the state", || {
        (site.run("topic list --deleted bills -o json").json()[0]["state"] == "incomplete").then_some(())
    });
    site.run("topic undelete bills").fails(1, &["--accept-loss"]);
    site.run("topic undelete bills --accept-loss").fails(0, &["lost"]);
    site.broker.feed(&["produce", "bills"], b"water\n").ok();
}

#[test]
fn erasure_covers_the_dead_letters_of_a_deleted_queue_and_of_a_former_name() {
    let site = Site::with_dead_letter();
    site.run("queue delete mail --force").ok();
    site.run("topic delete jobs --yes").ok();
    site.run("topic undelete jobs --as old").ok();
    site.run("key erase old ann --yes --wait").ok();
    assert_eq!(site.letters(), "");

    site.run("topic delete dead --yes").ok();
    site.broker.feed(&["produce", "old", "-k", ":"], b"bob:plums\n").ok();
    site.run("key erase old bob --yes").fails(0, &["topic purge dead"]);
    site.run("topic undelete dead").fails(1, &["--without-erasures"]);
}

#[test]
fn dead_letter_is_retried_in_its_own_topic_and_not_in_a_newer_one_with_that_name() {
    let site = Site::with_dead_letter();
    site.run("topic delete jobs --yes").ok();
    site.run("topic create jobs -p 1").ok();
    // The same value at the same offset, so that only the topic tells the jobs apart.
    site.broker.feed(&["produce", "jobs", "-k", ":"], b"bob:pears\n").ok();
    assert_eq!(site.run("queue take mail -n 1 -f %k").text(), "bob");
    site.run("queue retry mail --dry-run").fails(1, &[]);

    site.run("topic undelete jobs --as old").ok();
    site.run("queue retry mail").ok();
    assert_eq!(site.run("queue take mail -n 1 -f %k").text(), "ann");

    site.broker.feed(&["produce", "jobs", "-k", ":"], b"cyd:plums\n").ok();
    site.reject("pearsplums");
    site.run("queue retry mail").ok();
    assert_eq!(site.run("queue take mail -n 1 -f %k").text(), "cyd");
    site.run("key erase old ann --yes").fails(1, &["name dead as a topic"]);
}

#[test]
fn apply_says_how_to_undo_and_bench_keeps_no_topic() {
    let site = Site::new();
    site.run("bench produce --records 10").ok();
    let prune = |flag| site.broker.feed(&["apply", "-f", "-", "--prune", "topics", flag], b"[topics]");
    prune("--dry-run").fails(0, &["could be undone for up to 1d"]);
    prune("--yes").fails(0, &["`flowstone topic undelete orders"]);
    assert_eq!(site.run("topic list --deleted -o name").text(), "orders\n");
}

#[test]
fn deletion_that_would_be_final_is_refused_before_any_change() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Setup::new(&folder.path().join("data")).set("storage.free_bytes_min=1000 TiB").start();
    let site = Site { broker, folder };
    site.run("topic create orders").ok();
    let refusal = ["could not be undone", "`flowstone topic delete orders --now`"];
    site.run("topic delete orders --dry-run").fails(1, &refusal);
    site.run("topic delete orders --yes").fails(1, &refusal);
    site.broker.feed(&["apply", "-f", "-", "--prune", "topics", "--yes"], b"[topics.bills]").fails(2, &refusal);
    assert_eq!(site.run("topic list -o name").text(), "orders\n");
    site.run("topic delete orders --now").ok();
}
