//! Tests cursors: paging across brokers, cursors that no longer fit, and cursors in groups.

use flowstone_test_support::until;
use serde_json::json;

use super::{cursor, name, numbers, read, topic, until_status, write_numbers};
use crate::support::{Cluster, encoded, unique};

#[tokio::test]
async fn brokers_in_turn_page_through_every_record_once() {
    let cluster = Cluster::open();
    let topic = topic(&cluster.api(1), 3).await;
    write_numbers(&cluster.api(1), &topic, 0..100, 3).await;
    for order in ["oldest", "newest", "any"] {
        let (mut taken, mut query) = (Vec::new(), String::new());
        for broker in [1, 2, 3].into_iter().cycle() {
            let page = read(&cluster.api(broker), &topic, &format!("order={order}&limit=23&{query}")).await;
            taken.extend(numbers(&page));
            query = format!("cursor={}", cursor(&page));
            if page["reason"] == "end" || taken.len() > 100 {
                break;
            }
        }
        match order {
            "newest" => taken.reverse(),
            "any" => taken.sort_unstable(),
            _ => {}
        }
        assert_eq!(taken, Vec::from_iter(0..100), "{order}");
    }

    let newest = read(&cluster.api(1), &topic, "order=newest&limit=1").await;
    write_numbers(&cluster.api(1), &topic, 100..102, 3).await;
    let start = newest["progress"]["start"].as_str().expect("a cursor");
    assert_eq!(numbers(&read(&cluster.api(2), &topic, &format!("cursor={start}")).await), [100, 101]);
}

#[tokio::test]
async fn cursor_that_does_not_fit_is_refused_with_the_valid_range() {
    let cluster = Cluster::open();
    let api = cluster.api(1);
    let (topic, other) = (topic(&api, 1).await, topic(&api, 1).await);
    write_numbers(&api, &topic, 0..3, 1).await;
    let page = read(&api, &topic, "limit=1").await;
    let (text, commit) = (cursor(&page), format!("groups/{}/commit", unique("group")));
    let path = format!("{topic}/records?cursor={text}");
    api.get(&format!("{topic}/records?cursor={}", &text[1..])).await.fails(400, "damaged");
    api.header("last-event-id", "7").get(&path).await.fails(400, "Last-Event-ID");
    api.get(&format!("{other}/records?cursor={text}")).await.fails(400, "belongs to topic");

    api.post(&format!("{topic}/trim"), json!({"to": "end"})).await.ok();
    let end = api.get(&format!("{topic}/offsets?at=end")).await.ok()["items"][0]["sum"].take();
    for answer in [api.get(&path).await, api.post(&commit, json!({"cursor": text})).await] {
        assert_eq!(answer.fails(410, "was deleted")["ranges"], json!([{"partition": 0, "start": end, "end": end}]));
    }
    assert_eq!(api.get(&format!("{path}&order=newest")).await.ok()["reason"], "end");

    api.delete(&topic).await.ok();
    until_status(&api, &path, 404).await;
    api.post("topics", json!({"name": name(&topic), "partitions": 1})).await.ok();
    for answer in [api.get(&path).await, api.post(&commit, json!({"cursor": text})).await] {
        assert_eq!(answer.fails(409, "created again")["ranges"][0]["start"], 0);
    }
}

#[tokio::test]
async fn group_keeps_a_cursor_unless_it_has_members() {
    let cluster = Cluster::open();
    let (api, topic) = (cluster.api(1), topic(&cluster.api(1), 2).await);
    write_numbers(&api, &topic, 0..5, 2).await;
    let group = unique("a/b");
    let (from, commit) =
        (format!("from=group:{}", encoded(&group)), format!("groups/-/commit?name={}", encoded(&group)));
    let page = read(&api, &topic, &format!("{from}&limit=3")).await;
    assert_eq!(numbers(&page), [0, 1, 2]);
    api.post(&commit, json!({"cursor": cursor(&page)})).await.ok();
    assert_eq!(numbers(&read(&cluster.api(2), &topic, &from).await), [3, 4]);

    let client = cluster.client().await;
    let lags = client.admin().group_lag(&group).await.expect("the lag");
    assert_eq!(lags.iter().map(|lag| lag.lag).sum::<u64>(), 2);
    let _member = client.group(&group).topic(name(&topic)).join().await.expect("joined");
    let described = async || client.admin().describe_group(&group).await.expect("a group").members.pop();
    let member = until("a member", described).await.member_id;
    api.post(&commit, json!({"cursor": cursor(&page)})).await.fails(409, &member);
}
