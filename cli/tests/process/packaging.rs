//! Tests the files that are shipped with the program. The dashboard and the alerts must use metrics that a broker has,
//! and the systemd unit must run a broker.

use crate::daemon::{Daemon, Setup};
use crate::running::{FLOWSTONE, Running, flowstone};
use flowstone_client::Client;
use flowstone_protocol::pb;
use flowstone_test_support::free_address;
use rustix::process::Signal;
use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

#[derive(Deserialize)]
struct Alerts {
    groups: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    rules: Vec<Alert>,
}

#[derive(Deserialize)]
struct Alert {
    alert: String,
    expr: String,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
}

fn shipped(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(root.join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn alerts() -> Vec<Alert> {
    let alerts: Alerts = serde_saphyr::from_str(&shipped("packaging/prometheus/alerts.yml")).expect("rules");
    alerts.groups.into_iter().flat_map(|group| group.rules).collect()
}

/// Collects into `found` the string value of every field named `key`, at any nesting depth.
fn all<'a>(value: &'a Value, key: &str, found: &mut Vec<&'a str>) {
    match value {
        Value::Array(values) => values.iter().for_each(|value| all(value, key, found)),
        Value::Object(fields) => {
            for (name, value) in fields {
                match value {
                    Value::String(text) if name == key => found.push(text),
                    _ => all(value, key, found),
                }
            }
        }
        _ => {}
    }
}

fn scraped(admin: SocketAddr) -> String {
    let mut socket = TcpStream::connect(admin).expect("the admin listener");
    write!(socket, "GET /metrics HTTP/1.1\r\nhost: broker\r\nconnection: close\r\n\r\n").expect("sent");
    let mut text = String::new();
    socket.read_to_string(&mut text).expect("text");
    text
}

/// Sends version 1 of Kafka's `Metadata` request for the topic `x`, and waits for the start of the response.
fn ask_for_missing_topic(kafka: SocketAddr) {
    let mut socket = TcpStream::connect(kafka).expect("the Kafka listener");
    socket.write_all(b"\0\0\0\x11\0\x03\0\x01\0\0\0\x07\xff\xff\0\0\0\x01\0\x01x").expect("sent");
    socket.read_exact(&mut [0; 4]).expect("a response");
}

fn create_mirror_topic(broker: &Daemon) {
    let source = pb::MirrorSource { cluster_id: "far".into(), topic: "t".into(), topic_id: vec![7; 16].into() };
    let (mirror, name) = ("edge".to_owned(), "copy".to_owned());
    let request = pb::CreateMirrorTopicRequest { mirror, source: Some(source), name, ..Default::default() };
    let create = async {
        let copying = Client::connect(&broker.server).await?.mirrors().copying();
        copying.create_topic(request).await?;
        // One metric is unknown until a copier has reported.
        let listed = copying.list(pb::ListMirrorsRequest::default()).await?;
        let report =
            pb::MirrorTopicReport { topic_id: listed.mirrors[0].topics[0].topic_id.clone(), ..Default::default() };
        copying
            .report(pb::ReportMirrorRequest {
                mirror: "edge".into(),
                topics: vec![report],
                problems: vec![],
                ..Default::default()
            })
            .await
    };
    tokio::runtime::Runtime::new().expect("a runtime").block_on(create).expect("a mirror topic");
}

/// Starts a broker, sends it some traffic and scrapes it. Returns each metric name with its label names.
fn series(folder: &Path) -> BTreeMap<String, BTreeSet<String>> {
    let admin = free_address();
    let kafka = free_address();
    // One metric exists only with a certificate.
    let dir = folder.to_str().expect("text");
    flowstone(&["cert", "create-ca", "--dir", dir]).ok();
    flowstone(&["cert", "create-broker", "localhost", "--dir", dir]).ok();
    std::fs::create_dir(folder.join("archive")).expect("a folder");
    let broker: Daemon = Setup::new(&folder.join("data"))
        .set(&format!("archive.url={dir}/archive"))
        .set(&format!("listen.admin={admin}"))
        .set(&format!("listen.kafka={kafka}"))
        .set(&format!("tls.certificate={dir}/localhost.crt"))
        .set(&format!("tls.key={dir}/localhost.key"))
        .set("tls.clients=optional")
        .start();
    broker.run(&["topic", "create", "t"]).ok();
    broker.feed(&["produce", "t"], b"a line\n").ok();
    broker.run(&["consume", "t", "-g", "readers", "-e"]).ok();
    broker.run(&["archive", "enable"]).ok();
    broker.run(&["backup", "create"]).ok();
    create_mirror_topic(&broker);
    broker.run(&["queue", "create", "q", "--topic", "t", "--hold", "1GiB"]).ok();
    broker.run(&["space", "create", "all", "--prefix", "", "--disk", "1GB"]).ok();
    // Cause an error, so that the metric for errors has a value.
    broker.run(&["topic", "delete", "nothing", "--yes"]).fails(3, &["nothing"]);
    ask_for_missing_topic(kafka);
    let mut text = scraped(admin);
    // The broker updates some metrics only every few seconds.
    let began = Instant::now();
    while ![
        "flowstone_group_lag{",
        "flowstone_queue_stalled_partitions{",
        "flowstone_queue_held_bytes{",
        "flowstone_queue_oldest_open_seconds{",
        "flowstone_kafka_errors_total{",
        "flowstone_autopilot_broker_load{",
        "flowstone_space_used{",
    ]
    .iter()
    .all(|metric| text.contains(metric))
    {
        assert!(began.elapsed() < Duration::from_secs(90), "a metric is missing: {text}");
        std::thread::sleep(Duration::from_millis(50));
        text = scraped(admin);
    }
    let mut series: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for line in text.lines().filter(|line| line.starts_with("flowstone_")) {
        let (name, rest) = line.split_at(line.find(['{', ' ']).expect("a value"));
        let labels = series.entry(name.to_owned()).or_default();
        // Prometheus adds these labels to all metrics.
        labels.extend(["instance", "job"].map(str::to_owned));
        if let Some((inside, _)) = rest.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
            labels.extend(inside.split(',').filter_map(|label| Some(label.split_once('=')?.0.to_owned())));
        }
    }
    series
}

