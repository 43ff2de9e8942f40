//! Tests the routes of one key: conditions, repeated requests, any bytes as a key, and searches through the index.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flowstone_test_support::until;
use futures::future::join_all;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{cursor, name, numbers, read, take, topic, topic_with};
use crate::history::metric;
use crate::support::{Answer, Api, Cluster};

/// The `Idempotency-Key`, the method, the body, and a header with a condition.
type Repeatable = (&'static str, &'static str, &'static str, Option<(&'static str, String)>);

pub(super) async fn indexed(api: &Api, partitions: i32) -> String {
    topic_with(api, partitions, json!({"flowstone.key.index": "true", "retention.ms": "-1"})).await
}

#[track_caller]
fn tag(answer: &Answer) -> &str {
    answer.header("etag").unwrap_or_else(|| panic!("no ETag: {answer:?}"))
}

async fn values(api: &Api, key: &str) -> Value {
    let history = api.get(&format!("{key}/history")).await.ok();
    history["records"].as_array().expect("records").iter().map(|record| record["value"].clone()).collect()
}

#[tokio::test]
async fn condition_behind_another_keys_transaction_waits_for_its_end() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let topic = indexed(&api, 1).await;
    let (key, client) = (format!("{topic}/keys/ada"), cluster.client().await);
    let mut producer = client.producer().transactional_id(name(&topic)).build().await.expect("a producer");
    let transaction = producer.begin().await.expect("begun");
    let other = flowstone_client::Record::to(name(&topic)).key("bob").value("open");
    transaction.send(other).await.expect("queued").await.expect("stored");
    api.send("PUT", &key, "hidden").await.ok();
    let present = api.header("if-match", "*");
    let mut put = std::pin::pin!(present.send("PUT", &key, "next"));
    assert!(tokio::time::timeout(std::time::Duration::from_millis(300), &mut put).await.is_err(), "it has not waited");
    transaction.commit().await.expect("committed");
    put.await.ok();
}

#[tokio::test]
async fn conditions_follow_the_tag_of_the_key() {
    let cluster = Cluster::open();
    let (api, other) = (cluster.api(1), cluster.api(2));
    let topic = indexed(&api, 1).await;
    let key = format!("{topic}/keys/ada");
    let absent = api.get(&key).await;
    absent.fails(404, "UNKNOWN_KEY");
    api.header("if-match", "*").send("PUT", &key, "no").await.fails(412, "KEY_CHANGED");
    let records = json!({"records": [{"value": "a"}, {"key": "ada", "value": {"json": 1.10}, "headers": {"h": "v"}}]});
    let first = api.header("if-none-match", "*").post(&key, records).await;
    assert_eq!(first.ok()["offset"], 1);
    other.header("if-none-match", "*").send("PUT", &key, "no").await.fails(412, "offset 1");
    other.header("if-match", tag(&absent)).send("PUT", &key, "no").await.fails(412, "KEY_CHANGED");

    other.send("PUT", &format!("{topic}/keys/bob"), "b").await.ok();
    let newest = other.get(&format!("{key}?decode=json")).await;
    assert_eq!((tag(&newest), &newest.ok()["value"]), (tag(&first), &json!({"json": 1.1})));
    assert_eq!(newest.ok()["headers"][0], json!({"key": "h", "value": "v"}));
    assert_eq!(other.header("if-none-match", tag(&first)).get(&key).await.status, 304);
    let second = other.header("if-match", tag(&first)).send("PUT", &key, "c").await;
    assert_eq!(second.ok()["offset"], 3);
    assert_eq!(other.header("if-none-match", tag(&first)).get(&key).await.ok()["value"], "c");

    let page = api.get(&format!("{key}/history?limit=2")).await;
    assert_eq!((page.header("etag"), page.ok()["records"][1]["offset"].as_i64()), (None, Some(1)));
    let rest = api.get(&format!("{key}/history?from={}", page.ok()["next"])).await;
    assert_eq!((tag(&rest), &rest.ok()["records"][0]["value"]), (tag(&second), &json!("c")));

    for query in ["", "?dry_run=true"] {
        api.header("if-match", tag(&first)).delete(&format!("{key}{query}")).await.fails(412, "KEY_CHANGED");
    }
    assert_eq!(api.delete(&format!("{key}?dry_run=true")).await.ok(), json!({"offset": null, "dry_run": true}));
    assert_eq!(api.header("if-match", tag(&second)).delete(&key).await.ok()["offset"], 4);
    api.delete(&key).await.fails(404, "UNKNOWN_KEY");
    api.header("if-match", tag(&absent)).send("PUT", &key, "no").await.fails(412, "KEY_CHANGED");
    api.header("if-none-match", "*").send("PUT", &key, "d").await.ok();
    assert_eq!(values(&api, &key).await, json!(["a", "1.1", "c", null, "d"]));

    let elsewhere = format!("{}/keys/ada", indexed(&api, 1).await);
    api.post(&elsewhere, json!({"records": [{"value": "a"}, {"value": "b"}]})).await.ok();
    api.header("if-match", tag(&first)).send("PUT", &elsewhere, "no").await.fails(412, "another topic");
}

