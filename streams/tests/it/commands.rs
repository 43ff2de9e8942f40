//! The program `flowstone-streams`, against a real broker and apps in this process.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::time::Duration;

use flowstone_client::{AlterTopic, Client, Login, NewTopic, Position, Record, Secret};
use flowstone_streams::{
    App, BoxError, Context, ErrorKind, Found, Processor, Row, Running, Sink, Topic, Window, json, text,
};
use flowstone_test_support::{soon, until};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json as value};

use crate::support::Brokers;

const LINES: Topic<(), String> = Topic::new("lines", text());
const COUNTS: Topic<String, u64> = Topic::new("counts", json());
const CHANGELOG: &str = "shop.words.changelog";

struct Ran {
    code: i32,
    out: String,
    err: String,
}

fn command(server: &str, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_flowstone-streams"));
    command.args(line.split(' ')).env_clear().env("FLOWSTONE_SERVER", server).stdin(Stdio::null());
    command
}

fn finish(command: &mut Command) -> Ran {
    let output = tokio::task::block_in_place(|| command.output()).unwrap();
    let (out, err) = (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
    Ran { code: output.status.code().unwrap(), out, err }
}

fn run(brokers: &Brokers, line: &str) -> Ran {
    finish(&mut command(&brokers.cluster.servers(), line))
}

#[track_caller]
fn ok(brokers: &Brokers, line: &str) -> Ran {
    let ran = run(brokers, line);
    assert_eq!(ran.code, 0, "{line}: {}{}", ran.out, ran.err);
    ran
}

#[track_caller]
fn parsed(brokers: &Brokers, line: &str) -> Value {
    serde_json::from_str(&ok(brokers, &format!("{line} -o json")).out).unwrap()
}

#[track_caller]
fn fails(brokers: &Brokers, line: &str, code: i32, part: &str) -> Ran {
    let ran = run(brokers, line);
    assert!(ran.code == code && ran.err.contains(part), "{line}: {}: {}{}", ran.code, ran.out, ran.err);
    ran
}

/// Asserts that each of the lines is in a table, whatever the widths of its columns are.
#[track_caller]
fn assert_lines(table: &str, wanted: &[&str]) {
    let lines: Vec<String> = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    for wanted in wanted {
        assert!(lines.iter().any(|line| line.starts_with(wanted)), "no `{wanted}` in:\n{table}");
    }
}

/// Counts words behind a shuffle. With a standby, it leaves its group when it stops.
fn shop(brokers: &Brokers) -> App {
    let app = App::new("shop").state_dir(brokers.path("state")).standbys(1);
    let words = app.stream(LINES).flat_map(|line| line.split(' ').map(str::to_owned).collect::<Vec<_>>());
    words.key_by(Clone::clone).count("words").to(COUNTS);
    app
}

async fn shop_brokers() -> Brokers {
    Brokers::with(&[("lines", 1), ("counts", 1)]).await
}

async fn send(brokers: &Brokers, lines: &[&str]) {
    brokers.send(lines.iter().map(|line| Record::to("lines").value(*line))).await;
}

/// Sends a new word after all others, and waits until it is counted. Then checks the count of `a`, and stops the app.
async fn expect_a(brokers: &Brokers, running: Running, wanted: Option<u64>) {
    let last = format!("last-{}", rand::random::<u64>());
    send(brokers, &[&last]).await;
    let counted =
        until("the last word", async || running.get::<_, u64>("words", &last).await.unwrap() == Found::Here(Some(1)));
    tokio::select! {
        () = counted => {}
        error = running.failed() => panic!("{error}"),
    }
    assert_eq!(running.get::<_, u64>("words", &"a".to_owned()).await.unwrap(), Found::Here(wanted));
    running.stop().await.unwrap();
}

async fn run_shop(brokers: &Brokers, wanted: Option<u64>) {
    expect_a(brokers, shop(brokers).start(&brokers.client).await.unwrap(), wanted).await;
}

async fn expect_refusal(brokers: &Brokers, part: &str) {
    let running = shop(brokers).start(&brokers.client).await.unwrap();
    let error = soon("the app's error", running.failed()).await;
    assert!(error.kind() == ErrorKind::Positions && error.to_string().contains(part), "{error}");
}

/// Resumes the app, and checks why that has moved its position in `lines`.
#[track_caller]
fn expect_move(brokers: &Brokers, at: &str, reason: &str) {
    let moved = &parsed(brokers, &format!("resume shop --at {at}"))["positions"][0];
    assert_eq!((&moved["topic"], &moved["reason"]), (&value!("lines"), &value!(reason)));
}

async fn topics(brokers: &Brokers) -> Vec<String> {
    brokers.client.admin().list_topics().await.unwrap().into_iter().map(|topic| topic.name).collect()
}

async fn seek(brokers: &Brokers, offset: i64) {
    brokers.client.admin().reset_offsets("shop", &[Position::new("lines", 0, offset)], false).await.unwrap();
}

struct Nowhere;

impl Sink<String, u64> for Nowhere {
    async fn write(&mut self, _: &[Row<String, u64>]) -> Result<(), BoxError> {
        Ok(())
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Seen {
    by_length: BTreeMap<usize, String>,
    mean: f64,
}

struct Remember;

impl Processor for Remember {
    type Key = (String, i64);
    type In = String;
    type Out = String;
    type State = Seen;

    fn record(&self, at: &mut Context<'_, Self>, name: String) -> Result<(), BoxError> {
        *at.state = Some(Seen { by_length: BTreeMap::from([(name.len(), name)]), mean: f64::NAN });
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn list_describe_and_lag_show_a_running_app_and_a_stopped_one() {
    const CLICKS: Topic<String, String> = Topic::new("clicks", text());
    let brokers = Brokers::with(&[("lines", 1), ("counts", 1), ("clicks", 2), ("ship.manifest", 1)]).await;
    brokers.send([Record::to("ship.manifest").key("cargo").value("tea")]).await;
    run_shop(&brokers, None).await;
    let click =
        |partition, time| Record::to("clicks").partition(partition).key("ann").value("/").timestamp_millis(time);
    // 2024-02-29T23:59:59.999Z, then two late records.
    let times = std::iter::repeat_n(1_709_251_199_999, 3200).chain([1000, 2000]);
    brokers.send(times.map(|time| click(0, time))).await;

    let app = App::new("shop").state_dir(brokers.path("state")).standbys(1).quiet_after(None);
    let _ = app.stream(CLICKS).window(Window::tumbling(Duration::from_secs(1))).count("seconds");
    app.sink("nowhere", COUNTS, Nowhere);
    let client = Client::builder(brokers.cluster.servers()).client_id("host-1").connect().await.unwrap();
    let running = app.start(&client).await.unwrap();
    let idle = value!([{"app": "shop", "members": 1, "lag": 0, "sink_lag": 0}]);
    until("no lag", async || parsed(&brokers, "list") == idle).await;
    until("the late records", async || parsed(&brokers, "describe shop")["late_records"] == 2).await;
    let member = &parsed(&brokers, "describe shop")["members"][0];
    assert_eq!((&member["client_id"], &member["tasks"]), (&value!("host-1"), &value!([0, 1])));
    let described = ok(&brokers, "describe shop").out;
    assert_lines(&described, &["clicks source 2 yes", "seconds String 2", "nowhere counts shop.nowhere 1"]);
    assert_lines(&described, &["UNUSED-STORE", "Once no version needs `words`", "clicks 0 100% \"ann\""]);
    let (lag, end) = (ok(&brokers, "lag shop").out, brokers.records("clicks").await.pop().unwrap().offset + 1);
    assert_lines(&lag, &[&format!("clicks 0 {end} {end} 0 2024-02-29T23:59:59.999Z"), "nowhere counts 0"]);
    assert_lines(&lag, &["Windows wait for partition 1 of `clicks`, which has shown no time yet"]);

    brokers.send([click(1, 86_400_000)]).await;
    until("the time", async || parsed(&brokers, "lag shop")["windows_wait_for"]["time"] == 86_400_000).await;
    running.stop().await.unwrap();
    brokers.send([click(1, 0), click(1, 0), Record::to("counts").key("a").value("1")]).await;
    assert_lines(&ok(&brokers, "list").out, &["APP MEMBERS LAG SINK-LAG", "shop 0 2 1"]);
    let sentence = "Windows wait for partition 1 of `clicks`, which is at 1970-01-02T00:00:00.000Z and has a lag of 2.";
    assert_lines(&ok(&brokers, "lag shop").out, &[sentence]);
    assert_eq!(parsed(&brokers, "lag shop")["state_kept_for"], Value::Null);
    assert_eq!(parsed(&brokers, "describe shop")["corrects"], true);
    let app = App::new("shop").state_dir(brokers.path("state")).standbys(1).quiet_after(Some(Duration::ZERO));
    let _ = app.stream(CLICKS).window(Window::tumbling(Duration::from_secs(1))).count("seconds");
    let running = app.start(&client).await.unwrap();
    until("the quiet partition", async || ok(&brokers, "lag shop").out.contains("Partition 1 of `clicks` is quiet"))
        .await;
    running.stop().await.unwrap();
    brokers.client.admin().delete_group("shop").await.unwrap();
    assert_lines(&ok(&brokers, "lag shop").out, &[&format!("clicks 0 - {end} 3202")]);
    fails(&brokers, "get shop seconds ann", 2, "only tables, aggregates and processors");
    fails(&brokers, "describe ship", 3, "there is no app `ship`");
}

#[tokio::test(flavor = "multi_thread")]
async fn get_prints_committed_values_of_each_kind_of_store() {
    const NAMES: Topic<i64, String> = Topic::new("names", text());
    const PRICES: Topic<Vec<u8>, Vec<u32>> = Topic::new("prices", json());
    let brokers = Brokers::with(&[("lines", 3), ("counts", 1), ("names", 1), ("prices", 1)]).await;
    let name = |id: i64, name: &'static str| Record::to("names").key(id.to_be_bytes().to_vec()).value(name);
    let price = |key: &[u8]| Record::to("prices").key(key.to_vec());
    brokers.send([name(-7, "Ann\u{1b}\u{9b}"), price(&[0, 255]).value("[1,2]"), price(b"gone").value("[]")]).await;
    send(&brokers, &["a b c d a"]).await;
    let app = shop(&brokers);
    let groups = app.table(NAMES).group_by(|name| name[..1].to_owned());
    let _ = (app.table(PRICES), groups.sum("sums", |_| 1.5), groups.sum("wide", |_| -7_i128));
    let _ = groups.aggregate("lists", |list: &mut Vec<usize>, name| list.push(name.len()), |list, _| list.clear());
    let _ = app.stream(NAMES).key_by(|name| (name[..3].to_owned(), -1_i64)).process("seen", Remember);
    let running = app.start(&brokers.client).await.unwrap();
    for (key, wanted) in [
        ("words a", value!(2)),
        ("words b", value!(1)),
        ("words c", value!(1)),
        ("names -7", value!("Ann\u{1b}\u{9b}")),
        ("prices 0x00ff", value!([1, 2])),
        ("prices gone", value!([])),
        ("sums A", value!(1.5)),
        ("wide A", value!(-7)),
        ("lists A", value!([6])),
        (r#"seen ["Ann",-1]"#, value!({"by_length": {"6": "Ann\u{1b}\u{9b}"}, "mean": "NaN"})),
    ] {
        let ran =
            until(key, async || Some(run(&brokers, &format!("get shop {key}"))).filter(|ran| ran.code != 3)).await;
        assert_eq!(serde_json::from_str::<Value>(&ran.out).ok(), Some(wanted), "{key}: {}", ran.err);
        assert!(!ran.out.contains(['\u{1b}', '\u{9b}']));
    }
    // Many newer records lie behind the first price.
    brokers.send((0..1500_u32).map(|key| price(&key.to_be_bytes()).value("[]")).chain([price(b"gone")])).await;
    until("the deletion", async || run(&brokers, "get shop prices gone").code == 3).await;
    running.stop().await.unwrap();
    assert_eq!(parsed(&brokers, "get shop prices 0x00ff"), value!([1, 2]));
    fails(&brokers, "get shop names ann", 2, "whose keys are `i64`; write a whole number");
    fails(&brokers, "get shop seen ann", 2, "write a JSON array");
    fails(&brokers, "get shop prices 0xf", 2, "two hexadecimal digits");
    fails(&brokers, "get shop w\u{1b}rds a", 3, r"has no store `w\u{1b}rds`");

    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let ran = finish(command(&brokers.cluster.servers(), "describe shop").stdout(writer));
    assert_eq!((ran.code, ran.err.as_str()), (0, ""));
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_finds_changed_missing_and_foreign_entries() {
    let brokers = shop_brokers().await;
    let verify = format!("verify shop --state-dir {}", brokers.path("state").display());
    send(&brokers, &["a b c d e f g h"]).await;
    let running = shop(&brokers).start(&brokers.client).await.unwrap();
    fails(&brokers, &verify, 1, "is in use by process");
    expect_a(&brokers, running, Some(1)).await;
    fails(&brokers, &format!("{verify}-not"), 3, "has no local state of app `shop`");
    assert!(!brokers.path("state-not").exists());
    // Nine words, and the counter of commits.
    for flag in ["", " --keys-per-pass 3"] {
        let copy = &parsed(&brokers, &format!("{verify}{flag}"))[0];
        assert_eq!((&copy["result"], &copy["equal"]), (&value!("equal"), &value!(10)));
    }
    run_shop(&brokers, Some(1)).await;

    let database = fjall::Database::builder(brokers.path("state/stores")).open().unwrap();
    let store = database.keyspace(&format!("{CHANGELOG}-0"), fjall::KeyspaceCreateOptions::default).unwrap();
    store.insert("\u{1}a", "\u{9}").and(store.remove("\u{1}b")).and(store.insert("\u{1}z", "\u{1}")).unwrap();
    drop((store, database));
    let found = fails(&brokers, &format!("{verify} --keys-per-pass 3"), 1, "1 of 1 local copies differ").out;
    for part in ["key \"a\" differs from the record", "is not in the copy", "key \"z\" is not in the changelog"] {
        assert_eq!(found.matches(part).count(), 1, "{found}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_accepts_an_old_copy_whose_replaced_records_are_gone() {
    let brokers = shop_brokers().await;
    let verify = format!("verify shop --state-dir {}", brokers.path("state").display());
    send(&brokers, &["a b"]).await;
    run_shop(&brokers, Some(1)).await;
    let lines = brokers.records("lines").await;
    brokers.send(lines.iter().map(|line| Record::to("lines").value(line.value_bytes()))).await;
    let other = shop(&brokers).state_dir(brokers.path("other"));
    expect_a(&brokers, other.start(&brokers.client).await.unwrap(), Some(2)).await;
    let copy = &parsed(&brokers, &verify)[0];
    assert_eq!([&copy["equal"], &copy["unchecked"]], [&value!(4), &value!(0)]);

    // Every key has a later record, so this removes what compaction would. That runs only every 15 seconds.
    let admin = brokers.client.admin();
    admin.alter_topic(AlterTopic::new(CHANGELOG).set("cleanup.policy", "compact,delete")).await.unwrap();
    let position = copy["position"].as_i64().unwrap();
    until("the trim", async || admin.trim(CHANGELOG, 0, position).await.map_err(|error| error.to_string())).await;
    let copy = &parsed(&brokers, &verify)[0];
    assert_eq!([&copy["result"], &copy["equal"], &copy["unchecked"]], [&value!("equal"), &value!(0), &value!(4)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reset_deletes_only_what_is_the_apps_and_the_app_starts_over() {
    let brokers = Brokers::with(&[("lines", 1), ("counts", 1), ("shop.own.changelog", 1)]).await;
    send(&brokers, &["a a"]).await;
    // The session must outlast the start of the dry run, and end within the 15 s that a reset waits.
    let app = shop(&brokers).standbys(0).session_timeout(Duration::from_secs(8));
    app.sink("nowhere", COUNTS, Nowhere);
    let running = app.start(&brokers.client).await.unwrap();
    until("the sink", async || parsed(&brokers, "lag shop")["sinks"][0]["committed"].is_number()).await;
    let before = topics(&brokers).await;
    for line in ["reset shop --wait 0", "resume shop --at group --wait 300ms"] {
        fails(&brokers, line, 1, "app `shop` is not stopped");
    }
    brokers.send([Record::to("shop.manifest").key("topic/lines").value("true")]).await;
    expect_a(&brokers, running, Some(2)).await;

    let dry = ok(&brokers, "reset shop --dry-run");
    assert!(dry.err.contains("keeps its place") && dry.err.contains("`lines`, which is no internal"), "{}", dry.err);
    assert_lines(&dry.out, &["group shop would be deleted", "topic shop.words.shuffle would be deleted"]);
    assert_eq!(topics(&brokers).await, before);
    // An earlier reset was interrupted here.
    brokers.client.admin().delete_topic(CHANGELOG).await.unwrap();
    assert_lines(&ok(&brokers, "reset shop").out, &["group shop deleted", "group shop.nowhere kept"]);
    assert_eq!(topics(&brokers).await, ["counts", "lines", "shop.own.changelog"]);
    let groups = brokers.client.admin().list_groups().await.unwrap();
    assert_eq!(groups.iter().map(|group| group.group.as_str()).collect::<Vec<_>>(), ["shop.nowhere"]);
    fails(&brokers, "reset shop", 3, "there is no app `shop`");
    let client = Client::connect(brokers.cluster.servers()).await.unwrap();
    expect_a(&brokers, shop(&brokers).start(&client).await.unwrap(), Some(2)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resume_mends_positions_that_were_moved_or_lost() {
    let brokers = shop_brokers().await;
    let admin = brokers.client.admin();
    send(&brokers, &["a", "a"]).await;
    run_shop(&brokers, Some(2)).await;
    assert!(ok(&brokers, "resume shop --at group").err.contains("Nothing differs"));

    let records = brokers.records("lines").await;
    let (second, end) = (records[1].offset, records[2].offset + 1);
    seek(&brokers, second).await;
    for (at, to) in [("state", end), ("group", second)] {
        let planned = ok(&brokers, &format!("resume shop --at {at} --dry-run")).out;
        assert_lines(&planned, &[&format!("lines 0 {end} {second} {to}")]);
    }
    expect_refusal(&brokers, "position was moved").await;
    ok(&brokers, "resume shop --at state");
    run_shop(&brokers, Some(2)).await;

    seek(&brokers, second).await;
    assert_eq!(parsed(&brokers, "resume shop --at group")["restores"], false);
    run_shop(&brokers, Some(3)).await;

    admin.delete_group("shop").await.unwrap();
    ok(&brokers, "resume shop --at state");
    run_shop(&brokers, Some(3)).await;

    admin.delete_group("shop").await.unwrap();
    expect_move(&brokers, "group", "the log's start, because the group has no position");
    run_shop(&brokers, Some(5)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resume_accepts_a_source_that_was_trimmed_or_made_again() {
    let brokers = shop_brokers().await;
    let admin = brokers.client.admin();
    send(&brokers, &["a"]).await;
    run_shop(&brokers, Some(1)).await;

    // A trim takes an offset, so the second one passes the app's position, but no record.
    admin.trim_to_end("lines", 0).await.unwrap();
    admin.trim_to_end("lines", 0).await.unwrap();
    admin.delete_group("shop").await.unwrap();
    expect_move(&brokers, "state", "the log's start, because no record was before it");
    run_shop(&brokers, Some(1)).await;

    send(&brokers, &["a a", "a"]).await;
    admin.trim("lines", 0, brokers.records("lines").await.pop().unwrap().offset).await.unwrap();
    expect_refusal(&brokers, "were deleted before it read them").await;
    fails(&brokers, "resume shop --at state", 1, "but the log goes from");
    expect_move(&brokers, "group", "the log's start, because the position is before it");
    run_shop(&brokers, Some(2)).await;

    admin.delete_topic("lines").await.unwrap();
    fails(&brokers, "resume shop --at group", 3, "`lines`, which does not exist");
    admin.create_topic(NewTopic::new("lines").partitions(1)).await.unwrap();
    send(&brokers, &["a"; 7]).await;
    expect_refusal(&brokers, "deleted and created again").await;
    fails(&brokers, "resume shop --at state", 1, "deleted and created again");
    expect_move(&brokers, "group", "the start of the new topic");
    run_shop(&brokers, Some(9)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resume_at_group_accepts_a_changelog_that_has_lost_commits() {
    let brokers = shop_brokers().await;
    let verify = format!("verify shop --state-dir {}", brokers.path("state").display());
    send(&brokers, &["a"]).await;
    run_shop(&brokers, Some(1)).await;

    brokers.send([Record::to("shop.tasks").key("store/words").value(r#"{"commits":99}"#)]).await;
    expect_refusal(&brokers, "has lost committed records").await;
    let resumed = parsed(&brokers, "resume shop --at group");
    assert_eq!((&resumed["restores"], &resumed["stores"][0]["commits_expected"]), (&value!(true), &value!(99)));
    assert_eq!(parsed(&brokers, &verify)[0]["result"], "outdated");
    run_shop(&brokers, Some(1)).await;
    assert_eq!(parsed(&brokers, "resume shop --at group")["restores"], false);
    assert_eq!(parsed(&brokers, &verify)[0]["result"], "equal");
    ok(&brokers, "resume shop --at group --restore");
    assert_eq!(parsed(&brokers, &verify)[0]["result"], "outdated");

    brokers.client.admin().delete_topic(CHANGELOG).await.unwrap();
    expect_refusal(&brokers, "has lost committed records").await;
    assert_eq!(parsed(&brokers, "resume shop --at group")["stores"][0]["commits_found"], 0);
    run_shop(&brokers, None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn user_of_the_app_may_run_every_command() {
    let brokers = shop_brokers().await;
    let flowstone = |line: &str| brokers.cluster.ok(&line.split(' ').collect::<Vec<_>>()).unwrap().trim().to_owned();
    flowstone("user create root --role admin");
    let password = flowstone("user create ann");
    for grant in ["all --topic shop.*", "read --group shop", "write --transactional-id shop.*"] {
        flowstone(&format!("acl allow ann {grant}"));
    }
    flowstone("acl allow ann read --topic lines");
    flowstone("acl allow ann write --topic counts");
    send(&brokers, &["a a"]).await;
    flowstone("cluster config set security.access=enforce");
    let login = Login::password("ann", Secret::new(&password));
    let ann = Client::builder(brokers.cluster.servers()).login(login).connect().await.unwrap();
    let count = async || {
        let running = shop(&brokers).start(&ann).await.unwrap();
        let key = "a".to_owned();
        until("the count", async || running.get::<_, u64>("words", &key).await.unwrap() == Found::Here(Some(2))).await;
        running.stop().await.unwrap();
    };
    count().await;

    fails(&brokers, "describe shop", 5, "");
    std::fs::write(brokers.path("password"), &password).unwrap();
    let verify = format!("verify shop --state-dir {}", brokers.path("state").display());
    for line in ["list", "describe shop", "lag shop", "get shop words a", &verify] {
        let ran = ok(&brokers, &format!("{line} --user ann --password-file {}", brokers.path("password").display()));
        assert!(ran.out.lines().count() > 1 || ran.out == "2\n", "{line}: {}{}", ran.out, ran.err);
    }
    let as_ann = |line: &str| {
        let mut command = command(&brokers.cluster.servers(), line);
        let ran = finish(command.env("FLOWSTONE_USER", "ann").env("FLOWSTONE_PASSWORD", &password));
        assert_eq!(ran.code, 0, "{line}: {}", ran.err);
        ran.out
    };
    as_ann("resume shop --at group");
    assert_lines(&as_ann("reset shop"), &["group shop rewound", "topic shop.manifest deleted"]);
    until("the deletions", async || ann.topic_id("shop.manifest").await.is_err()).await;
    count().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_connection_settings_exit_as_those_of_flowstone_do() {
    let folder = tempfile::tempdir().unwrap();
    let nobody = format!("unix:{}", folder.path().join("none.sock").display());
    for (line, code, part) in [
        ("list", 4, "--server or FLOWSTONE_SERVER"),
        ("list --timeout soon", 2, "not a span of time"),
        ("list --user ann", 2, "a password is needed"),
        ("list --cert ann.crt", 2, "needs its private key"),
        ("resume shop", 2, "--at"),
    ] {
        let ran = finish(&mut command(&nobody, line));
        assert!(ran.code == code && ran.err.contains(part), "{line}: {}: {}", ran.code, ran.err);
    }
    let ran = finish(command("", "list").env("FLOWSTONE_PROFILE", "prod").args(["--user", "ann"]));
    assert!(ran.code == 2 && ran.err.contains("reads no profiles"), "{}", ran.err);
}
