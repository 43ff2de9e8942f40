//! Tests pages and exports: ranges, orders, filters, large values, transactions and the timeline.

use flowstone_client::{Compression, Record};
use serde_json::{Value, json};

use super::{BASE_MS, cursor, name, numbers, read, topic, write_numbers};
use crate::support::{Cluster, encoded, unique};

#[tokio::test]
async fn ranges_and_orders_select_the_records() {
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(1), topic(&cluster.api(1), 3).await);
    write_numbers(&api, &topic, 0..9, 3).await;
    let at = |number| format!("@{}", BASE_MS + number);
    let offset = read(&api, &topic, "partition=1").await["records"][1]["offset"].as_i64().expect("an offset");
    for (query, expected) in [
        (String::new(), &[0, 1, 2, 3, 4, 5, 6, 7, 8][..]),
        ("order=newest&limit=4".to_owned(), &[8, 7, 6, 5]),
        ("from=-1".to_owned(), &[6, 7, 8]),
        ("from=end".to_owned(), &[]),
        ("from=999".to_owned(), &[]),
        ("partition=2,0".to_owned(), &[0, 2, 3, 5, 6, 8]),
        (format!("from={}&until={}", at(2), at(6)), &[2, 3, 4, 5]),
        (format!("from={}&until={}&order=newest", at(2), at(6)), &[5, 4, 3, 2]),
        (format!("from={}&until={}", at(6), at(2)), &[]),
        (format!("partition=1&from={offset}&until={}", offset + 1), &[4]),
        (format!("partition=1&until={offset}&order=newest&limit=1"), &[1]),
    ] {
        assert_eq!(numbers(&read(&api, &topic, &query).await), expected, "{query}");
    }

    let timeline = api.get(&format!("{topic}/offsets?at={},{},end", at(-5), at(4))).await.ok();
    let sums = [0, 1, 2].map(|index| timeline["items"][index]["sum"].as_i64().expect("a sum"));
    assert_eq!([sums[1] - sums[0], sums[2] - sums[1]], [4, 5], "{timeline}");
    assert_eq!([0, 1].map(|index| &timeline["items"][index]["timestamp"]), [BASE_MS, BASE_MS + 4]);

    for (query, status, says) in [
        ("records?from=yesterday", 400, "`from`"),
        ("records?order=random", 400, "oldest or newest or any"),
        ("records?limit=0", 400, "`limit`"),
        ("records?limit=10001", 400, "10000 records at most"),
        ("records?wait=61s", 400, "60s at most"),
        ("records?rate=5", 400, "`rate`"),
        ("records?partition=-1", 400, "`partition`"),
        ("records?partition=3", 404, "there is no partition 3"),
        ("records?format=csv&cut=5", 400, "`cut`"),
        ("offsets?at=5", 400, "@5"),
        (&format!("offsets?at={}end", "end,".repeat(200)), 400, "200 positions at most"),
        ("value?partition=0", 400, "`offset`"),
    ] {
        api.get(&format!("{topic}/{query}")).await.fails(status, says);
    }
}

#[tokio::test]
async fn search_finds_matches_and_counts_what_it_cannot_decode() {
    let cluster = Cluster::open();
    let _turn = cluster.turn_to_search().await;
    let (api, topic) = (cluster.api(3), topic(&cluster.api(3), 3).await);
    let record = |number: i64| {
        let value = if number == 700 { json!("not JSON") } else { json!({"total": number}) };
        json!({"key": number, "value": value, "timestamp": BASE_MS + number, "partition": number % 3})
    };
    api.post(&format!("{topic}/records"), json!({"records": (0..2_000).map(record).collect::<Vec<_>>()})).await.ok();
    let filter = encoded("value.total < 2 or value.total = 1999");
    for (more, keys) in
        [("", &["0", "1", "1999"][..]), ("order=newest", &["1999", "1", "0"]), ("not_decoded=true", &["700"])]
    {
        let page = read(&api, &topic, &format!("filter={filter}&{more}")).await;
        let found: Vec<_> = page["records"].as_array().expect("records").iter().map(|it| it["key"].clone()).collect();
        assert_eq!(found, keys);
        let counts = ["searched", "matches", "not_decoded"].map(|count| &page["progress"][count]);
        assert_eq!((counts, &page["reason"]), ([2_000, keys.len(), 1].map(|it| json!(it)).each_ref(), &json!("end")));
    }
    let error = api.get(&format!("{topic}/records?filter={}", encoded("a and (b"))).await.fails(400, "the filter");
    assert!(error["position"].as_u64() >= Some(6), "{error}");
}