#[tokio::test]
async fn of_equal_requests_on_one_tag_only_one_succeeds() {
    let cluster = Cluster::open();
    let key = format!("{}/keys/ada", indexed(&cluster.api(1), 1).await);
    let opened = cluster.api(1).send("PUT", &key, "opened").await;
    let withdraw = async |number: usize| {
        cluster.api(number % 3 + 1).header("if-match", tag(&opened)).send("PUT", &key, "withdraw 5").await.status
    };
    let mut statuses = join_all((0..9).map(withdraw)).await;
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 412, 412, 412, 412, 412, 412, 412, 412]);
    assert_eq!(values(&cluster.api(1), &key).await, json!(["opened", "withdraw 5"]));
}

#[tokio::test]
async fn repeated_request_gets_its_first_answer_and_is_stored_once() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let topic = indexed(&api, 1).await;
    let key = format!("{topic}/keys/ada");
    let send = async |broker: usize, (id, method, body, condition): &Repeatable| {
        let api = cluster.api(broker).header("idempotency-key", id);
        let api = condition.iter().fold(api, |api, (name, value)| api.header(name, value));
        let answer = api.send(method, &key, *body).await;
        (answer.ok()["offset"].as_i64().expect("an offset"), tag(&answer).to_owned())
    };
    let mut sent: Vec<(Repeatable, (i64, String))> = Vec::new();
    for (id, method, body, condition) in [
        ("new", "PUT", "a", Some(("if-none-match", "*"))),
        ("tagged", "POST", r#"{"records":[{"value":"b"},{"value":"c"}]}"#, Some(("if-match", "TAG"))),
        ("any", "PUT", "d", None),
        ("another", "PUT", "another body", None),
        ("present", "PUT", "e", Some(("if-match", "*"))),
        ("gone", "DELETE", "", None),
    ] {
        let newest = sent.last().map_or("", |(_, (_, tag))| tag);
        let request = (id, method, body, condition.map(|(name, value)| (name, value.replace("TAG", newest))));
        let answers = join_all([1, 2, 3].map(|broker| send(broker, &request))).await;
        assert!(answers.iter().all(|answer| *answer == answers[0]), "{id}: {answers:?}");
        sent.push((request, answers[0].clone()));
    }
    for (request, first) in &sent {
        assert_eq!(send(2, request).await, *first, "{request:?}");
    }
    // Neither another spelling nor a newer tag makes it another change. Other records are refused.
    let newest = Some(("if-match", tag(&api.get(&key).await).to_owned()));
    let spelled = r#"{ "records": [{"key": "ada", "value": "\u0062"}, {"value": {"base64": "Yw=="}}] }"#;
    for condition in [sent[1].0.3.clone(), newest.clone(), None] {
        assert_eq!(send(3, &("tagged", "POST", spelled, condition.clone())).await, sent[1].1);
        let reused = api.header("idempotency-key", "tagged");
        let reused = condition.iter().fold(reused, |api, (name, value)| api.header(name, value));
        reused.send("PUT", &key, "other").await.fails(422, "offset 2");
    }
    api.header("idempotency-key", "any").delete(&key).await.fails(422, "offset 3");
    assert_eq!(send(1, &("gone", "DELETE", "", newest)).await, sent[5].1);
    assert_eq!(values(&api, &key).await, json!(["a", "b", "c", "d", "another body", "e", null]));

    // Once the first request's record is gone, a conflict could be wrong.
    api.send("PUT", &key, "f").await.ok();
    api.post(&format!("{topic}/trim"), json!({"to": "7"})).await.ok();
    let repeated = api.header("idempotency-key", "new").header("if-none-match", "*");
    repeated.send("PUT", &key, "a").await.fails(409, "unknown");
    let repeated = api.header("idempotency-key", "tagged").header("if-match", &sent[0].1.1);
    repeated.send("POST", &key, sent[1].0.2).await.fails(409, "TIMED_OUT");
    let history = api.get(&format!("{key}/history")).await.ok();
    assert_eq!((&history["complete"], &history["complete_from"]), (&json!(false), &json!(7)));
}

