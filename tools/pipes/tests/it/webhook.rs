//! From topics to a webhook.

use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use flowstone_client::Record;
use flowstone_pipes::{Reset, State};
use flowstone_test_support::until;

use crate::receiver::{Received, Receiver};
use crate::support::{Running, World, erase, file};

fn values(requests: &[Received]) -> Vec<&str> {
    requests.iter().map(|request| request.json["value"].as_str().unwrap_or("null")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn records_arrive_signed_and_in_order_through_refusals_and_a_restart() {
    const KEY: &[u8] = b"a key of twenty-four byt";
    let (world, folder) = (World::new().await, tempfile::tempdir().unwrap());
    let secret = folder.path().join("secret");
    std::fs::write(&secret, format!("whsec_{}\r\n", BASE64.encode(KEY))).unwrap();
    let receiver = Receiver::start(|body, earlier| {
        let tries = earlier.iter().filter(|request| request.json == *body).count();
        if body["value"] == "b" { *[429, 307, 503].get(tries).unwrap_or(&200) } else { 200 }
    })
    .await;
    world.create("orders", 1).await;
    world.send("orders", &[("k", "a"), ("k", "b"), ("k", "c")]).await;
    let text = receiver.pipe("hook", "orders", "", &format!("secret_file = '{}'", secret.display()));
    let pipe = Running::start(&world.client, &text);
    pipe.until("the refusal", |it| it.state == State::Retrying && it.problem.as_ref().unwrap().contains("offset 1"))
        .await;
    receiver.taken(3).await;
    pipe.stop().await;

    world.send("orders", &[("k", "d")]).await;
    let pipe = Running::start(&world.client, &text);
    receiver.taken(4).await;
    pipe.until("no lag", |status| status.lag_offsets == Some(0)).await;
    let all = receiver.all();
    assert_eq!(values(&all), ["a", "b", "b", "b", "b", "c", "d"]);
    assert!(all[2].at - all[1].at >= Duration::from_secs(1), "Retry-After is kept");
    let topic_id = world.client.admin().describe_topic("orders").await.unwrap().topic_id;
    for request in &all {
        let header = |name: &str| request.headers[name].to_str().unwrap();
        assert_eq!(request.target, "POST /in?a=1");
        assert_eq!(header("webhook-id"), format!("{topic_id}_0_{}", request.json["offset"]));
        let signed =
            [format!("{}.{}.", header("webhook-id"), header("webhook-timestamp")).as_bytes(), &request.body[..]]
                .concat();
        let signature = BASE64.decode(header("webhook-signature").strip_prefix("v1,").unwrap()).unwrap();
        hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, KEY), &signed, &signature).unwrap();
    }

    let refusal = flowstone_pipes::reset(&world.client, &file(&text), &Reset::default()).await.unwrap_err();
    assert!(refusal.to_string().contains("is running"), "{refusal}");
    pipe.stop().await;
    flowstone_pipes::reset(&world.client, &file(&text), &Reset::default()).await.unwrap();
    let _pipe = Running::start(&world.client, &text);
    assert_eq!(values(&receiver.taken(8).await[4..]), ["a", "b", "c", "d"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_that_is_refused_holds_up_no_other_and_new_topics_join() {
    let world = World::new().await;
    let receiver = Receiver::start(|body, _| if body["partition"] == 1 { 500 } else { 200 }).await;
    world.create("shop.a", 2).await;
    // More than a lane holds, so that its partition is paused.
    for _ in 0..8 {
        let large = Record::to("shop.a").partition(1).value("x".repeat(100_000));
        world.producer.send(large).await.unwrap().await.unwrap();
    }
    let pipe = Running::start(&world.client, &receiver.pipe("shop", r"shop\..*", "", ""));
    pipe.until("the refusal", |status| status.state == State::Retrying).await;
    world.producer.send(Record::to("shop.a").partition(0).value("free")).await.unwrap();
    receiver.taken(1).await;
    world.create("shop.b", 1).await;
    world.send("shop.b", &[("", "new")]).await;
    assert_eq!(values(&receiver.taken(2).await), ["free", "new"], "the topic shop.pipe is not sent");
    pipe.until("the lag", |status| status.lag_offsets.is_some_and(|lag| lag >= 8)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_record_stops_the_pipe_or_becomes_a_dead_letter_that_an_erasure_removes() {
    let world = World::new().await;
    let receiver = Receiver::start(|body, _| if body["value"] == "bad" { 422 } else { 200 }).await;
    world.create("orders", 1).await;
    world.send("orders", &[("bob", "a"), ("ada", "bad"), ("bob", "b")]).await;
    let error = Running::start(&world.client, &receiver.pipe("hook", "orders", "", "")).ended().await.to_string();
    assert!(error.contains("offset 1 of partition 0 of orders") && error.contains("422"), "{error}");

    let pipe = Running::start(&world.client, &receiver.pipe("hook", "orders", "bad_records = 'keep'", ""));
    assert_eq!(values(&receiver.taken(2).await), ["a", "b"]);
    let [letter] = &world.records("hook.rejected").await[..] else { panic!("not one letter") };
    assert_eq!((letter.key_bytes(), letter.value_bytes()), (Some(&b"ada"[..]), Some(&b"bad"[..])));
    assert!(letter.headers.contains(&("__dlq.errors.offset".into(), Some("1".into()))), "{letter:?}");
    assert_eq!(pipe.status().bad_records, 1);
    assert!(pipe.warnings().iter().any(|warning| warning.contains("is kept in hook.rejected")));

    erase(&world.client, "orders", "ada").await;
    let tombstone = &receiver.taken(3).await[2].json;
    assert!(tombstone["key"] == "ada" && tombstone["value"].is_null(), "{tombstone}");
    assert_eq!(tombstone["headers"][0]["key"], "flowstone-erased");
    until("the letter's erasure", async || world.records("hook.rejected").await.iter().all(|it| it.value.is_none()))
        .await;
}
