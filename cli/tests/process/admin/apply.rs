//! Tests `flowstone apply` and `flowstone export` against a broker.

use super::mirrors::wait_for_metrics;
use crate::daemon::{Daemon, Setup};
use crate::running::{Ended, Running, flowstone};
use flowstone_test_support::blocking::until;
use flowstone_test_support::free_address;
use serde_json::json;

const FILE: &str = r#"[topics."orders.eu"]
partitions = 2
config.retention.ms = "30d"

[roles]
analysts = ["bob", "Group:data"]

[acls]
"Role:analysts" = [{ allow = "consume", topic = "orders*" }, { deny = "read", group = "g", host = "10.0.0.7" }]

[quotas]
bob = { in = "10MB", connections = 100 }
"#;

fn apply(broker: &Daemon, file: &str, flags: &[&str]) -> Ended {
    broker.feed(&[&["apply", "-f", "-"], flags].concat(), file.as_bytes())
}

#[test]
fn cluster_follows_file_and_loses_only_what_is_pruned() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let export = || broker.run(&["export"]).text();
    let prune = ["--prune", "topics,settings,roles,acls,quotas"];
    let empty = export();
    broker.run(&["cluster", "config", "set", "cluster.name=prod"]).ok();
    assert_eq!(export(), empty, "a file does not carry the name to another cluster");

    let planned = apply(&broker, FILE, &["--dry-run"]).text();
    assert!(planned.contains("+ acl: allow Role:analysts read on topic `orders*`\n"), "{planned}");
    assert_eq!(export(), empty);
    let path = folder.path().join("windows.toml");
    let saved = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
    std::fs::write(&path, Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes))).expect("written");
    assert_eq!(broker.run(&["apply", "-f", path.to_str().expect("text")]).text(), planned);
    broker.run(&["acl", "test", "bob", "read", "--topic", "orders.eu"]).ok();
    assert_eq!(broker.run(&["quota", "list", "-o", "json"]).json()[0]["bytes_in"], 10_000_000);
    let exported = export();
    for unchanged in [FILE, &exported] {
        assert_eq!(apply(&broker, unchanged, &prune).text(), "");
    }
    broker.run(&["topic", "list", "--expect-cluster", "prod"]).ok();

    let changed = FILE.replace("= 2", "= 3").replace("30d", "1s").replace("= 100", "= 5");
    assert_eq!(
        apply(&broker, &changed, &[]).text(),
        "~ partitions orders.eu: 2 -> 3\n\
         ~ setting orders.eu: retention.ms = 2592000000 -> retention.ms = 1000\n\
         ~ quota User:bob: connections = 100 -> connections = 5\n"
    );
    assert_eq!(export(), exported.replace("= 2\n", "= 3\n").replace("2592000000", "1000").replace("= 100 ", "= 5 "));
    assert_eq!(
        apply(&broker, "[topics.\"orders.eu\"]", &["--prune", "settings", "-o", "json"]).json(),
        json!([{"action": "remove", "kind": "setting", "name": "orders.eu", "from": "retention.ms = 1000", "to": null}])
    );

    assert!(!broker.run(&["topic", "list", "--internal"]).text().contains("__schemas"), "no export creates it");
    let levels = "[compatibility]\nglobal = 'full'\nsubjects.'a.b' = 'NONE'";
    assert_eq!(apply(&broker, levels, &[]).text(), "+ compatibility: FULL\n+ compatibility a.b: NONE\n");
    assert!(export().ends_with("[compatibility]\nglobal = \"FULL\"\nsubjects.\"a.b\" = \"NONE\"\n\n[spaces]\n"));
    apply(&broker, "[quotas]", &[]).fails(0, &["nothing to change"]);
    broker.run(&["schema", "mode", "a.b", "--set", "readonly"]).ok();
    apply(&broker, "[compatibility]", &["--prune", "compatibility"]).fails(1, &["nothing was changed", "READONLY"]);
    apply(&broker, "[compatibility]", &["--prune", "compatibility", "--dry-run"]).fails(1, &["a.b is READONLY"]);
    broker.run(&["schema", "mode", "a.b", "--reset"]).ok();
    apply(&broker, "[compatibility]", &["--prune", "compatibility"]).fails(0, &["2 change(s) made"]);

    let full = export();
    apply(&broker, &empty, &[]).fails(0, &["topics (1), roles (2), acls (3), quotas (2)", "nothing to change"]);
    apply(&broker, &empty, &prune).fails(2, &["--yes", "orders.eu"]);
    assert_eq!(export(), full);
    apply(&broker, &empty, &[&prune[..], &["--yes"]].concat()).ok();
    assert_eq!(export(), empty);
}