#[tokio::test]
async fn repetition_is_not_stored_again_after_the_topics_settings_have_changed() {
    let cluster = Cluster::open();
    let api = cluster.api(1).header("idempotency-key", "payment");
    let topic = topic(&api, 6).await;
    let (hook, key) = (format!("{topic}/value?key=a"), format!("{topic}/keys/k1"));
    let first = api.send("POST", &hook, "paid").await.ok();
    api.send_json("PATCH", &topic, json!({"set": {"flowstone.key.index": "true"}})).await.ok();
    until("the index", async || api.send("PUT", &key, "paid").await.status == 200).await;
    assert_eq!(api.send("POST", &hook, "paid").await.ok(), first);

    api.send_json("PATCH", &topic, json!({"set": {"flowstone.key.partitioner": "crc32"}})).await.ok();
    let is_refused = async || api.send("PUT", &key, "paid").await.status == 409;
    until("the refusal", is_refused).await;
    assert_eq!(values(&api, &key).await, json!([]));
}

#[tokio::test]
async fn repetition_is_found_behind_a_full_page_of_later_records() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let key = format!("{}/keys/ada", indexed(&api, 1).await);
    let pay = async || api.header("idempotency-key", "payment").send("PUT", &key, "paid").await.ok();
    let first = pay().await;
    for _ in 0..3 {
        api.send("PUT", &key, vec![0; 600_000]).await.ok();
    }
    assert_eq!(pay().await, first);
}

#[tokio::test]
async fn idempotent_append_reads_no_long_history_and_is_recognized_among_the_newest_1000() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let topic = indexed(&api, 1).await;
    let (hook, key) = (format!("{topic}/value?key=k"), format!("{topic}/keys/k"));
    let pay = async |id: &str| api.header("idempotency-key", id).send("POST", &hook, "paid").await.ok();
    let append = async |count: usize| api.post(&key, json!({"records": vec![json!({"value": "x"}); count]})).await.ok();
    let series = format!("flowstone_topic_out_bytes_total{{topic=\"{}\"", name(&topic));

    let first = pay("first").await;
    append(990).await;
    pay("second").await;
    let before = metric(&cluster, &series).await.expect("the history was read");
    for number in 0..8 {
        pay(&number.to_string()).await;
    }
    // Each has read only the record before it, of 5 bytes.
    assert_eq!(metric(&cluster, &series).await, Some(before + 40.0));

    assert_eq!(pay("first").await, first);
    append(1).await;
    assert_eq!(pay("first").await["offset"], 1001);
}

