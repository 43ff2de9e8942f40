//! Runs the programs of `streams/examples` as processes against a real broker, and compares `docs/build/streams.md` with them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::ops::Range;

use flowstone_client::Record;
use flowstone_streams::{App, Timestamp, Topic, json, text};
use flowstone_test_support::{Process, until};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::NamedTempFile;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{self, Brokers, squeezed};

const SECOND: i64 = 1000;
const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;

/// An example that runs. Dropping this kills it, and shows its log if the test has failed.
struct Program {
    process: Process,
    stdout: NamedTempFile,
}

impl Program {
    fn start(brokers: &Brokers, name: &str, arguments: &[&str]) -> Self {
        let stdout = NamedTempFile::new().unwrap();
        let mut command = brokers.example(name);
        command.args(arguments).stdout(File::create(&stdout).unwrap());
        Self { process: Process::logged(&mut command).unwrap(), stdout }
    }

    /// Returns the whole lines of its output.
    fn printed(&self) -> Vec<String> {
        let output = fs::read_to_string(&self.stdout).unwrap();
        output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(str::to_owned).collect()
    }

    /// Sends Ctrl-C, and waits until the program has ended without an error.
    async fn interrupt(mut self) {
        self.process.signal(Signal::INT).unwrap();
        let status = until("the program's end", async || self.process.child.try_wait().unwrap()).await;
        assert!(status.success(), "{status}");
    }
}

/// Starts a broker with topics of one partition.
async fn broker_with(topics: &str) -> Brokers {
    Brokers::with(&topics.split(' ').map(|topic| (topic, 1)).collect::<Vec<_>>()).await
}

fn record<'a>(topic: &'a str, time: i64, key: &'a str, value: impl Into<String>) -> Record<'a> {
    Record::to(topic).timestamp_millis(time).key(key).value(value.into())
}

/// Returns a time that closes all windows of old records. The clock does not reach it during a test.
fn later() -> i64 {
    Timestamp::now().0 + HOUR
}

/// Waits until a topic has exactly these records, in any order. Each is given as its key, a space and its value.
async fn expect(brokers: &Brokers, topic: &str, wanted: &[impl AsRef<str>]) {
    let mut wanted: Vec<&str> = wanted.iter().map(AsRef::as_ref).collect();
    wanted.sort_unstable();
    until(topic, async || {
        let records = brokers.records(topic).await;
        let lines = records.iter().map(|it| [it.key_bytes(), it.value_bytes()].map(support::text).join(" "));
        let mut found: Vec<String> = lines.collect();
        found.sort_unstable();
        if found == wanted { Ok(()) } else { Err(format!("{found:#?} instead of {wanted:#?}")) }
    })
    .await;
}

/// Returns a numeric field of each record of a topic.
async fn field(brokers: &Brokers, topic: &str, name: &str) -> Vec<i64> {
    let value = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).unwrap()[name].as_i64().unwrap();
    brokers.records(topic).await.iter().map(|record| value(record.value_bytes().unwrap())).collect()
}

#[tokio::test]
async fn word_count_goes_on_after_kill() {
    let brokers = broker_with("lines counts").await;
    brokers.send([Record::to("lines").value("To be or not to be")]).await;
    let program = Program::start(&brokers, "word_count", &[]);
    expect(&brokers, "counts", &["to 2", "be 2", "or 1", "not 1"]).await;
    drop(program);
    let _program = Program::start(&brokers, "word_count", &[]);
    brokers.send([Record::to("lines").value("be")]).await;
    expect(&brokers, "counts", &["to 2", "be 2", "or 1", "not 1", "be 3"]).await;
}

