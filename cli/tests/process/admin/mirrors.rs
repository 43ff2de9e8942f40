//! Tests the commands of mirroring. The test of docs/operate/mirroring.md runs their plainest uses.

use crate::daemon::{Daemon, Setup};
use crate::running::{Running, flowstone};
use flowstone_test_support::blocking::until;
use flowstone_test_support::free_address;
use rustix::process::Signal;
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Waits until the metrics at `address` have each of the `lines`.
pub(super) fn wait_for_metrics(address: &str, lines: &[&str]) {
    until("the metrics", || {
        let mut text = String::new();
        let mut stream = TcpStream::connect(address).map_err(|error| error.to_string())?;
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n").map_err(|error| error.to_string())?;
        stream.read_to_string(&mut text).map_err(|error| error.to_string())?;
        if lines.iter().all(|line| text.contains(line)) { Ok(()) } else { Err(text) }
    });
}

fn wait_for_sync(centre: &Daemon, mirror: &str) {
    until("a recovery point", || {
        let listed = centre.run(&["mirror", "list", "-o", "json"]).json();
        let mirrors = listed.as_array().expect("a list");
        let is_synced = mirrors.iter().any(|it| it["name"] == mirror && it["synced_at_ms"].is_i64());
        if is_synced { Ok(()) } else { Err(listed.to_string()) }
    });
}

#[test]
fn copiers_run_alone_and_in_a_broker_and_their_mirror_is_promoted_by_force() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let setup = |name: &str| Setup::new(&folder.path().join(name));
    let (centre, kafka) = (setup("centre").start(), free_address().to_string());
    let file = |name: &str, topics: &str| {
        let path = folder.path().join(format!("{name}-mirror.toml"));
        let sides = format!("from.kafka = '{kafka}'\nto.server = '{}'", centre.server);
        std::fs::write(&path, format!("name = '{name}'\ntopics = {topics}\ngroups = 'g'\nprefix = '{name}.'\n{sides}"))
            .expect("written");
        path.to_str().expect("UTF-8").to_owned()
    };
    let (inside, alone) = (file("inside", "'a'"), file("alone", "['a', 'b', 'c.*']"));
    let edge_setup = setup("edge").set(&format!("listen.kafka={kafka}"));
    let edge = edge_setup.start();
    edge.run(&["topic", "create", "a", "b"]).ok();
    edge.feed(&["schema", "create", "a-value", "-", "--format", "avro"], b"\"int\"").ok();
    let names_omissions = |said: &str| {
        assert!(said.contains("left out: schemas (the source has some)"), "{said}");
    };
    edge.feed(&["produce", "a"], b"1\n2\n").ok();
    edge.run(&["consume", "a", "-g", "g", "-n", "1"]).ok();
    edge.kill();
    let edge = edge_setup.argument("--mirror").argument(&inside).start();
    wait_for_sync(&centre, "inside");
    wait_for_metrics(&edge.admin, &["flowstone_mirror_connected{mirror=\"inside\",side=\"destination\"} 1"]);

    let planned = flowstone(&["mirror", "run", &alone, "--dry-run", "-o", "json"]);
    assert!(planned.stderr.contains("`c.*` matches no topic"), "{}", planned.stderr);
    names_omissions(&planned.stderr);
    let created = json!({"source": "a", "name": "alone.a", "partitions": 1, "action": "create", "reason": null});
    assert_eq!(planned.json()[0], created);
    centre.run(&["mirror", "describe", "alone"]).fails(3, &["no mirror `alone`"]);

    let metrics = free_address().to_string();
    let copier = Running::start(&["mirror", "run", &alone, "--metrics", &metrics]);
    wait_for_sync(&centre, "alone");
    until("what is left out", || {
        let text = centre.run(&["mirror", "describe", "alone"]).text();
        if text.contains("left out: schemas") { Ok(()) } else { Err(text) }
    });
    let counters = [
        "flowstone_mirror_bytes_total{mirror=\"alone\"}",
        "flowstone_mirror_skipped_offsets_total{mirror=\"alone\"} 0",
    ];
    wait_for_metrics(&metrics, &[counters[0], counters[1], "flowstone_mirror_lag_offsets{mirror=\"alone\"} 0"]);
    copier.signal(Signal::TERM).expect("it runs");
    copier.end().ok();
    let described = centre.run(&["mirror", "describe", "alone", "-o", "wide"]).text();
    assert!(described.contains("synced at:") && described.contains("alone.b  0"), "{described}");
    names_omissions(&described);

    edge.run(&["topic", "freeze", "a|b", "--dry-run"]).ok();
    edge.feed(&["produce", "b"], b"x\n").ok();
    assert_eq!(edge.run(&["topic", "freeze", "a|b", "-o", "name"]).text(), "a\nb\n");
    edge.feed(&["produce", "b"], b"x\n").fails(1, &["frozen"]);
    edge.run(&["topic", "unfreeze", "b"]).ok();
    edge.feed(&["produce", "b"], b"x\n").ok();

    let promote = |more: &[&str]| flowstone(&[&["mirror", "promote", &alone], more].concat());
    let planned = promote(&["--dry-run", "-o", "name"]);
    assert!(planned.stderr.contains("1 group") && !planned.stderr.contains("alone.g"), "{}", planned.stderr);
    names_omissions(&planned.stderr);
    assert_eq!(planned.text(), "alone.a\nalone.b\n");
    assert_eq!(centre.run(&["consume", "alone.a", "-g", "alone.g", "-e"]).text(), "2\n");
    let planned = promote(&["--dry-run"]);
    planned.fails(1, &["group alone.g has members or offsets of its own", "--accept-differences"]);
    promote(&[]).fails(1, &["not promoted", "would not continue at the source's offsets"]);
    edge.feed(&["produce", "b"], b"not frozen\n").ok();
    edge.kill();
    promote(&[]).fails(4, &["--force"]);
    promote(&["--force", "--topic", "d"]).fails(3, &["`d` matches no topic"]);
    promote(&["--force", "--dry-run"]).ok();
    centre.feed(&["produce", "alone.a"], b"3\n").fails(1, &["mirror"]);
    let forced = promote(&["--force", "--topic", "a", "-o", "name"]);
    assert!(forced.stderr.contains("the recovery point is"), "{}", forced.stderr);
    names_omissions(&forced.stderr);
    assert_eq!(forced.text(), "alone.a\n");
    promote(&["--topic", "alone.a"]).ok();
    centre.feed(&["produce", "alone.a"], b"3\n").ok();
    assert_eq!(centre.run(&["consume", "alone.a", "-e", "-f", "%o:%v "]).text(), "0:1 1:2 2:3 ");
    // The topics' clients were at the source.
    assert_eq!(centre.run(&["topic", "list", "alone.b", "--unused", "1ms", "-o", "name"]).text(), "");
    centre.run(&["topic", "clients", "alone.a"]).fails(0, &["was promoted"]);
    centre.feed(&["produce", "alone.b"], b"x\n").fails(1, &["mirror"]);
}