#[tokio::test]
async fn of_simultaneous_requests_with_one_idempotency_key_one_is_stored() {
    let cluster = Cluster::open();
    let topic = indexed(&cluster.api(1), 1).await;
    for (key, is_tagged) in [("ada", true), ("bob", false)] {
        let key = format!("{topic}/keys/{key}");
        let opened = cluster.api(1).send("PUT", &key, "opened").await;
        let send = async |number: usize| {
            let api = cluster.api(number % 3 + 1).header("idempotency-key", "payment");
            let api = if is_tagged { api.header("if-match", tag(&opened)) } else { api };
            api.send("PUT", &key, format!("{{\"paid\":{}{}}}", " ".repeat(number), number % 2)).await.status
        };
        let mut statuses = join_all((0..6).map(send)).await;
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 200, 200, 422, 422, 422]);
        assert_eq!(values(&cluster.api(1), &key).await.as_array().map(Vec::len), Some(2));
    }
}

#[tokio::test]
#[ignore = "long: starts three brokers, and waits for an election"]
async fn request_is_recognized_after_its_leader_has_died() {
    let cluster = Cluster::start(&["-n", "3"]);
    let topic = indexed(&cluster.api(1), 1).await;
    let key = format!("{topic}/keys/ada");
    let opened = cluster.api(1).send("PUT", &key, "opened").await;
    let leader = cluster.api(1).get(&topic).await.ok()["partitions"][0]["leader"].as_u64().expect("a leader") as usize;
    let pay = async |broker| {
        let api = cluster.api(broker).header("idempotency-key", "payment").header("if-match", tag(&opened));
        api.send("PUT", &key, "paid").await.ok()
    };
    let first = pay(leader).await;
    cluster.signal(leader, Signal::KILL);
    assert_eq!(pay(leader % 3 + 1).await, first);
    assert_eq!(values(&cluster.api(leader % 3 + 1), &key).await, json!(["opened", "paid"]));
}

#[tokio::test]
async fn any_bytes_are_a_key_and_mistakes_write_nothing() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let (topic, plain) = (indexed(&api, 3).await, topic(&api, 1).await);
    for (bytes, in_path, shown) in [
        (&b"a/history"[..], "a%2Fhistory", json!("a/history")),
        (b"\xff\0?", "%FF%00%3F", json!({"base64": "/wA/"})),
        (b"..", "%2E%2E", json!("..")),
        (b"-", "-", json!("-")),
        (b"", "-?key=", json!("")),
    ] {
        api.header("if-none-match", "*").send("PUT", &format!("{topic}/keys/{in_path}"), "v").await.ok();
        let query = format!("?key_base64={}", URL_SAFE_NO_PAD.encode(bytes));
        assert_eq!(api.get(&format!("{topic}/keys/-{query}")).await.ok()["key"], shown);
        assert_eq!(api.get(&format!("{topic}/keys/-/history{query}")).await.ok()["records"][0]["key"], shown);
    }

    let key = format!("{topic}/keys/k");
    for (record, says) in [
        (json!({"key": "other", "value": "v"}), "records[1]: the record has another key"),
        (json!({"partition": 0, "value": "v"}), "records[1]: the key decides"),
        (json!({}), "records[1]: missing field `value`"),
    ] {
        api.post(&key, json!({"records": [{"value": "fine"}, record]})).await.fails(400, says);
    }
    api.post(&key, json!({"records": []})).await.fails(400, "no records");
    api.send("PUT", &key, vec![0; 2 << 20]).await.fails(413, "max.message.bytes");
    api.header("if-match", "").send("PUT", &key, "v").await.fails(400, "if-match");
    api.header("if-match", "\"7\"").send("PUT", &key, "v").await.fails(400, "If-Match");
    api.header("if-match", "\"none-900\"").send("PUT", &key, "v").await.fails(409, "OFFSET_OUT_OF_RANGE");
    api.get(&format!("{key}/history?from=-1")).await.fails(400, "`from`");
    assert_eq!(values(&api, &key).await, json!([]));
    for path in ["keys/k", "index"] {
        api.get(&format!("{plain}/{path}")).await.fails(400, "flowstone.key.index");
    }
}