#[tokio::test]
async fn large_values_are_cut_paged_and_downloaded() {
    let cluster = Cluster::open();
    let api = cluster.api(2);
    let topic = topic(&api, 1).await;
    // Compressed, both fit into one answer of the broker, which is then decoded in two parts.
    let producer = cluster.client().await.producer().compression(Compression::Zstd).record_bytes_max(17 << 20);
    let (producer, value) = (producer.build().await.expect("a producer"), vec![b'x'; 16 << 20]);
    let mut offsets = Vec::new();
    for value in [&value[..], &value[..(8 << 20) + 1], b"\xff"] {
        let ack = producer.send(Record::to(name(&topic)).value(value)).await.expect("sent");
        offsets.push(ack.await.expect("stored").offset);
    }

    let records = read(&api, &topic, "cut=65536&order=newest").await["records"].take();
    assert_eq!(records[2]["value"].as_str().map(str::len), Some(65_536));
    assert_eq!((&records[2]["size"]["value"], &records[2]["cut"]), (&json!(16 << 20), &json!(["value"])));
    assert_eq!((&records[0]["value"], &records[0]["cut"]), (&json!({"base64": "/w=="}), &json!([])));
    let page = read(&api, &topic, &format!("from={}", offsets[1])).await;
    assert_eq!((page["records"].as_array().map(Vec::len), &page["reason"]), (Some(1), &json!("size")));

    let part = |part: &str, offset: i64| format!("{topic}/{part}?partition=0&offset={offset}");
    let file = api.get(&part("value", offsets[0])).await;
    assert!(file.body == value && file.header("content-type") == Some("application/octet-stream"));
    let disposition = format!("attachment; filename=\"{}-0-{}.value\"", name(&topic), offsets[0]);
    assert_eq!(file.header("content-disposition"), Some(disposition.as_str()));
    assert_eq!(api.get(&part("key", offsets[2])).await.status, 204);
    api.get(&part("value", offsets[2] + 1)).await.fails(404, "no readable record");
}

#[tokio::test]
async fn exports_are_attachments_and_csv_runs_no_formula() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let topic = topic(&api, 1).await;
    let export = async |query: &str| api.get(&format!("{topic}/records?download=true&{query}")).await;
    assert_eq!(export("format=json").await.ok(), json!([]));
    let records = json!([{"key": "@k", "value": "=1+\"1\"", "timestamp": 0}, {"value": "b", "timestamp": 1}]);
    let stored = api.post(&format!("{topic}/records"), json!({"records": records})).await.ok();

    let csv = export("format=csv&limit=1").await;
    let row = format!("0,{},1970-01-01T00:00:00.000Z,\"'@k\",\"'=1+\"\"1\"\"\",", stored["results"][0]["offset"]);
    assert_eq!(csv.text(), format!("\u{feff}partition,offset,timestamp,key,value,headers\r\n{row}\r\n"));
    assert_eq!(csv.header("content-disposition"), Some(&*format!("attachment; filename=\"{}.csv\"", name(&topic))));
    assert_eq!(export("format=json").await.ok(), read(&api, &topic, "").await["records"]);
}