#[test]
fn mistake_in_the_file_or_the_flags_is_named_before_anything_starts() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("m.toml");
    std::fs::write(&path, "name = 'm'\ntopcs = 'a'\nfrom.kafka = '127.0.0.1:1'\nto.server = '127.0.0.1:1'")
        .expect("written");
    let path = path.to_str().expect("UTF-8");
    for command in ["run", "promote"] {
        flowstone(&["mirror", command, path]).fails(2, &["line 2", "`topics`"]);
        flowstone(&["mirror", command, path, "--server", "127.0.0.1:1"]).fails(2, &["`from` and `to`"]);
        flowstone(&["mirror", command, path, "--user", "u"]).fails(2, &["`from` and `to`"]);
    }
    let data = folder.path().join("data");
    Setup::new(&data).argument("--mirror").argument(path).start_fails().fails(2, &["line 2"]);
    assert!(!data.exists());
}

#[test]
fn forced_promotion_keeps_a_topic_apart_that_the_groups_have_passed() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let setup = |name: &str| Setup::new(&folder.path().join(name));
    let (centre, kafka) = (setup("centre").start(), free_address().to_string());
    let edge = setup("edge").set(&format!("listen.kafka={kafka}")).start();
    let file = folder.path().join("m.toml");
    let text =
        format!("name = 'm'\ntopics = '.*'\ngroups = 'g'\nfrom.kafka = '{kafka}'\nto.server = '{}'", centre.server);
    std::fs::write(&file, text).expect("written");
    let file = file.to_str().expect("UTF-8");
    edge.run(&["topic", "create", "input", "output"]).ok();
    edge.feed(&["produce", "input"], b"1\n").ok();
    let copier = Running::start(&["mirror", "run", file]);
    wait_for_sync(&centre, "m");
    copier.signal(Signal::TERM).expect("it runs");
    copier.end().ok();

    edge.run(&["topic", "delete", "output"]).ok();
    edge.run(&["topic", "create", "output"]).ok();
    edge.run(&["consume", "input", "-g", "g", "-n", "1"]).ok();
    let _copier = Running::start(&["mirror", "run", file]);
    until("the stop and the pass", || {
        let text = centre.run(&["mirror", "describe", "m"]).text();
        if text.contains("output is left behind") && text.contains("is stopped") { Ok(()) } else { Err(text) }
    });
    flowstone(&["mirror", "repair", file]).fails(1, &["output/0 is stopped", "created again"]);
    flowstone(&["mirror", "promote", file, "--force"]).fails(1, &["promoted 1 topic", "--force --topic output"]);
    centre.feed(&["produce", "input"], b"2\n").ok();
    centre.feed(&["produce", "output"], b"x\n").fails(1, &["mirror"]);
    flowstone(&["mirror", "promote", file, "--force", "--topic", "output"]).ok();
    centre.feed(&["produce", "output"], b"x\n").ok();
}