/// Returns the metric names in a PromQL expression, each with the labels that the expression filters on.
fn asked(expression: &str) -> Vec<(&str, Vec<&str>)> {
    let mut asked = Vec::new();
    let mut rest = expression;
    while let Some(at) = rest.find("flowstone_") {
        let tail = &rest[at..];
        let end = tail.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(tail.len());
        let (name, behind) = tail.split_at(end);
        let labels =
            behind.strip_prefix('{').and_then(|inside| inside.split_once('}')).map_or("", |(inside, _)| inside);
        let labels = labels.split(',').filter_map(|label| Some(label.split(['=', '!']).next()?.trim()));
        asked.push((name, labels.filter(|label| !label.is_empty()).collect()));
        rest = behind;
    }
    asked
}

#[test]
fn dashboard_and_alerts_use_existing_metrics() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut series = series(folder.path());
    // The broker's own test of this page runs without an archive.
    let page = shipped("docs/operate/monitoring.md");
    let of_archive = |name: &&str| name.starts_with("flowstone_archive_") || name.starts_with("flowstone_backup_");
    let documented: BTreeSet<&str> = page.split('`').filter(of_archive).collect();
    let whole = series.keys().filter(|name| !name.ends_with("_bucket") && !name.ends_with("_sum"));
    assert_eq!(documented, whole.map(|name| name.trim_end_matches("_count")).filter(of_archive).collect());
    // The tests of pipes compare these with what a runner serves.
    for name in page.split('`').filter(|name| name.starts_with("flowstone_pipe_")) {
        series.insert(name.to_owned(), ["instance", "job", "pipe"].map(str::to_owned).into());
    }
    let dashboard: Value = serde_json::from_str(&shipped("packaging/grafana/flowstone.json")).expect("a dashboard");
    let mut expressions = Vec::new();
    all(&dashboard, "expr", &mut expressions);
    all(&dashboard, "definition", &mut expressions);
    assert!(expressions.len() > 40, "{}", expressions.len());
    let alerts = alerts();
    assert!(alerts.len() > 15, "{}", alerts.len());
    expressions.extend(alerts.iter().map(|alert| alert.expr.as_str()));
    for expression in expressions {
        let asked = asked(expression);
        assert!(!asked.is_empty(), "{expression} asks for nothing");
        for (name, labels) in asked {
            let has = series.get(name).unwrap_or_else(|| panic!("{name} is not in /metrics: {expression}"));
            for label in labels {
                assert!(has.contains(label), "{name} has no label {label}: {expression}");
            }
        }
        // At least one metric must have each label that the expression groups by.
        for by in expression.split("by (").skip(1) {
            for label in by.split_once(')').expect("closed").0.split(',').map(str::trim) {
                assert!(series.values().any(|labels| labels.contains(label)), "no label {label}: {expression}");
            }
        }
    }
}

