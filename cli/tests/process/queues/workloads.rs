//! Tests `flowstone bench queue` and `flowstone verify queue`.

use super::Site;
use flowstone_test_support::blocking::until;
use rustix::process::Signal;
use serde_json::Value;

#[track_caller]
fn assert_no_leftovers(site: &Site) {
    assert_eq!(site.run("queue list -o name").text() + &site.run("topic list -o name").text(), "jobs\n");
}

#[test]
fn benchmark_counts_each_record_once_and_cleans_up() {
    let site = Site::new();
    site.produce("", "an older record\n");
    for (flags, name, records) in [
        ("--workers 3 --jobs 50 --partitions 2", "queue", 1_000),
        ("--workers 2 --jobs 1 --topic jobs", "queue", 30),
        ("--keys 100", "queue ordered", 500),
        ("--workers 2 --jobs 50 --transaction 20", "queue transactions", 300),
        ("--latency --partitions 2", "queue latency", 20),
    ] {
        let report = site.run(&format!("bench queue --size 7 -o json --records {records} {flags}")).json();
        let counts = ["records", "bytes", "errors"].map(|field| report[field].as_u64());
        assert_eq!(counts, [Some(records), Some(7 * records), Some(0)], "{report}");
        assert!(report["benchmark"] == name && report["latency_ms"]["p50"].as_f64() > Some(0.0), "{report}");
    }
    assert_no_leftovers(&site);
}

#[test]
fn verify_finds_a_healthy_broker_ok() {
    let site = Site::new();
    let report = site.run("verify queue --for 1s --workers 6 --rate 300 --lock 1s -o json").json();
    assert_eq!(report["result"], "ok", "{report}");
    for queue in report["queues"].as_array().expect("two queues") {
        let count = |field: &str| queue[field].as_u64().expect("a number");
        assert_eq!(count("acknowledged"), count("accepted") + count("dead_letters"), "{report}");
        assert!(count("accepted") > 0 && count("dead_letters") > 0 && count("crashes") > 1, "{report}");
    }
    assert_no_leftovers(&site);
}

#[test]
fn verify_finds_one_output_for_each_job_that_a_transaction_has_accepted() {
    let site = Site::new();
    let report = site.run("verify queue --transactions --for 1s --workers 4 --rate 100 --lock 1s -o json").json();
    assert_eq!(report["result"], "ok", "{report}");
    for queue in report["queues"].as_array().expect("two queues") {
        assert!(queue["outputs"] == queue["accepted"] && queue["outputs"] != 0, "{report}");
    }
    assert_no_leftovers(&site);
}

#[test]
fn verify_finds_records_that_a_seek_skips_and_is_unsure_when_interrupted() {
    let site = Site::new();
    let report = |ended: &crate::running::Ended| serde_json::from_slice::<Value>(&ended.stdout).expect("a report");
    let start = |name: &str| {
        // With this lock time, the poison record stays open.
        let verify =
            site.begin(&format!("verify queue --for 1h --workers 2 --rate 200 --lock 1h --name {name} -o json"));
        until("the poison record is locked", || {
            let described = site.run(&format!("queue describe {name}-ordered -o json")).stdout;
            let described: Value = serde_json::from_slice(&described).ok()?;
            let ends = described["partitions"].as_array()?.iter().map(|it| it["progress"]["high_watermark"].as_u64());
            (ends.sum::<Option<u64>>()? > 100).then_some(())
        });
        verify
    };

    let mut verify = start("unfinished");
    until("verify ends", || {
        verify.signal(Signal::INT).expect("it is not reaped");
        verify.child.try_wait().expect("it is our child")
    });
    let ended = verify.end();
    assert_eq!(report(&ended)["result"], "unknown");
    ended.fails(1, &["the result is unknown: interrupted"]);
    assert_no_leftovers(&site);

    let mut verify = start("skipped");
    verify.signal(Signal::INT).expect("it runs");
    until("verify ends", || {
        site.run("queue seek skipped-unordered --to end --force");
        site.run("queue seek skipped-ordered --to end --force");
        verify.child.try_wait().expect("it is our child")
    });
    let ended = verify.end();
    let report = report(&ended);
    assert!(report["result"] == "failed" && report["anomalies"][0]["kind"] == "lost", "{report}");
    ended.fails(1, &["violated its guarantees", "kept the queues"]);
}