#[test]
fn failback_after_a_forced_promotion_refuses_only_the_topic_with_uncopied_records() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let cluster = |name: &str| {
        let kafka = free_address().to_string();
        (Setup::new(&folder.path().join(name)).set(&format!("listen.kafka={kafka}")).start(), kafka)
    };
    let ((primary, primary_kafka), (standby, standby_kafka)) = (cluster("primary"), cluster("standby"));
    let file = |name: &str, from: &str, to: &Daemon| {
        let path = folder.path().join(format!("{name}.toml"));
        let text = format!("name = '{name}'\ntopics = '.*'\nfrom.kafka = '{from}'\nto.server = '{}'", to.server);
        std::fs::write(&path, text).expect("written");
        path.to_str().expect("UTF-8").to_owned()
    };
    let (forth, back) = (file("forth", &primary_kafka, &standby), file("back", &standby_kafka, &primary));
    let write = |cluster: &Daemon, value: &[u8]| {
        for topic in ["ahead", "level"] {
            cluster.feed(&["produce", topic], value).ok();
        }
    };
    primary.run(&["topic", "create", "ahead", "level"]).ok();
    write(&primary, b"copied\n");
    let copier = Running::start(&["mirror", "run", &forth]);
    wait_for_sync(&standby, "forth");
    copier.signal(Signal::TERM).expect("it runs");
    copier.end().ok();
    primary.feed(&["produce", "ahead"], b"uncopied\n").ok();
    flowstone(&["mirror", "promote", &forth, "--force"]).ok();
    write(&standby, b"new\n");

    primary.run(&["topic", "freeze", ".*"]).ok();
    flowstone(&["mirror", "reverse", &back]).fails(1, &["topic ahead cannot be reversed", "nothing was changed"]);
    assert_eq!(primary.run(&["mirror", "list", "-o", "json"]).json(), json!([]));
    flowstone(&["mirror", "reverse", &back, "--partial"])
        .fails(1, &["1 topic joined", "topic ahead cannot be reversed", "save"]);
    assert_eq!(primary.run(&["consume", "ahead", "-e"]).text(), "copied\nuncopied\n");
    primary.run(&["topic", "delete", "ahead"]).ok();
    flowstone(&["mirror", "promote", &back]).fails(0, &["froze 2 topics at the source"]);
    standby.feed(&["produce", "level"], b"late\n").fails(1, &["frozen"]);
    write(&primary, b"back\n");
    for topic in ["ahead", "level"] {
        assert_eq!(primary.run(&["consume", topic, "-e", "-f", "%o:%v "]).text(), "0:copied 1:new 2:back ");
    }
}

