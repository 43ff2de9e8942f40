//! Tests the commands that shift a group and send records again.

use crate::daemon::Setup;
use crate::dev_cluster::until;

#[test]
fn group_is_shifted_over_gaps_and_records_are_sent_again_once() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Setup::new(&folder.path().join("data")).start();
    let run = |line: &str| broker.run(&line.split(' ').collect::<Vec<_>>());
    run("topic create t copy").ok();
    // Of the first 100 records, compaction leaves offsets 0 and 99.
    let records = format!("first:1\n{}", "same:2\n".repeat(99));
    broker.feed(&["produce", "t", "-k", ":"], records.as_bytes()).ok();
    run("topic alter t -c cleanup.policy=compact -c segment.ms=100 -c max.compaction.lag.ms=100 --yes").ok();
    until("compaction", || {
        broker.feed(&["produce", "t", "-k", ":"], b"last:3\n").ok();
        (run("consume t -e --until 100").text() == "1\n2\n").then_some(())
    });
    let seek = |how: &str| run(&format!("group seek {how} -o json")).json()[0]["to"].clone();
    assert_eq!(seek("g --topic t --to 1"), 1);
    run("group seek g --to +1 --dry-run").fails(0, &["to skip: t/0 at offset 99: key \"same\", value \"2\""]);
    assert_eq!([seek("g --to +1"), seek("h --to group:g"), seek("g --shift-by -2")], [100, 100, 0]);
    run("group seek g --shift-by -1").fails(0, &["stops at the start of t/0"]);
    run("group seek h --to group:gg").fails(3, &["gg"]);
    assert_eq!(run("consume t --from +1 --until +100").text(), "2\n");
    run("topic trim copy 0 +0 --dry-run").ok();
    run("key history t k --from +1").fails(2, &["flowstone.key.index"]);
    run("consume t -e --isolation read_uncommitted").fails(0, &["aborted", "not marked"]);

    let plan = run("topic resend t --to copy --until 100 --dry-run -o json").json();
    assert_eq!((&plan["records"], run("consume copy -e").text().as_str()), (&2.into(), ""));
    let again = format!("topic resend t --ticket {}", plan["ticket"].as_str().expect("a ticket"));
    run(&again).fails(0, &["2 records sent to copy"]);
    run(&again).fails(0, &["2 of them were stored before"]);
    run("topic resend t --to copy --filter key=first").fails(0, &["--ticket", "1 record sent to copy"]);
    for mark in ["aborted", "undecided"] {
        let line = format!(r#"{{"value":"v","transaction":"{mark}"}}"#);
        broker.feed(&["produce", "copy", "--input", "json"], line.as_bytes()).fails(1, &[mark, "count as committed"]);
    }
    assert_eq!(run("consume copy -e").text(), "1\n2\n1\n");

    run("cluster config set cluster.name=prod").ok();
    run("topic resend t --to t --dry-run --expect-cluster prod")
        .fails(0, &["replace what their keys have now", "resend --server ", " --expect-cluster prod --ticket"]);
    let shortened = run("topic alter copy -c retention.bytes=0 --dry-run -o json").json();
    assert_eq!((&shortened["name"], &shortened["losses"][0]["lost"]), (&"copy".into(), &3.into()));
    broker.feed(&["produce", "copy"], "v\n".repeat(100_000).as_bytes()).ok();
    run("topic resend copy --to copy").fails(1, &["more than 100000 records"]);
    run("topic resend copy --to t --from -1").fails(1, &["compacted", "1 record without a key"]);
    run("topic resend copy --to t --from group:gg").fails(3, &["gg"]);

    broker
        .feed(&["produce", "t", "--input", "json"], br#"{"key":{"base64":"AAAAAAAAAAAAAAAAAAAAqw=="},"value":"id"}"#)
        .ok();
    assert_eq!(run("consume t -e --filter key=00000000-0000-0000-0000-0000000000AB").text(), "id\n");
}