#[tokio::test]
async fn large_state_is_restored_into_an_empty_folder() {
    let brokers = broker_with("edits sizes").await;
    let sizes = [r#"readme {"bytes":5,"edits":1}"#, r#"readme {"bytes":10,"edits":2}"#];
    for (edits, folder) in [(1, "first"), (2, "second")] {
        let program = Program::start(&brokers, "large_state", &[folder]);
        brokers.send([Record::to("edits").key("readme").value("Hello")]).await;
        expect(&brokers, "sizes", &sizes[..edits]).await;
        program.interrupt().await;
    }
}

#[tokio::test]
async fn windows_add_up_clicks_by_their_time_and_by_their_arrival() {
    let brokers = broker_with("clicks late-clicks views trends trails visits arrivals").await;
    let began = Timestamp::now().0;
    let clicks = [
        ("ada", "/", 10 * SECOND),
        ("ada", "/shop", 20 * SECOND),
        ("bob", "/", 65 * SECOND),
        ("ada", "/", 58 * SECOND), // out of order, within the grace
        ("ada", "/shop", HOUR),
        ("bob", "/", 30 * SECOND), // late
        ("eve", "/", later()),
    ];
    let click = |(user, url, at)| record("clicks", began, user, format!(r#"{{"url":"{url}","at":{at}}}"#));
    brokers.send(clicks.map(click)).await;
    let program = Program::start(&brokers, "windows", &[]);

    let window = |key: &str, Range { start, end }: Range<i64>, value: &str| {
        format!(r#"{key} {{"start":{start},"end":{end},"value":{value},"is_final":true}}"#)
    };
    let counts = |minutes: i64, counts: &[(&str, i64, u64)]| -> Vec<String> {
        let span = |end: i64| (end - minutes) * MINUTE..end * MINUTE;
        counts.iter().map(|(page, end, count)| window(page, span(*end), &count.to_string())).collect()
    };
    expect(&brokers, "views", &counts(1, &[("/", 1, 2), ("/", 2, 1), ("/shop", 1, 1), ("/shop", 61, 1)])).await;
    let mut trends = counts(3, &[("/", 1, 2), ("/", 2, 3), ("/", 3, 3), ("/", 4, 1)]);
    trends.extend(counts(3, &[1, 2, 3, 61, 62, 63].map(|end| ("/shop", end, 1))));
    expect(&brokers, "trends", &trends).await;
    expect(&brokers, "trails", &[window("ada", 10 * SECOND..58 * SECOND + 1, r#"{"pages":3,"last":"/"}"#)]).await;
    let visits = [
        window("ada", 10 * SECOND..58 * SECOND + 30 * MINUTE, r#"{"pages":3,"last":"/"}"#),
        window("bob", 65 * SECOND..65 * SECOND + 30 * MINUTE, r#"{"pages":1,"last":"/"}"#),
        window("ada", HOUR..HOUR + 30 * MINUTE, r#"{"pages":1,"last":"/shop"}"#),
    ];
    expect(&brokers, "visits", &visits).await;
    expect(&brokers, "late-clicks", &[r#"bob {"url":"/","at":30000}"#]).await;

    until("all arrivals", async || field(&brokers, "arrivals", "value").await.iter().sum::<i64>() == 7).await;
    let ends = field(&brokers, "arrivals", "end").await;
    assert!(ends.iter().all(|end| (began..=Timestamp::now().0).contains(end)), "{ends:?} after {began}");
    program.interrupt().await;
}

#[tokio::test]
async fn joins_pair_orders_with_tables_and_with_payments() {
    let topics = "customers addresses postage orders payments bookings labels parcels outcomes fees bad-records";
    let brokers = broker_with(topics).await;
    let order = |id: &str, customer: &str, country: &str, cents: u64| {
        format!(r#"{{"id":"{id}","customer":"{customer}","country":"{country}","cents":{cents}}}"#)
    };
    let payment = |id: &str, order: &str| format!(r#"{{"id":"{id}","order":"{order}","cents":4200}}"#);
    let (first, second) = (order("o1", "ada", "CH", 4200), order("o2", "bob", "SE", 4200));
    let records = [
        record("customers", 0, "ada", "Ada"),
        record("customers", 0, "bob", "Bob"),
        record("addresses", 0, "ada", "1 Mill Lane"),
        record("postage", 0, "CH", "900"),
        record("orders", MINUTE, "o1", &first),
        record("orders", MINUTE, "o2", &second),
        record("orders", MINUTE, "o3", "no order"),
        record("bookings", 25 * MINUTE, "p1", "4130"), // before its payment
        record("payments", 30 * MINUTE, "p1", payment("p1", "o1")),
        record("payments", 2 * HOUR, "p2", payment("p2", "o2")), // too late for its order
        record("bookings", 2 * HOUR + 5 * MINUTE, "p2", "4100"), // after its payment
        record("bookings", 3 * HOUR, "p2", "1"),                 // too long after it
        record("orders", later(), "o4", order("o4", "ada", "CH", 0)),
        record("payments", later(), "p3", payment("p3", "o5")),
    ];
    brokers.send(records).await;
    let program = Program::start(&brokers, "joins", &[]);

    let parcels = [
        format!(r#"ada {{"order":{first},"label":"Ada, 1 Mill Lane","postage":900}}"#),
        format!(r#"bob {{"order":{second},"label":null,"postage":null}}"#),
    ];
    expect(&brokers, "parcels", &parcels).await;
    expect(&brokers, "outcomes", &[r#"o1 {"Paid":{"payment":"p1"}}"#, r#"o2 {"Unpaid":{"cents":4200}}"#]).await;
    expect(&brokers, "fees", &["p1 70", "p2 100"]).await;
    expect(&brokers, "bad-records", &["o3 no order"]).await;
    brokers.send([Record::to("addresses").key("bob").value("2 High Street")]).await;
    expect(&brokers, "labels", &["ada Ada, 1 Mill Lane", "bob Bob, 2 High Street"]).await;
    program.interrupt().await;
}

#[tokio::test]
async fn timer_finds_unshipped_order_and_pattern_finds_probed_card() {
    let brokers = broker_with("order-events letters charges alerts").await;
    let ordered =
        |order, email: &str| record("order-events", 0, order, format!(r#"{{"Ordered":{{"email":"{email}"}}}}"#));
    let shipped = |order, time| record("order-events", time, order, r#""Shipped""#);
    let events = [ordered("o1", "ada@example.com"), ordered("o2", "bob@example.com"), shipped("o1", 47 * HOUR)];
    brokers.send(events.into_iter().chain([shipped("o2", 49 * HOUR)])).await;
    let charges = [
        (0, "stolen", 100),
        (0, "slow", 100),
        (MINUTE, "stolen", 120),
        (MINUTE, "slow", 120),
        (2 * MINUTE, "stolen", 3000),
        (3 * MINUTE, "stolen", 150),
        (3 * MINUTE, "slow", 150),
        (9 * MINUTE, "stolen", 90_000),
        (11 * MINUTE, "slow", 90_000),
        (later(), "other", 100),
    ];
    let charge = |(time, card, cents)| record("charges", time, "", format!(r#"{{"card":"{card}","cents":{cents}}}"#));
    brokers.send(charges.map(charge)).await;
    let program = Program::start(&brokers, "timers_and_patterns", &[]);
    expect(&brokers, "letters", &["o2 order o2 is late: write to bob@example.com"]).await;
    expect(&brokers, "alerts", &["stolen [100,120,150,90000]"]).await;
    program.interrupt().await;
}

#[tokio::test]
async fn change_capture_follows_events_with_and_without_schemas_and_stops_at_a_wrong_one() {
    let (customers, orders) = ("db.public.customers", "db.public.orders");
    let brokers = broker_with("db.public.customers db.public.orders sales sales-by-country").await;
    let wrapped = |payload: &str| format!(r#"{{"schema":{{"type":"struct"}},"payload":{payload}}}"#);
    let customer = |country: &str| {
        let event = format!(r#"{{"after":{{"id":7,"name":"Ada","country":"{country}"}}}}"#);
        Record::to(customers).key(wrapped(r#"{"id":7}"#)).value(wrapped(&event))
    };
    let key = |id: i64| Record::to(orders).key(format!(r#"{{"id":{id}}}"#));
    let order = |id, parent: &str| key(id).value(format!(r#"{{"after":{{"customer_id":{parent},"cents":5}}}}"#));
    let counts_become = async |wanted: [Option<&str>; 2]| {
        until("the counts", async || {
            let records = brokers.records("sales-by-country").await;
            let newest = |key: &[u8]| records.iter().rfind(|it| it.key_bytes() == Some(key))?.value_bytes();
            [newest(b"CH"), newest(b"SE")] == wanted.map(|count| count.map(str::as_bytes))
        })
        .await;
    };
    brokers.send([customer("CH"), order(1, "7"), order(2, "7"), order(3, "7"), order(4, "7"), order(5, "null")]).await;
    let mut program = Program::start(&brokers, "change_capture", &[]);
    counts_become([Some("4"), None]).await;
    // An event and a tombstone each delete a row by themselves.
    brokers.send([key(1).value(r#"{"after":null}"#), key(2), order(3, "null"), customer("SE")]).await;
    counts_become([None, Some("1")]).await;

    // This is no event, and must not pass for a deletion.
    brokers.send([key(4).value(r#"{"customer_id":7,"cents":5}"#)]).await;
    let status = until("the program's end", async || program.process.child.try_wait().unwrap()).await;
    assert_eq!(status.code(), Some(1));
}

/// Returns the response of the example `queries` at this address.
async fn ask(address: &str, account: &str) -> String {
    let (mut socket, mut response) = (TcpStream::connect(address).await.unwrap(), String::new());
    socket.write_all(format!("GET /{account} HTTP/1.1\r\nHost: {address}\r\n\r\n").as_bytes()).await.unwrap();
    socket.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn query_is_redirected_to_the_owner_and_answered_after_that_has_stopped() {
    let brokers = broker_with("transfers").await;
    brokers.send(["500", "-120"].map(|cents| Record::to("transfers").key("ada").value(cents))).await;
    let start = async || {
        let program = Program::start(&brokers, "queries", &["127.0.0.1:0"]);
        let line = until("the address", async || program.printed().pop()).await;
        (program, line.strip_prefix("answering at ").unwrap().to_owned())
    };
    let balance = "HTTP/1.0 200 OK\r\n\r\n380\n";
    let (owner, first) = start().await;
    until("the balance", async || ask(&first, "ada").await == balance).await;
    assert_eq!(ask(&first, "bob").await, "HTTP/1.0 404 Not Found\r\n\r\n");
    assert!(ask(&first, "ad*").await.contains(r#"rows: [("ada", 380)]"#));
    let (other, second) = start().await;
    let redirect = format!("HTTP/1.0 307 Temporary Redirect\r\nLocation: http://{first}/ada\r\n\r\n");
    assert_eq!(ask(&second, "ada").await, redirect);
    owner.interrupt().await;
    until("the balance at the other process", async || ask(&second, "ada").await == balance).await;
    other.interrupt().await;
}

/// The sales that wait when the example `deliveries` starts. It takes two seconds for them.
const SALES: i64 = 800;

fn sale(id: i64, note_bytes: usize) -> Record<'static> {
    Record::to("sales").value(format!(r#"{{"id":{id},"cents":1000,"note":"{}"}}"#, "x".repeat(note_bytes)))
}

/// Kills `deliveries` after its first invoice, and starts it again with one more sale. Returns how many sales have no
/// invoice, and how many invoices are repeats.
async fn lost_and_repeated(delivery: &str) -> (usize, usize) {
    let brokers = broker_with("sales invoices").await;
    brokers.send((0..SALES).map(|id| sale(id, 0))).await;
    let invoices = async || field(&brokers, "invoices", "sale").await;
    let program = Program::start(&brokers, "deliveries", &[delivery]);
    until("an invoice", async || !invoices().await.is_empty()).await;
    drop(program);
    assert!(!invoices().await.contains(&(SALES - 1)), "the program had finished before it was killed");

    brokers.send([sale(SALES, 0)]).await;
    let program = Program::start(&brokers, "deliveries", &[delivery]);
    let all = until("the last invoice", async || Some(invoices().await).filter(|all| all.contains(&SALES))).await;
    program.interrupt().await;
    let distinct: BTreeSet<_> = all.iter().collect();
    ((0..SALES).filter(|id| !distinct.contains(id)).count(), all.len() - distinct.len())
}

#[tokio::test]
async fn kill_at_exactly_once_loses_and_repeats_nothing() {
    assert_eq!(lost_and_repeated("exactly-once").await, (0, 0));
}

#[tokio::test]
async fn kill_at_least_once_loses_nothing() {
    assert_eq!(lost_and_repeated("at-least-once").await.0, 0);
}

#[tokio::test]
async fn kill_at_most_once_loses_what_was_fetched_and_repeats_nothing() {
    let (lost, repeated) = lost_and_repeated("at-most-once").await;
    assert!(lost > 0 && repeated == 0, "{lost} lost, {repeated} repeated");
}

#[tokio::test]
async fn slow_step_and_slow_sink_leave_their_input_in_the_topics() {
    const INPUT_BYTES: usize = 48 << 20;
    const NOTE_BYTES: usize = 8 << 10;
    let brokers = broker_with("sales invoices").await;
    brokers.send((0..INPUT_BYTES / NOTE_BYTES).map(|id| sale(id as i64, NOTE_BYTES))).await;
    let program = Program::start(&brokers, "deliveries", &["exactly-once"]);
    let printed = until("the step to be far ahead of the sink", async || {
        let (invoices, printed) = (brokers.records("invoices").await.len(), program.printed());
        (!printed.is_empty() && invoices > printed.len() + 400).then_some(printed)
    })
    .await;
    assert_eq!(printed, (0..printed.len()).map(|id| format!("sale {id}: 200 cents of tax")).collect::<Vec<_>>());

    let status = fs::read_to_string(format!("/proc/{}/status", program.process.child.id())).unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB")).unwrap();
    let bytes = kib.trim().parse::<usize>().unwrap() << 10;
    assert!(bytes < INPUT_BYTES / 2, "the program has {bytes} bytes in memory");
    program.interrupt().await;
}

const LINES: Topic<(), String> = Topic::new("lines", text());
const COUNTS: Topic<String, u64> = Topic::new("counts", json());

fn word_count() -> App {
    let app = App::new("word-count");
    let words = app.stream(LINES).flat_map(|line| line.split_whitespace().map(str::to_lowercase).collect::<Vec<_>>());
    words.key_by(|word| word.clone()).count("words").to(COUNTS);
    app
}

#[test]
fn crash_counts_no_word_twice() {
    let mut test = word_count().test();
    test.send(LINES, Timestamp(0), (), "to be or not to be".into());
    test.crash(); // before the commit
    assert_eq!(test.read(COUNTS), [("be", 2), ("not", 1), ("or", 1), ("to", 2)].map(|(w, n)| (w.to_owned(), n)));
}

#[test]
fn every_block_of_the_manual_is_compiled() {
    let read = |path: &str| fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let examples = ["word_count", "windows", "joins", "timers_and_patterns", "queries", "deliveries", "change_capture"];
    let paths = examples.map(|name| format!("examples/{name}.rs")).into_iter().chain([
        "tests/it/examples.rs".into(),
        "tests/it/steps/schemas.rs".into(),
        "tests/it/faults/read_only.rs".into(),
    ]);
    let sources: Vec<String> = paths.map(|path| squeezed(&read(&path))).collect();
    let page = read("../docs/build/streams.md");
    let blocks: Vec<&str> = page.split("```rust\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    assert!(blocks.len() > 8, "the page has {} blocks", blocks.len());
    for block in blocks {
        assert!(sources.iter().any(|source| source.contains(&squeezed(block))), "this is compiled nowhere:\n{block}");
    }
}
