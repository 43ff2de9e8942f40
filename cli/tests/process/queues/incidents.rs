//! Tests the commands for an incident: `queue pause`, `resume`, `drop`, `reject`, `run-now` and `retry`.

use super::Site;

#[test]
fn paused_queue_delivers_nothing_and_its_jobs_can_be_changed() {
    let site = Site::with_queue("--dead-letters dead --hold 1GiB", "dropped\nrejected\n");
    site.produce("--delay 1h", "early\n");
    site.run("queue pause mail").ok();
    site.run("queue take mail --idle 300ms").fails(1, &["queue mail is paused"]);
    site.run("queue list").fails(0, &["deliveries are paused"]);
    site.run("queue alter mail --hold 10").ok();
    site.progress_when(|progress| progress["held_bytes"].is_u64());
    let text = site.run("queue describe mail --open").text();
    assert!(text.contains("3 unread jobs from offset 0 on") && text.contains("jobs/0 is full"), "{text}");
    site.run("queue drop mail --offset 0 --dry-run").fails(0, &[r#"value "dropped""#]);
    site.run("queue drop mail --offset 0").fails(0, &["jobs/0 at offset 0 is dropped"]);
    site.run("queue drop mail --offset 0").fails(3, &["no unfinished job"]);
    site.run("queue reject mail --offset 1 --reason typo").ok();
    site.run("queue run-now mail --offset 2").ok();
    site.run("queue resume mail").ok();
    assert_eq!(site.run("queue take mail -n 1").text(), "early\n");
    site.progress_when(|progress| progress["lag"] == 0);
    assert_eq!(site.run("consume dead -e --filter typo").text(), "rejected\n");
    site.run("queue retry mail --dry-run").fails(0, &["can then stop producers"]);
    let described = site.run("queue describe mail -o json").json();
    assert!(described["dead_letters"] == 1 && described["queue"]["hold_bytes"] == 10, "{described}");

    site.run("topic create wide -p 2").ok();
    site.run("queue alter mail --add-topic wide").ok();
    site.run("queue drop mail --topic wide --offset 0").fails(2, &["several partitions"]);
}

#[test]
fn dead_letters_return_to_their_own_queue_once() {
    let site = Site::with_queue("--dead-letters dead", "gone\nann\nbob\n");
    let reject = |queue: &str, count: u32| {
        site.worker_of(queue, &format!("-n {count}"), &["false"]).end().fails(0, &["rejected after"]);
        site.progress_when(|progress| progress["lag"] == 0);
    };
    let retry = |flags: &str| {
        let result = site.run(&format!("queue retry mail -o json {flags}")).json();
        ["retried", "retried_before", "refused"].map(|field| result[field].as_u64().expect("a number"))
    };
    site.run("queue alter mail --attempts 1").ok();
    site.run("queue create other --topic jobs --dead-letters dead --attempts 1").ok();
    reject("mail", 3);
    reject("other", 3);
    assert_eq!(retry("--dry-run"), [3, 0, 0]);
    assert_eq!([retry("--filter ann"), retry("--filter ann")], [[1, 0, 0], [0, 1, 0]]);
    reject("mail", 1);
    assert_eq!(retry("--filter offset=1"), [0, 1, 0], "its old letter is used up");
    assert_eq!(retry("--filter ann"), [1, 1, 0], "a job that has died again has a new letter");

    site.run("topic trim jobs 0 1").ok();
    site.run("queue retry mail").fails(1, &["1 dead letter cannot be retried"]);
    assert_eq!(site.work("-n 2", "echo $(cat) $FLOWSTONE_JOB_DELIVERIES").end().text(), "ann 1\nbob 1\n");
    assert_eq!(site.run("consume jobs -e").text(), "ann\nbob\n");
    assert_eq!(site.run("queue describe other -o json").json()["figures"]["lag"], 0);
}

#[test]
fn flag_for_dead_letters_copies_records_unless_the_queue_forbids_it() {
    const COPIES: &str = "errors.deadletterqueue.copy.record.enable";
    let site = Site::with_queue(&format!("-c {COPIES}=false"), "");
    let copies = || {
        let queue = site.run("queue alter mail --dead-letters dead -o json").json();
        queue["configs"].as_array().expect("settings").iter().any(|it| it["key"] == COPIES && it["value"] == "true")
    };
    assert!(!copies());
    site.run(&format!("queue alter mail --unset {COPIES}")).ok();
    assert!(copies());
}

#[test]
fn failed_jobs_without_a_dead_letter_topic_stay_and_can_be_retried_later() {
    let site = Site::with_queue("--attempts 1", "a\nb\n");
    site.work("-n 2", "exit 1").end().ok();
    site.progress_when(|progress| progress["stall"].as_str().is_some_and(|it| it.contains("topic: 2")));
    site.run("queue take mail --idle 100ms").fails(0, &["still has 2 unfinished records"]);
    site.run("queue retry mail").fails(1, &["--dead-letters"]);
    site.run("queue alter mail --dead-letters dead").ok();
    site.progress_when(|progress| progress["lag"] == 0);
    site.run("queue retry mail --filter=").fails(2, &["--filter is empty"]);
    site.run("queue retry mail").ok();
    assert_eq!(site.run("queue take mail -n 2").text(), "a\nb\n");
}
