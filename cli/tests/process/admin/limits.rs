//! Tests the shared limits as an operator meets them: each test uses one up, and runs the command that the health prints.

use super::mirrors::wait_for_metrics;
use crate::daemon::{Daemon, Setup};
use crate::dev_cluster::until;
use crate::running::{Ended, flowstone};
use serde_json::{Value, json};
use std::net::TcpStream;
use tempfile::TempDir;

/// A broker with one coordinator of each kind, and the topic `t`.
struct Operator {
    broker: Daemon,
    setup: Setup,
    folder: TempDir,
}

impl Operator {
    fn start(settings: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let setup = Setup::new(&folder.path().join("data")).set("cluster.internal_partitions=1");
        let setup = settings.iter().fold(setup, |setup, setting| setup.set(setting));
        let operator = Self { broker: setup.start(), setup, folder };
        operator.run("topic create t").ok();
        operator
    }

    /// Runs a command on the local socket, which has neither logins nor the cluster's limit on connections.
    fn run(&self, line: &str) -> Ended {
        let server = format!("unix:{}", self.folder.path().join("data/admin.sock").display());
        flowstone(&line.split(' ').chain(["--server", &server]).collect::<Vec<_>>())
    }

    fn transact(&self, id: &str) -> Ended {
        self.broker.feed(&["produce", "t", "--transactional-id", id], b"x\n")
    }

    fn add_group(&self, name: &str) -> Ended {
        self.run(&format!("group seek {name} --to start --topic t"))
    }

