//! Tests `cluster compare` with a cluster and its restore.

use crate::daemon::{Daemon, Setup};
use crate::running::{Ended, FLOWSTONE, Running};
use flowstone_inventory::{Answer, Kind, Way};
use flowstone_test_support::free_address;
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

/// Gives the cluster A some state of every kind that a restore brings back.
const FILL: &str = r#"
    a archive enable
    a topic create holed
    echo gone | a produce holed
    a backup create
    find archive -path '*/objects/*' -type f >first-objects
    a topic create orders jobs
    a topic create people -c cleanup.policy=compact -c flowstone.key.index=true
    seq 3 | a produce orders
    seq 3 | a produce jobs
    a bench produce --topic large --records 60 --size 100000 --commit-every 10ms
    printf 'ada:1\nbob:2\n' | a produce people -k :
    a key erase people ada --yes
    a group seek billing --topic orders --to 2
    a queue create mail --topic jobs
    a queue take mail -n 1
    echo '{ "type": "enum", "name": "E", "symbols": ["X"] }' | a schema create orders-value - --format avro
    echo 'syntax = "proto3"; message M { int32 n = 1; }' | a schema create notes - --format protobuf
    echo '{ "type": "enum", "name": "Paid", "symbols": ["X"] }' | a schema create shop.Paid - --format avro
    a topic create events
    printf '\0\0\0\0\3\0\n' | a produce events
    a schema config orders-value --compatibility full
    a user create ann --role viewer >ann.password
    a user create bob --role admin
    a acl allow ann read --topic '*'
    a quota set bob --in 10MB
    a space create ads --prefix ads. --owner Role:team-ads --disk 1GB --require 'retention.ms<=30d'
    a cluster config set security.access=enforce
    a backup create
    b cluster restore "$(a archive status -o name)" --yes
"#;

/// A cluster and its restore. The profiles `a`, `b` and `port` (Kafka's port of A) log in as a user who may read all.
struct Clusters {
    brokers: [Daemon; 2],
    kafka: String,
    http: String,
    folder: TempDir,
}

impl Clusters {
    fn start() -> Clusters {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let (archive, kafka, http) = (folder.path().join("archive"), free_address(), free_address().to_string());
        std::fs::create_dir(&archive).expect("a folder");
        let setup = |name| Setup::new(&folder.path().join(name)).set(&format!("archive.url={}", archive.display()));
        let a = setup("a").set(&format!("listen.kafka={kafka}")).set(&format!("listen.http={http}"));
        let clusters = Clusters { brokers: [a.start(), setup("b").start()], kafka: kafka.to_string(), http, folder };
        clusters.shell(FILL).ok();
        let [a, b] = &clusters.brokers;
        for (name, server) in [("a", &a.server), ("b", &b.server), ("port", &kafka.to_string())] {
            let login = "--user ann --password-file ann.password";
            clusters.shell(&format!("flowstone profile create {name} --server {server} {login}")).ok();
        }
        clusters
    }

    /// Runs a script, in which `a` and `b` are `flowstone` as each cluster's administrator.
    #[track_caller]
    fn shell(&self, script: &str) -> Ended {
        let sides = ["a", "b"].map(|it| format!("{it}() {{ flowstone --server unix:{it}/admin.sock \"$@\"; }}\n"));
        let path = format!("{}:{}", Path::new(FLOWSTONE).parent().expect("a folder").display(), env!("PATH"));
        let mut command = Command::new("sh");
        command.args(["-ec", &(sides.concat() + script)]).current_dir(self.folder.path());
        command.env_clear().env("PATH", path).env("XDG_CONFIG_HOME", self.folder.path());
        Running::spawn(command).end()
    }

    #[track_caller]
    fn compare(&self, arguments: &str, exit: i32) -> Value {
        let text = self.shell(&format!("flowstone cluster compare {arguments} -o json >report 2>&1 || echo $?")).text();
        let report = std::fs::read_to_string(self.folder.path().join("report")).expect("written");
        assert_eq!(text.trim().parse().unwrap_or(0), exit, "{arguments}: {report}");
        let json = &report[report.find('{').unwrap_or(0)..];
        serde_json::Deserializer::from_str(json).into_iter().next().and_then(Result::ok).unwrap_or_default()
    }
}