#[test]
fn refused_topics_are_named_by_line_and_nothing_changes() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    broker.run(&["topic", "create", "old", "wide", "-p", "2"]).ok();
    let before = broker.run(&["export"]).text();
    let file = "[topics.fine]\n\
                [topics.old]\n\
                config.segment.ms = \"1h\"\n\
                config.retention.ms = \"soon\"\n\
                [topics.wide]\n\
                partitions = 1\n\
                [topics.new]\n\
                replicas = 3\n\
                [topics.\"no name\"]\n\
                [roles]\n\
                viewer = \"ann\"\n";
    apply(&broker, file, &[]).fails(2, &["4 mistake(s)", "stdin:4: ", "stdin:6: ", "stdin:8: ", "stdin:9: "]);
    apply(&broker, "", &["--prune", "topics", "--yes"]).fails(2, &["describes nothing"]);
    assert_eq!(broker.run(&["export"]).text(), before);
}

#[test]
fn standby_is_told_of_missing_users_and_apply_leaves_its_copies_alone() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let setup = |name: &str| Setup::new(&folder.path().join(name));
    let kafka = free_address();
    let (primary, standby) = (setup("primary").set(&format!("listen.kafka={kafka}")).start(), setup("standby").start());
    primary.run(&["user", "create", "shop"]).ok();
    apply(&primary, FILE, &[]).ok();
    let said = primary.run(&["export"]).fails(0, &["warning", "`flowstone user create`", "file: shop\n"]);
    assert!(!said.contains("left out: pins") && !said.contains("unknown"), "{said}");
    primary.run(&["partition", "move", "orders.eu", "0", "--to", "1"]).ok();
    primary.run(&["cluster", "config", "set", "cluster.name=prod"]).ok();
    primary.run(&["export"]).fails(0, &["left out: pins (`orders.eu/0`)", "`cluster.name`"]);

    let path = folder.path().join("m.toml");
    let path = path.to_str().expect("text");
    let write = |access: &str| {
        let from = format!("from = {{ kafka = '{kafka}', server = 'unix:primary/admin.sock' }}");
        let text = format!("name = 'm'\ntopics = '.*'\naccess = {access}\n{from}\nto.server = '{}'", standby.server);
        std::fs::write(path, text).expect("written");
    };
    write("'acls'");
    flowstone(&["mirror", "run", path, "--dry-run"])
        .fails(0, &["create them at the destination: User:shop", "dry run: access: add ACL"]);
    let copier = Running::start(&["mirror", "run", path]);
    until("the problem", || {
        let listed = standby.run(&["mirror", "list", "-o", "json"]).text();
        if listed.contains("User:shop") { Ok(()) } else { Err(listed) }
    });
    flowstone(&["mirror", "promote", path, "--force", "--dry-run"]).fails(0, &["warning: access: users that cannot"]);
    drop(copier);

    write("['users', 'acls', 'quotas']");
    let metrics = free_address().to_string();
    let _copier = Running::start(&["mirror", "run", path, "--metrics", &metrics]);
    wait_for_metrics(&metrics, &["flowstone_mirror_access_in_step{mirror=\"m\"} 1"]);
    let exported = standby.run(&["export"]).text();
    assert!(
        exported.contains("analysts") && exported.contains("10MB") && !exported.contains("orders.eu"),
        "{exported}"
    );
    let prune = ["--prune", "topics,settings,roles,acls,quotas", "--yes"];
    for file in ["[topics]\n[roles]\n[acls]\n[quotas]", &exported, &FILE.replace("30d", "1s")] {
        apply(&standby, file, &prune).fails(0, &["mirror", "nothing to change"]);
    }
}

#[test]
fn many_topics_are_created_changed_exported_and_searched_each_with_its_own_result() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let file = |days: fn(usize) -> usize| {
        String::from_iter((10..30).map(|n| format!("[topics.t{n}]\nconfig.retention.ms = '{}d'\n", days(n))))
    };
    apply(&broker, &file(|_| 1), &[]).ok();
    apply(&broker, &file(|n| n), &[]).ok();
    for topic in ["t12", "t27"] {
        broker.feed(&["produce", topic, "-k", "|"], b"ada|1\n").ok();
    }
    let found = broker.run(&["key", "erase", "t.*", "ada", "--yes", "-o", "json"]).json();
    let topics = found["topics"].as_array().expect("topics");
    let with_records = topics.iter().filter(|topic| topic["found"] != json!([])).map(|topic| &topic["topic"]);
    assert_eq!((topics.len(), Vec::from_iter(with_records)), (20, vec![&json!("t12"), &json!("t27")]));

    let exported = broker.run(&["export"]);
    assert!(exported.stderr.contains("in `t12`, `t27`"), "{}", exported.stderr);
    let text = exported.text();
    for n in 10..30 {
        let topic =
            format!("[topics.t{n}]\npartitions = 1\nreplicas = 1\nconfig.retention.ms = {}", n * 86_400_000_u64);
        assert!(text.contains(&topic), "{topic} in {text}");
    }
}