#[test]
fn every_alert_has_advice_and_documentation() {
    let page = shipped("docs/operate/monitoring.md");
    let alerts = alerts();
    let names: BTreeSet<&str> = alerts.iter().map(|alert| alert.alert.as_str()).collect();
    assert_eq!(names.len(), alerts.len(), "two alerts of one name");
    for alert in &alerts {
        assert!(page.contains(&format!("`{}`", alert.alert)), "{} is not in docs/operate/monitoring.md", alert.alert);
        for key in ["summary", "description", "command"] {
            assert!(alert.annotations.contains_key(key), "{} has no {key}", alert.alert);
        }
        let command = &alert.annotations["command"];
        assert!(page.contains(command.as_str()), "`{command}` of {} is not in docs/operate/monitoring.md", alert.alert);
        assert!(matches!(alert.labels["severity"].as_str(), "critical" | "warning" | "info"), "{}", alert.alert);
    }
    for word in page.split('`').filter(|word| word.starts_with("Flowstone") && word.len() > "Flowstone".len()) {
        assert!(names.contains(word), "docs/operate/monitoring.md names {word}, and no alert is called so");
    }
}

#[test]
fn systemd_unit_runs_broker_and_does_not_retry_invalid_configuration() {
    let unit = shipped("packaging/flowstone.service");
    let settings: BTreeMap<&str, &str> =
        unit.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once('=')).collect();
    let commands: Vec<&&str> = settings.keys().filter(|key| key.starts_with("Exec")).collect();
    assert_eq!(commands, [&"ExecReload", &"ExecStart"], "its exit code alone may keep systemd from trying again");
    let start: Vec<&str> = settings["ExecStart"].split(' ').collect();
    let [program, command, "--config", config] = start[..] else { panic!("{start:?}") };
    let installed = unit.split("[Unit]").next().expect("what is said before it");
    assert!(installed.contains(program) && installed.contains(config), "it says where both belong: {installed}");

    // systemd creates this directory and lets the broker write to it. The configuration must name the same directory.
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let shipped_config = root.join("packaging/broker.toml");
    let shipped_config = shipped_config.to_str().expect("text");
    let explained = flowstone(&["config", "explain", "--config", shipped_config, "-o", "json"]).json();
    let value = |key: &str| {
        let rows = explained.as_array().expect("a list");
        rows.iter().find(|row| row["key"] == key).expect("every key is told")["value"].as_str().expect("text")
    };
    assert_eq!(value("node.data_dir"), format!("/var/lib/{}", settings["StateDirectory"]));
    assert_eq!(value("limits.open_files"), settings["LimitNOFILE"]);
    assert_eq!(settings["StateDirectoryMode"], "0700");
    // systemd restarts the broker however often it fails.
    assert_eq!(settings["StartLimitIntervalSec"], "0");

    // Run the unit's command with the shipped configuration. Only paths and addresses differ. They are set with
    // environment variables, as in the unit's environment file.
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut broker = Command::new(FLOWSTONE);
    broker.args([command, "--config", shipped_config]).env("FLOWSTONE_NODE__DATA_DIR", folder.path().join("data"));
    for listener in ["CLIENT", "PEER", "ADMIN", "KAFKA"] {
        broker.env(format!("FLOWSTONE_LISTEN__{listener}"), "127.0.0.1:0");
    }
    let mut broker = Running::spawn(broker);
    let mut said = BufReader::new(broker.child.stderr.take().expect("stderr is piped")).lines();
    let is_ready = said.by_ref().map_while(Result::ok).any(|line| line.contains("\"message\":\"ready\""));
    assert!(is_ready, "it ended before");
    assert_eq!(settings["KillSignal"], "SIGTERM");
    broker.signal(Signal::TERM).expect("it runs");
    broker.end().ok();

    let mut mistaken = Command::new(FLOWSTONE);
    mistaken.args([command, "--config", shipped_config]).env("FLOWSTONE_NODE__ID", "one");
    let code = settings["RestartPreventExitStatus"].parse().expect("one exit code");
    Running::spawn(mistaken).end().fails(code, &["node.id"]);
}