#[tokio::test]
async fn aborted_and_open_transactions_are_left_out_unless_asked_for() {
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(1), topic(&cluster.api(1), 1).await);
    let builder = cluster.client().await.producer().compression(Compression::Zstd).record_bytes_max(17 << 20);
    let mut producer = builder.transactional_id(unique("records")).build().await.expect("a producer");
    for number in 1..=3 {
        let transaction = producer.begin().await.expect("begun");
        if number == 2 {
            // The reader decodes what follows this record later, and must still know what is aborted.
            let large = format!("0{}", " ".repeat(16 << 20));
            transaction.send(Record::to(name(&topic)).value(large)).await.expect("sent");
            transaction.flush().await.expect("stored");
        }
        transaction.send(Record::to(name(&topic)).value(number.to_string())).await.expect("sent");
        transaction.flush().await.expect("stored");
        if number == 1 {
            transaction.abort().await.expect("aborted");
        } else if number == 2 {
            transaction.commit().await.expect("committed");
        } else {
            let committed = read(&api, &topic, "cut=9&wait=30s").await;
            assert_eq!(numbers(&committed), [0, 2]);
            assert_eq!(numbers(&read(&api, &topic, "cut=9&order=newest").await), [2, 0]);
            assert_eq!(committed["progress"]["left_out"], json!({"after_until": 0, "behind_transaction": 1}));
            let mut marks = [json!("aborted"), json!(null), json!(null), json!("undecided")];
            let mut values = [1, 0, 2, 3];
            for order in ["oldest", "newest"] {
                let all = read(&api, &topic, &format!("cut=9&isolation=read_uncommitted&order={order}")).await;
                let found: Vec<_> = (0..4).map(|at| all["records"][at]["transaction"].clone()).collect();
                assert_eq!((numbers(&all), found), (values.to_vec(), marks.to_vec()), "{order}");
                assert_eq!(all["progress"]["left_out"]["behind_transaction"], 0);
                marks.reverse();
                values.reverse();
            }
            let csv = api.get(&format!("{topic}/records?format=csv&isolation=read_uncommitted&limit=1")).await;
            let csv = csv.text();
            assert!(csv.contains("headers,transaction\r\n") && csv.ends_with(",\"1\",,aborted\r\n"), "{csv}");
            transaction.commit().await.expect("committed");
            assert_eq!(numbers(&read(&api, &topic, &format!("wait=30s&cursor={}", cursor(&committed))).await), [3]);
        }
    }
}

#[tokio::test]
async fn range_of_times_counts_what_it_does_not_search_and_late_searches_it() {
    let cluster = Cluster::open();
    let _turn = cluster.turn_to_search().await;
    let (api, topic) = (cluster.api(1), topic(&cluster.api(1), 1).await);
    let records = [10, 99, 11, 1, 12].map(|ms| json!({"value": ms, "timestamp": ms}));
    api.post(&format!("{topic}/records"), json!({"records": records})).await.ok();
    for (query, values, after_until) in [
        ("", &[10][..], 4),
        ("order=newest", &[10], 4),
        ("late=true", &[10, 11, 12], 0),
        ("late=true&order=newest", &[12, 11, 10], 0),
    ] {
        let page = read(&api, &topic, &format!("from=@5&until=@20&{query}")).await;
        assert_eq!(numbers(&page), values, "{query}");
        assert_eq!(page["progress"]["left_out"]["after_until"], after_until, "{query}");
    }
    let whole = api.get(&format!("{topic}/records?from=@5&until=@20&format=jsonl")).await;
    let values = Vec::from_iter(whole.text().lines().map(|line| line.parse::<Value>().expect("JSON")["value"].clone()));
    assert_eq!(values, ["10", "11", "12"]);
    assert_eq!(whole.header("flowstone-left-out"), None);
    let export = api.get(&format!("{topic}/records?until=@20&format=jsonl&late=false")).await;
    assert_eq!(export.header("flowstone-left-out"), Some("after_until=4, behind_transaction=0"));
    api.get(&format!("{topic}/records?late=true")).await.fails(400, "needs a time");
}