fn of(report: &Value, kind: Kind) -> &Value {
    report["kinds"].as_array().expect("a list").iter().find(|it| it["kind"] == kind.name()).expect("listed")
}

/// Returns the permission without which `kind` is unknown, a script that plants a difference, and the item that differs.
fn case(kind: Kind) -> Option<(&'static str, &'static str, &'static str)> {
    Some(match kind {
        Kind::Topics => ("describe --topic jobs", "b topic create extra", "extra"),
        Kind::TopicSettings => {
            ("describe-configs --topic jobs", "b topic alter jobs -c retention.ms=9d", "jobs/retention.ms")
        }
        Kind::Records => ("read --topic orders", "echo other | b produce orders", "orders/0"),
        Kind::GroupOffsets => ("describe --group billing", "b group delete billing --yes", "billing/orders/0"),
        Kind::Queues => {
            ("describe-configs --group mail", "a queue alter mail --add-topic orders", "mail/topics/orders")
        }
        Kind::QueueProgress => ("read --topic jobs", "b queue take mail -n 1", "mail/jobs/0"),
        Kind::Schemas => ("describe --subject notes", "b schema delete notes --yes", "notes/1"),
        Kind::SchemaSettings => {
            ("describe-configs --subject notes", "b schema mode orders-value --set readonly", "orders-value/mode")
        }
        Kind::Users => ("describe --cluster", "b user passwd bob", "User:bob/password"),
        Kind::Roles => ("describe --cluster", "b role grant auditors bob", "User:bob/Role:auditors"),
        Kind::Acls => ("describe --cluster", "a acl deny bob write --subject s", "User:bob/deny write subject \"s\""),
        Kind::Quotas => ("describe-configs --cluster", "b quota set bob --in 9MB", "User:bob/producer_byte_rate"),
        Kind::Spaces => ("describe --cluster", "b space alter ads --disk 2GB", "ads/disk_bytes"),
        Kind::ClusterSettings => {
            ("describe-configs --cluster", "b cluster config set num.partitions=2", "num.partitions")
        }
        Kind::Erasures => {
            ("read --topic people", "a key erase people bob --yes; seq -f %g:x 2 | b produce people -k :", "people/0")
        }
        Kind::LostRanges => (
            "describe --topic holed",
            "echo kept | a produce holed; a backup create; a topic delete holed --yes; rm $(cat first-objects)
             a topic restore holed --skip-lost",
            "holed/0",
        ),
        Kind::Pins => ("describe --topic jobs", "b partition move jobs 0 --to 1", "jobs/0"),
        Kind::AuditLog | Kind::Usage | Kind::DeletedTopics => return None,
    })
}

fn nothing_looked_at_is_unknown(clusters: &Clusters, registry_of_a: &str) {
    let first_doubt = |arguments: &str, kind| of(&clusters.compare(arguments, 8), kind)["unknown"][0].to_string();

    assert!(first_doubt("a a --topic orders --records --wait 1h", Kind::Records).contains("with itself"));
    assert!(first_doubt("kafka:port a --only topics", Kind::Topics).contains("with itself"));
    assert!(first_doubt(&format!("b a --only schemas {registry_of_a}"), Kind::Schemas).contains("with itself"));

    let login = "user = 'ann', password_file = 'ann.password'";
    let [kafka, b] = [&clusters.kafka, &clusters.brokers[1].server];
    let file = format!(
        "name = 'm'\ntopics = ['odrers']\nfrom = {{ kafka = '{kafka}', {login} }}\nto = {{ server = '{b}', {login} }}\n"
    );
    std::fs::write(clusters.folder.path().join("typo.toml"), file).expect("written");
    assert!(first_doubt("typo.toml --only topics,records,users", Kind::Records).contains("no topic"));
}

