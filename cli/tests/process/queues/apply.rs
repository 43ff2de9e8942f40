//! Tests queues in `flowstone apply` and `flowstone export`.

use super::Site;
use crate::running::Ended;

const FILE: &str = r#"[topics.new]
[topics.dead]

[queues."mail.eu"]
topics = ["new"]
config.errors.deadletterqueue.topic.name = "dead"
config.share.record.lock.duration.ms = "1m"
config.flowstone.backoff.ms = "1s"
config.flowstone.order = "key"
"#;

fn apply(site: &Site, file: &str, flags: &str) -> Ended {
    let arguments = ["apply", "-f", "-"].into_iter().chain(flags.split_whitespace());
    site.broker.feed(&Vec::from_iter(arguments), file.as_bytes())
}

#[test]
fn queues_follow_the_file_and_lose_only_what_is_pruned() {
    let site = Site::new();
    let export = || site.run("export").text();
    let empty = export();
    assert!(empty.contains("[queues]") && !empty.contains("[queues."), "{empty}");
    apply(&site, &FILE.replace("1m", "2h"), "").fails(2, &["stdin:4:", "share.record.lock.duration.ms"]);
    apply(&site, &FILE.replace("[\"new\"]", "[\"new\", \"absent\"]"), "").fails(2, &["stdin:4:", "absent"]);
    assert!(apply(&site, FILE, "--dry-run").text().contains("+ queue mail.eu: topics = new\n"));
    assert_eq!(export(), empty);

    apply(&site, FILE, "").ok();
    site.run("queue pause mail.eu").ok();
    let exported = export();
    assert!(exported.contains("config.flowstone.paused = "), "{exported}");
    for unchanged in [FILE, &exported] {
        assert_eq!(apply(&site, unchanged, "--prune queues,settings").text(), "");
    }
    let changed = FILE.replace("[\"new\"]", "[\"jobs\"]").replace("config.share.record", "# ").replace("1s", "0s");
    assert_eq!(
        apply(&site, &changed, "").text(),
        "+ queue-topic mail.eu: jobs\n~ queue-setting mail.eu: flowstone.backoff.ms = 1000 -> flowstone.backoff.ms = 0\n"
    );
    apply(&site, &changed, "--prune queues").fails(2, &["--yes", "the progress of queue mail.eu in new"]);
    assert_eq!(
        apply(&site, &changed, "--prune queues,settings --yes").text(),
        "- queue-topic mail.eu: new\n- queue-setting mail.eu: share.record.lock.duration.ms = 60000\n"
    );

    // A queue with one of Kafka's defaults must not get the value of a new queue from its export.
    site.run("queue alter mail.eu --unset share.auto.offset.reset").ok();
    let exported = export();
    assert!(exported.contains("config.share.auto.offset.reset = \"latest\""), "{exported}");
    apply(&site, &empty.replace("[queues]", ""), "--prune queues").fails(2, &["needs the section [queues]"]);
    apply(&site, "[queues]", "").fails(0, &["queues (1)", "nothing to change"]);
    apply(&site, "[queues]", "--prune queues").fails(2, &["--yes", "the queue mail.eu"]);
    apply(&site, "[queues]", "--prune queues --yes").ok();
    assert_eq!(site.run("queue list -o name").text(), "");
    apply(&site, &exported, "").ok();
    assert_eq!(export(), exported);
    apply(&site, "[queues.plain]\ntopics = 'jobs'", "").fails(0, &["queue plain has no dead letters"]);
    let compacted = "[topics.state]\nconfig.cleanup.policy = 'compact'\n[queues.first]\ntopics = 'state'\n\
                     config.flowstone.hold.bytes = 0";
    apply(&site, compacted, "").fails(0, &["queue first: topic `state` is compacted"]);
    apply(&site, "[queues.second]\ntopics = 'state'\nconfig.flowstone.hold.bytes = 0", "--dry-run")
        .fails(0, &["queue second: topic `state` is compacted"]);
}