#[tokio::test]
async fn search_for_a_key_reads_only_its_records_unless_some_are_misplaced() {
    let cluster = Cluster::open();
    let _turn = cluster.turn_to_search().await;
    let api = cluster.api(1);
    let (topic, old) = (indexed(&api, 2).await, topic(&api, 2).await);
    let is_ready = async |topic: &str| {
        let replicas = api.get(&format!("{topic}/index")).await.json()["replicas"].take();
        replicas.as_array().is_some_and(|all| all.iter().all(|replica| replica["is_ready"] == true))
    };
    let records: Vec<_> = (0..1800).map(|number| json!({"key": format!("k{}", number % 6), "value": number})).collect();
    api.post(&format!("{topic}/records"), json!({"records": records})).await.ok();
    until("the index", async || is_ready(&topic).await).await;
    let mut wanted: Vec<i64> = (1..1800).step_by(6).collect();
    for order in ["oldest", "newest"] {
        let query = format!("filter=key%3Dk1&order={order}&limit=280");
        let page = read(&api, &topic, &query).await;
        assert_eq!((&page["progress"]["indexed"], &page["progress"]["searched"]), (&json!(true), &json!(300)));
        let rest = read(&api, &topic, &format!("{query}&cursor={}", cursor(&page))).await;
        assert_eq!(([numbers(&page), numbers(&rest)].concat(), &rest["reason"]), (wanted.clone(), &json!("end")));
        wanted.reverse();
    }
    let narrowed = "filter=key%3Dk1+value%3E200&from=20&until=300";
    let scanned = read(&api, &topic, &format!("{narrowed}&isolation=read_uncommitted")).await;
    assert!(scanned["progress"]["indexed"] == false && !numbers(&scanned).is_empty(), "{scanned}");
    assert_eq!(read(&api, &topic, narrowed).await["records"], scanned["records"]);

    let mut events = api.events(&format!("{topic}/records?filter=key%3Dk1")).await;
    assert_eq!(take(&mut events, 300).await.0, wanted);
    api.send("PUT", &format!("{topic}/keys/k1"), "1801").await.ok();
    assert_eq!(take(&mut events, 1).await.0, [1801]);

    let both = [0, 1].map(|partition| json!({"key": "k", "value": partition, "partition": partition}));
    api.post(&format!("{old}/records"), json!({"records": both})).await.ok();
    api.send_json("PATCH", &old, json!({"set": {"flowstone.key.index": "true"}})).await.ok();
    until("the later index", async || is_ready(&old).await).await;
    let page = read(&api, &old, "filter=key%3Dk").await;
    assert_eq!((numbers(&page).len(), &page["progress"]["indexed"]), (2, &json!(false)));
    let described = cluster.run(&["topic", "describe", name(&old)]);
    assert!(described.stderr.contains("1 misplaced record"), "{}", described.stderr);
}

#[tokio::test]
async fn key_that_is_only_in_a_wrong_partition_is_deleted_there() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let old = topic(&api, 2).await;
    let (keys, mut records) = (cluster.client().await.keys(name(&old)), Vec::new());
    for key in ["by-http", "by-command"] {
        let wrong = 1 - keys.partition(key).await.expect("a partition");
        records.push(json!({"key": key, "value": 1, "partition": wrong}));
    }
    api.post(&format!("{old}/records"), json!({"records": records})).await.ok();
    api.send_json("PATCH", &old, json!({"set": {"flowstone.key.index": "true"}})).await.ok();
    for key in ["by-http", "by-command"] {
        let is_misplaced = async || keys.get(key).await.is_err_and(|error| error.message().contains("has records in"));
        until("the indexes", is_misplaced).await;
    }

    api.send("DELETE", &format!("{old}/keys/by-http?dry_run=true"), "").await.ok();
    api.send("DELETE", &format!("{old}/keys/by-http"), "").await.ok();
    cluster.run(&["key", "delete", name(&old), "by-command"]).ok();
    for key in ["by-http", "by-command"] {
        until("the deletion", async || keys.get(key).await.is_ok_and(|newest| newest.record().is_none())).await;
    }
}
