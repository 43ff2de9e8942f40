//! Tests the commands that create, change, show, move and delete queues.

use super::Site;
use crate::dev_cluster::until;
use serde_json::json;

/// Returns a table with single spaces between its columns.
fn squeezed(table: &str) -> String {
    Vec::from_iter(table.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" "))).join("\n")
}

#[test]
fn advice_of_the_health_quotes_the_name_of_a_queue() {
    let site = Site::new();
    site.run("queue create mail$(date) --topic jobs").ok();
    site.run("topic delete jobs --now --yes").ok();
    until("the advice", || {
        let health = String::from_utf8_lossy(&site.run("cluster health -o json").stdout).into_owned();
        if health.contains("queue alter 'mail$(date)' --remove-topic jobs") { Ok(()) } else { Err(health) }
    });
}

#[test]
fn queue_is_created_changed_listed_and_deleted() {
    let site = Site::new();
    let topics = || site.run("topic list -o name").text();
    let create = "queue create mail --topic jobs --dead-letters jobs.dead --order key --lock 90s --backoff 1500ms";
    site.run(&format!("{create} --attempts 0")).fails(2, &["share.delivery.count.limit"]);
    site.run(&format!("{create} -c flowstone.order=none")).fails(2, &["--order and -c flowstone.order"]);
    site.run("queue create mail --topic job --dead-letters jobs.dead").fails(3, &["did you mean `jobs`"]);
    site.run(&format!("{create} --dry-run")).fails(0, &["topic jobs.dead would be created", "mail would be created"]);
    assert_eq!((topics(), site.run("queue list -o name").text()), ("jobs\n".to_owned(), String::new()));

    let said = site.run(create).fails(0, &["topic jobs.dead created", "queue mail created"]);
    assert!(!said.contains("stay in the queue"), "{said}");
    site.run(create).fails(1, &["mail"]);
    site.run(&format!("{create} --if-not-exists")).fails(0, &["was not changed"]);
    site.run("queue create plain --topic jobs")
        .fails(0, &["stay in the queue", "queue alter plain --dead-letters TOPIC"]);

    site.run("queue alter mail").fails(2, &["nothing to change"]);
    site.run("queue alter mail --order none").fails(2, &["flowstone.order"]);
    site.run("queue alter mail --attempts 9 --dry-run").fails(0, &["would be changed"]);
    let shown = squeezed(&site.run("queue describe mail").text());
    let settings = "order: key\nlock: 1m30s\nattempts: 5\nback-off: 1500ms\ndead letters: jobs.dead\n";
    assert!(shown.contains(settings), "{shown}");
    let altered =
        site.run("queue alter plain --dead-letters other --add-topic jobs.dead --remove-topic jobs -o json").json();
    assert_eq!((&altered["dead_letter_topic"], &altered["topics"][0]["name"]), (&json!("other"), &json!("jobs.dead")));
    site.run("queue alter plain --unset errors.deadletterqueue.topic.name -c flowstone.drop.failed=true")
        .fails(0, &["are dropped"]);

    site.produce("", "a\nb\n");
    site.progress_when(|progress| progress["lag"] == 2);
    assert!(squeezed(&site.run("queue list").text()).contains("\nmail jobs 0 2 "));
    assert_eq!(site.run("queue list pl.* -o name").text(), "plain\n");
    site.run("queue describe mial").fails(3, &["did you mean `mail`"]);
    site.run("queue delete mail nothing").fails(3, &["nothing"]);
    site.run("queue delete mail --dry-run").fails(0, &["mail with 2 unfinished records would be deleted"]);
    site.run("queue delete mail nothing plain --if-exists").ok();
    assert_eq!(site.run("queue list -o json").json(), json!([]));
    assert_eq!(topics(), "jobs\njobs.dead\nother\n");
}

#[test]
fn describe_says_why_nothing_goes_on() {
    let site = Site::with_queue("--dead-letters jobs.dead", "bad\n");
    site.progress();
    let described = || squeezed(&site.run("queue describe mail --open").text());
    assert!(described().contains("no worker is connected for the 1 unfinished record"), "{}", described());

    site.run("topic trim jobs all end --dry-run").fails(0, &["queue mail has 1 unfinished record in these partitions"]);
    site.run("topic delete jobs --dry-run").fails(0, &["queue mail reads jobs, and has 1 unfinished record in it"]);
    site.run("topic delete jobs.dead").fails(0, &["queue mail writes its dead letters to jobs.dead"]);
    site.work("-n 1", "exit 65").end().ok();
    site.progress_when(|progress| progress["stall"].is_string());
    let shown = described();
    for part in ["\njobs 0 stalled 1 ", "\njobs 0 0 dying 1 ", "jobs/0 is stalled: dead letters cannot be written"] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    site.run("queue list").fails(0, &["flowstone queue describe mail"]);
    site.run("queue take mail --idle 100ms").fails(1, &["the queue may have some", "dead letters"]);
    site.run("queue alter mail --dead-letters jobs.dead").fails(0, &["topic jobs.dead created"]);
    site.progress_when(|progress| progress["lag"] == 0);

    site.run("topic delete jobs").ok();
    assert!(described().contains("topic jobs does not exist; create it"), "{}", described());
    site.run("queue list").fails(0, &["queue mail: topic jobs does not exist"]);
    site.run("queue alter mail --remove-topic jobs --force").fails(0, &["queue mail: it has no topic"]);
}

#[test]
fn seek_and_delete_need_force_while_there_are_workers() {
    let site = Site::with_queue("", "a\nb\nc\n");
    let worker = site.work("", "cat >> done");
    let done = || std::fs::read_to_string(site.path("done")).unwrap_or_default();
    site.progress_when(|progress| progress["lag"] == 0);

    let planned = site.run("queue seek mail --to start --dry-run");
    assert!(squeezed(&String::from_utf8_lossy(&planned.stdout)).ends_with("\njobs 0 3 0"));
    planned.fails(1, &["has workers", "--force"]);
    site.run("queue seek mail --to start").fails(1, &["has workers", "--force"]);
    site.run("queue alter mail --remove-topic jobs")
        .fails(1, &["jobs/0 with 0 unfinished records", "offset: 3", "--force"]);
    site.run("queue seek mail --to +1").fails(2, &["an offset or @TIME"]);
    site.run("queue seek mail --to 99 --force").fails(1, &["99"]);
    site.run("queue seek mail --to start --force --dry-run").fails(0, &["would continue"]);
    assert_eq!(done(), "abc");
    let moves = site.run("queue seek mail --to 1 --topic jobs -p 0 --force -o json").json();
    assert_eq!(moves, json!([{"topic": "jobs", "partition": 0, "from": 3, "to": 1}]));
    until("the records come again", || (done() == "abcbc").then_some(()));

    site.run("queue delete mail").fails(1, &["has 1 worker;", "--force"]);
    site.run("queue delete mail --force").ok();
    worker.end().fails(3, &["mail"]);
}