/// The records of `events` name a schema whose subject is not called after the topic.
fn subjects_that_the_records_need_are_compared(clusters: &Clusters) {
    clusters.compare("a b --topic events --records", 0);

    clusters.shell("b schema delete shop.Paid --yes").ok();
    for arguments in
        ["a b --topic events --offsets-only", "a b --topic events --records", "a b --topic events --only schemas"]
    {
        assert_eq!(of(&clusters.compare(arguments, 1), Kind::Schemas)["differences"][0]["item"], "shop.Paid/1");
    }
    clusters.compare("a b --topic jobs --records", 0);
    clusters.shell("a schema delete shop.Paid --yes").ok();
}

#[test]
fn restore_is_equal_and_each_kind_is_unknown_without_its_permission_and_different_after_a_change() {
    let clusters = Clusters::start();
    let report = clusters.compare("a b", 0);
    for &kind in Kind::ALL {
        let is_left_out = matches!(Way::Comparison.answer(kind), Answer::LeftOut(_));
        assert_eq!(of(&report, kind)["verdict"], if is_left_out { "skipped" } else { "equal" }, "{kind:?}");
    }
    assert!(of(&report, Kind::Records)["records_compared"].as_u64() >= Some(69), "{report}");
    let cases = || Kind::ALL.iter().filter_map(|kind| Some((*kind, case(*kind)?)));
    for (kind, (permission, ..)) in cases() {
        clusters.shell(&format!("a acl deny ann {permission}")).ok();
        // Both sides hide the same, so that their lists look equal.
        let report = clusters.compare(&format!("a a --only {}", kind.name()), 8);
        assert_eq!(report["verdict"], "unknown");
        // One cluster named twice is unknown anyway. Only a finding about a side shows that the denial was noticed.
        assert!(of(&report, kind)["unknown"].to_string().contains("in A, "), "{}", of(&report, kind));
        if matches!(kind, Kind::Topics | Kind::GroupOffsets) {
            clusters.compare(&format!("kafka:port b --only {}", kind.name()), 8);
            clusters.compare("a b --only topics --topic orders", 0);
        }
        clusters.shell(&format!("a acl delete ann {permission} --deny")).ok();
    }

    let registry =
        format!("--registry http://{} --registry-user ann --registry-password-file ann.password", clusters.http);
    let through_kafka = format!("kafka:port b --records {registry}");
    let shown_to_kafka = [Kind::Topics, Kind::TopicSettings, Kind::Records, Kind::GroupOffsets, Kind::Queues];
    let shown_to_kafka = [&shown_to_kafka[..], &[Kind::Schemas, Kind::SchemaSettings]].concat();
    let report = clusters.compare(&through_kafka, 8);
    for (kind, _) in cases() {
        let verdict = if shown_to_kafka.contains(&kind) { "equal" } else { "unknown" };
        assert_eq!(of(&report, kind)["verdict"], verdict, "{}", of(&report, kind));
    }

    nothing_looked_at_is_unknown(&clusters, &registry);
    subjects_that_the_records_need_are_compared(&clusters);

    clusters.shell("echo 4 | a produce orders").ok();
    assert_eq!(of(&clusters.compare("a b", 7), Kind::Records)["behind_by"], 1);
    clusters.shell("flowstone cluster compare b a").fails(1, &["differ in: records"]);
    clusters.compare("a b --topic odrers", 3);
    // Only a log that has lost records stores the erasure of a key that it lacks.
    clusters.shell("a topic trim orders 0 1 --yes; b topic trim orders 0 1 --yes").ok();
    clusters.shell("a key erase orders nobody --yes; echo cy:3 | a produce people -k :").ok();
    clusters.compare("a b --topic orders --offsets-only", 1);
    assert_eq!(of(&clusters.compare("a b --topic orders --records", 7), Kind::Erasures)["verdict"], "equal");

    cases().for_each(|(_, (_, plant, _))| drop(clusters.shell(plant).ok()));
    let reports = ["a b", &through_kafka].map(|arguments| clusters.compare(arguments, 1));
    for (kind, (.., item)) in cases() {
        for report in &reports[..if shown_to_kafka.contains(&kind) { 2 } else { 1 }] {
            let differences = of(report, kind)["differences"].as_array().expect("a list");
            assert!(differences.iter().any(|it| it["item"] == item), "{item}: {}", of(report, kind));
        }
    }
    clusters.compare("a b --only users,roles,acls,quotas --ignore User:bob", 0);
}
