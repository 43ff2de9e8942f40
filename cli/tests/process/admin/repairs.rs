//! Tests the commands that shift a group and send records again.

use crate::daemon::Setup;
use crate::dev_cluster::until;

#[test]
fn group_is_shifted_over_gaps_and_records_are_sent_again_once() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Setup::new(&folder.path().join("data")).set("cluster.internal_partitions=2").start();
    let run = |line: &str| broker.run(&line.split(' ').collect::<Vec<_>>());
    run("topic create t copy").ok();
    // Of the first 100 records, compaction leaves offsets 0 and 99.
    let records = format!("first:1\n{}", "same:2\n".repeat(99));
    broker.feed(&["produce", "t", "-k", ":"], records.as_bytes()).ok();
    run("topic alter t -c cleanup.policy=compact -c segment.ms=100 -c max.compaction.lag.ms=100").ok();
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
    for line in ["consume t -e --from +1", "consume t --until +1", "topic trim t 0 +1", "key history t k --from +1"] {
        run(line).fails(2, &["+1"]);
    }

    let plan = run("topic resend t --to copy --until 100 --dry-run -o json").json();
    assert_eq!((&plan["records"], run("consume copy -e").text().as_str()), (&2.into(), ""));
    let again = format!("topic resend t --ticket {}", plan["ticket"].as_str().expect("a ticket"));
    run(&again).fails(0, &["2 records sent to copy"]);
    run(&again).fails(0, &["2 of them were stored before"]);
    run("topic resend t --to copy --filter key=first").fails(0, &["--ticket", "1 record sent to copy"]);
    assert_eq!(run("consume copy -e").text(), "1\n2\n1\n");

    run("topic resend t --to t --dry-run").fails(0, &["replace what their keys have now"]);
    broker.feed(&["produce", "copy"], "v\n".repeat(100_000).as_bytes()).ok();
    run("topic resend copy --to copy").fails(1, &["more than 100000 records"]);
    run("topic resend copy --to t --from -1").fails(1, &["compacted", "1 record without a key"]);
    run("topic resend copy --to t --from group:gg").fails(3, &["gg"]);
}