#[test]
fn file_that_exceeds_a_limit_only_as_a_whole_changes_nothing() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    broker.run(&["space", "create", "ads", "--prefix", "ads.", "--partitions", "4", "--groups", "1"]).ok();
    broker.run(&["cluster", "config", "set", "limits.topics=4"]).ok();
    let before = broker.run(&["export"]).text();
    let many = |count: usize, line: fn(usize) -> String| String::from_iter((0..count).map(line));
    let in_space = many(3, |n| format!("[topics.'ads.{n}']\npartitions = 2\n"));
    for (file, says) in [
        (in_space.clone(), "stdin:6: space `ads` has 4 of its 4 partitions"),
        (format!("{in_space}[spaces.ads]\nprefix = 'ads.'\npartitions = 5"), "4 of its 5 partitions"),
        (many(5, |n| format!("[topics.t{n}]\n")), "limits.topics"),
        (many(2, |n| format!("[queues.'ads.{n}']\ntopics = 't'\n")) + "[topics.t]", "all of its 1 queues"),
        ("[topics.t]\n[roles]\n".to_owned() + &many(33, |n| format!("r{n} = 'ann'\n")), "32"),
        ("[acls]\n".to_owned() + &many(50_001, |n| format!("u{n}={{allow='read',topic='t'}}\n")), "50001 ACLs"),
        (many(1001, |n| format!("[spaces.s{n}]\nprefix = 's{n}.'\n")), "1000 spaces"),
        (many(20_000, |n| format!("[topics.t{n:060}]\n")), "split it"),
    ] {
        apply(&broker, &file, &[]).fails(2, &["nothing was changed", says]);
    }
    apply(&broker, &in_space, &["--dry-run"]).fails(2, &["4 of its 4 partitions"]);
    assert_eq!(broker.run(&["export"]).text(), before);
}

#[test]
fn topics_that_queues_apps_and_clients_need_are_not_pruned() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let broker = Daemon::start(&folder.path().join("data"));
    let run = |line: &str| broker.run(&Vec::from_iter(line.split(' ')));
    run("topic create jobs dead new-jobs app-seen-changelog app.seen.changelog gone-seen-changelog watched idle").ok();
    broker
        .feed(
            &["apply", "-f", "-"],
            b"[queues.mail]\ntopics = 'jobs'\nconfig.errors.deadletterqueue.topic.name = 'dead'",
        )
        .ok();
    // A pipe that is stopped, and has no receiver.
    let pipe = folder.path().join("hook.toml");
    let text = "name = 'hook'\nbad_records = 'keep'\nfrom.topics = 'none'\nto.webhook = 'http://{}'";
    std::fs::write(&pipe, text.replace("{}", &flowstone_test_support::free_address().to_string())).expect("written");
    let runner = Running::start(&["pipe", "run", pipe.to_str().expect("text"), "--server", &broker.server]);
    until("the pipe", || run("pipe list -o json").text().contains("hook.rejected"));
    drop(runner);
    broker.feed(&["produce", "idle"], b"a\n").ok();
    run("consume idle -g app -n 1 --from start").ok();
    let _reader = Running::start(&["consume", "watched", "--server", &broker.server]);
    until("the reader", || run("topic clients watched").text().contains("reads"));

    let pruned = apply(&broker, "[topics]\n[queues.more]\ntopics = 'new-jobs'", &["--prune", "topics", "--yes"]);
    pruned.fails(
        0,
        &["queue mail reads it", "dead letters of queue mail", "queue more", "stream app app", "uses it now"],
    );
    let left = run("topic list -o name").text();
    let (of_pipe, left): (Vec<_>, Vec<_>) =
        left.lines().filter(|name| !name.starts_with("more")).partition(|name| name.starts_with("hook."));
    assert_eq!(of_pipe, ["hook.pipe", "hook.rejected"]);
    assert_eq!(left, ["app-seen-changelog", "app.seen.changelog", "dead", "jobs", "new-jobs", "watched"]);
}