#[test]
fn commands_say_what_a_mirror_lacks() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let setup = |name: &str| Setup::new(&folder.path().join(name));
    let (centre, kafka) = (setup("centre").start(), free_address().to_string());
    let edge = setup("edge").set(&format!("listen.kafka={kafka}")).start();
    let path = folder.path().join("m.toml");
    let write = |more: &str| {
        let sides = format!("from.kafka = '{kafka}'\nto.server = '{}'", centre.server);
        std::fs::write(&path, format!("name = 'm'\ntopics = '.*'\ngroups = 'g'\nprefix = 'p.'\n{more}\n{sides}"))
            .expect("written")
    };
    let (file, long) = (path.to_str().expect("UTF-8"), "x".repeat(249));
    let says = |said: &str, parts: &[&str]| assert!(parts.iter().all(|part| said.contains(part)), "{said}");
    edge.run(&["topic", "create", "t", "a", &long]).ok();
    edge.feed(&["produce", "t"], b"1\n2\n3\n").ok();
    edge.run(&["consume", "t", "-g", "g", "-n", "1"]).ok();
    write("exclude_topics = 'typo'\nexclude_groups = 'slip'\nstart = 2020-01-01T00:00:00Z");
    let parts = ["`typo` in `exclude_topics`", "`slip` in `exclude_groups`", "begin at 2020-01-01", "create 2 topics"];
    flowstone(&["mirror", "run", file, "--dry-run"]).fails(1, &parts);

    write("");
    let copier = Running::start(&["mirror", "run", file]);
    let described = |part: &str| {
        until(part, || {
            let text = centre.run(&["mirror", "describe", "m"]).text();
            if text.contains(part) { Ok(()) } else { Err(text) }
        })
    };
    until("a sync of the topics", || {
        let mirror = centre.run(&["mirror", "list", "-o", "json"]).json();
        if mirror[0]["topics"][1]["synced_at_ms"].is_i64() { Ok(()) } else { Err(mirror.to_string()) }
    });
    says(&centre.run(&["topic", "trim", "p.t", "0", "2"]).stderr, &["is in mirror m"]);
    says(&centre.run(&["topic", "alter", "p.t", "-p", "2"]).stderr, &["partitions cannot be removed"]);
    described("p.t lacks the source's first 2 offsets");
    copier.signal(Signal::TERM).expect("it runs");
    copier.end().ok();

    let promote = |more: &[&str]| flowstone(&[&["mirror", "promote", file, "--dry-run"], more].concat());
    let parts =
        ["first 2 offsets", "group p.g is at offset 1 of p.t/0", "2 partitions and its source 1", "would catch up"];
    promote(&["--topic", "t", "--accept-differences"]).fails(0, &parts);
    promote(&["--topic", "t"]).fails(1, &["partitions differ", "the records differ", "a group has yet to read"]);
    let parts = ["first records are missing in p.t", "another topic that was never copied", &long];
    says(&promote(&["--force"]).stderr, &parts);
    write("exclude_topics = 't'");
    promote(&["--topic", "t"]).fails(3, &["`exclude_topics`"]);
}

#[test]
fn missed_deletion_fails_the_dry_promotion_and_is_repaired_beside_another_stop() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let setup = |name: &str| Setup::new(&folder.path().join(name));
    let (centre, kafka) = (setup("centre").start(), free_address().to_string());
    let edge = setup("edge").set(&format!("listen.kafka={kafka}")).start();
    let file = folder.path().join("m.toml");
    let text = format!("name = 'm'\ntopics = '.*'\nfrom.kafka = '{kafka}'\nto.server = '{}'", centre.server);
    std::fs::write(&file, text).expect("written");
    let file = file.to_str().expect("UTF-8");
    let quick = ["cleanup.policy=compact", "delete.retention.ms=1", "segment.ms=100", "min.cleanable.dirty.ratio=0.01"];
    edge.run(&[&["topic", "create", "state", "other"][..], &quick.map(|it| ["-c", it]).concat()].concat()).ok();
    let write = |lines: &[u8]| edge.feed(&["produce", "state", "-k", ":", "-Z"], lines).ok();
    write(b"gone:1\nkept:1\n");
    let copier = Running::start(&["mirror", "run", file]);
    wait_for_sync(&centre, "m");
    copier.signal(Signal::TERM).expect("it runs");
    copier.end().ok();

    write(b"gone:\n");
    edge.run(&["topic", "delete", "other"]).ok();
    edge.run(&["topic", "create", "other"]).ok();
    // One compaction removes the value, and a later one the tombstone.
    for left in [1, 0] {
        until("a compaction", || {
            // Brokers compact every 15 seconds, and each look starts two processes.
            std::thread::sleep(Duration::from_millis(500));
            write(b"later:1\n");
            let keys = edge.run(&["consume", "state", "-e", "-f", "%k "]).text();
            if keys.matches("gone").count() > left { Err(keys) } else { Ok(()) }
        });
    }
    let copier = Running::start(&["mirror", "run", file]);
    until("both stops", || {
        let text = centre.run(&["mirror", "describe", "m"]).text();
        if text.matches("is stopped").count() == 2 { Ok(()) } else { Err(text) }
    });
    copier.signal(Signal::TERM).expect("it runs");
    copier.end().ok();

    let promote = || flowstone(&["mirror", "promote", file, "--topic", "state", "--dry-run"]);
    let planned = flowstone(&["mirror", "repair", file, "--dry-run"]);
    assert!(planned.stderr.contains("would remove 1 key from state/0: \"gone\""), "{}", planned.stderr);
    planned.ok();
    promote().fails(1, &["state/0 is stopped"]);
    flowstone(&["mirror", "repair", file]).fails(2, &["nothing was removed", "--yes"]);
    let repaired = flowstone(&["mirror", "repair", file, "--yes", "-o", "name"]);
    assert!(repaired.stderr.contains("other/0 is stopped"), "{}", repaired.stderr);
    assert_eq!(repaired.text(), "state/0\n");
    promote().ok();
}