    fn add_schema(&self, subject: &str) -> Ended {
        self.broker.feed(&["schema", "create", subject, "-", "--format", "avro"], br#""int""#)
    }

    /// Returns the text and the remedy of the note about `limit`. The health must exit with 0.
    fn note(&self, limit: &str) -> Option<String> {
        let health = self.run("cluster health --wait 1m -o json").json();
        let mut notes = health["notes"].as_array().expect("notes").iter();
        let note = notes.find(|note| note["what"].to_string().contains(&format!("`{limit}`")))?;
        Some(format!("{}: {}", note["what"], note["remedy"]))
    }

    fn row(&self, limit: &str) -> Value {
        let rows = self.run("cluster limits -o json").json();
        rows.as_array().expect("rows").iter().find(|row| row["name"] == limit).expect(limit).clone()
    }

    /// Runs the commands in `advice` that begin with `command`, with `name` for their placeholder.
    fn follow(&self, advice: &str, command: &str, name: &str) {
        let commands: Vec<&str> = advice.split('`').filter(|part| part.starts_with(command)).collect();
        assert!(!commands.is_empty(), "no `{command}` in {advice}");
        for command in commands {
            let words = command.split(' ').skip(1);
            let words = words.map(|word| if ["NAME", "PREFIX", "ADDRESS"].contains(&word) { name } else { word });
            self.run(&words.collect::<Vec<_>>().join(" ")).ok();
        }
    }
}

type Add = fn(&Operator, &str) -> Ended;

#[test]
fn advice_raises_a_used_up_limit_without_a_restart() {
    let mut operator = Operator::start(&[
        "transaction.ids_per_partition=5",
        "group.groups_per_partition=5",
        "limits.schemas=5",
        "limits.topics=6",
    ]);
    let limits: [(&str, Add); 4] = [
        ("transaction.ids_per_partition", Operator::transact),
        ("group.groups_per_partition", Operator::add_group),
        ("limits.schemas", Operator::add_schema),
        ("limits.topics", |operator, name| operator.run(&format!("topic create {name}"))),
    ];
    for (limit, add) in limits {
        for number in 1..=5 {
            add(&operator, &format!("leak-{number}")).ok();
            assert_eq!(operator.note(limit).is_some(), number >= 4, "{limit} with {number}");
        }
        let note = operator.note(limit).expect("a note");
        assert!(note.contains("is used up") && note.contains("largest users: leak-* (5)"), "{note}");
        assert!(note.contains("raise the limit with"), "{note}");
        operator.follow(&note, "flowstone cluster config set", "");
        until("the end of the note", || operator.note(limit).is_none());
        add(&operator, "billing").ok();
    }
    operator.broker.stop();
    operator.broker = operator.setup.start();
    let series = |name: &str, value| format!("flowstone_limit_{name}{{limit=\"group.groups_per_partition\"}} {value}");
    wait_for_metrics(&operator.broker.admin, &[&series("used", 6), &series("max", 10)]);
    operator.run("cluster config unset group.groups_per_partition").ok();
    wait_for_metrics(&operator.broker.admin, &[&series("max", 5)]);
    assert!(operator.add_group("other").stderr.contains("group.groups_per_partition"));
    operator.add_group("billing").ok();
}

#[test]
fn advice_frees_ids_groups_and_queues() {
    let operator = Operator::start(&["transaction.ids_per_partition=3", "group.groups_per_partition=1"]);
    for id in ["billing", "leak-1", "leak-2"] {
        operator.transact(id).ok();
    }
    let counted = |flags: &str| operator.run(&format!("txn forget leak- -o json{flags}")).json();
    assert_eq!(counted(""), json!({"forgotten": 0, "kept": 2}), "they were used within an hour");
    until("the last markers", || counted(" --unused-for 1ms --dry-run")["forgotten"] == 2);
    let note = operator.note("transaction.ids_per_partition").expect("a note");
    operator.follow(&note, "flowstone txn forget", "leak-* --unused-for 1ms");
    assert_eq!(operator.run("txn list -o name").text(), "billing\n");
    operator.transact("shipping").ok();
    assert_eq!(operator.note("transaction.ids_per_partition"), None);

    operator.add_group("leak").ok();
    operator.follow(&operator.note("group.groups_per_partition").expect("a note"), "flowstone group delete", "leak");
    operator.add_group("billing").ok();

    for number in 1..=52 {
        operator.run(&format!("queue create mail-{number} --topic t")).ok();
    }
    let note = operator.note("queues_per_topic").expect("a note");
    assert!(note.contains("52 of 64") && note.contains("t (52)") && note.contains("the limit is fixed"), "{note}");
    operator.follow(&note, "flowstone queue delete", "mail-1");
    assert_eq!(operator.note("queues_per_topic"), None);
}

#[test]
fn advice_lowers_the_use_of_the_other_stored_limits() {
    let operator = Operator::start(&[]);
    operator.add_schema("s").ok();
    for line in
        ["user create u", "acl allow u describe --topic t", "quota set u --requests 9", "queue create q --topic t"]
    {
        operator.run(line).ok();
    }
    for (limit, command, name) in [
        ("versions_per_subject", "flowstone schema delete", "s"),
        ("quotas", "flowstone quota unset", "User:u"),
        ("acls", "flowstone acl delete", "User:u"),
        ("users", "flowstone user delete", "User:u"),
        ("queue_starts", "flowstone queue delete", "q"),
        ("limits.partitions", "flowstone topic delete", "t"),
    ] {
        let row = operator.row(limit);
        assert_eq!(row["users"], json!([{"name": name, "prefix": null, "used": 1}]), "{row}");
        operator.follow(row["remedy"].as_str().expect("text"), command, name);
        assert_eq!(operator.row(limit)["used"], 0, "{limit}");
    }
}

#[test]
fn advice_admits_connections_again() {
    let operator = Operator::start(&["limits.connections=5", "limits.handshake_timeout=1h"]);
    let _held: Vec<TcpStream> =
        (0..6).map(|_| TcpStream::connect(&operator.broker.server).expect("accepted")).collect();
    let note = until("a refusal", || operator.note("limits.connections").filter(|note| note.contains("has refused")));
    assert!(note.contains("largest users: 127.0.0.1 (5)"), "{note}");
    assert!(note.contains("stop the client that opens too many"), "{note}");
    operator.follow(&note, "flowstone cluster config set", "");
    operator.broker.run(&["topic", "list"]).ok();
    wait_for_metrics(&operator.broker.admin, &["flowstone_connections_max{limit=\"limits.connections\"} 10"]);
}

#[test]
fn users_of_a_limit_are_named_only_to_those_who_may_describe_them() {
    let operator = Operator::start(&["transaction.ids_per_partition=2", "group.groups_per_partition=2"]);
    for name in ["secret-1", "secret-2"] {
        operator.transact(name).ok();
        operator.add_group(name).ok();
        operator.add_schema(name).ok();
        operator.run(&format!("topic create {name}")).ok();
        operator.run(&format!("quota set ClientId:{name} --in 1MB")).ok();
    }
    operator.run("user create ann --role admin").ok();
    operator.run("acl allow User:ANONYMOUS describe --cluster").ok();
    operator.run("cluster config set security.access=enforce").ok();
    let seen = |command| operator.broker.run(&["cluster", command, "-o", "json"]).text();
    let all = seen("health") + &seen("limits");
    assert!(all.contains("a name that you may not see (2)") && !all.contains("secret"), "{all}");
    operator.run("acl allow User:ANONYMOUS describe --group secret-*").ok();
    assert_eq!(seen("health").matches("secret-* (2)").count(), 1);
}
