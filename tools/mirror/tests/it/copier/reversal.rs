//! Reversals after a promotion that has missed the former source's last writes.

use flowstone_client::admin::ChangeJob;
use flowstone_client::{Client, NewQueue, NewTopic, Record};
use flowstone_mirror::Outcome;
use flowstone_mirror::task::{Consent, Method, Reversal, reversals};

use super::{all, described, file, finish, quick, run, sync};
use crate::support::{client, cluster, records, send};
use crate::world::{World, until};

const ALL_ALLOWED: Consent = Consent { drops_ends: true, drops_history: true, repeats_erasures: true };

async fn put(client: &Client, topic: &str, key: &str, value: &str) {
    let producer = client.producer().build().await.unwrap();
    producer.send(Record::to(topic).key(key).value(value)).await.unwrap().await.unwrap();
}

/// Gives each topic two further offsets: an aborted record, and its marker.
async fn abort_in(client: &Client, topics: &[String]) {
    let mut producer = client.producer().transactional_id("job").build().await.unwrap();
    let transaction = producer.begin().await.unwrap();
    for topic in topics {
        transaction.send(Record::to(topic.as_str()).value("aborted")).await.unwrap().await.unwrap();
    }
    transaction.abort().await.unwrap();
}

async fn promote(source: &World, destination: &World) {
    let outcome = finish(&file(source, destination, ""), quick(), all()).await;
    assert!(matches!(outcome, Outcome::Promoted { .. }), "{outcome:?}");
}

/// Returns the reversals into `former`, once no marker is under way there.
async fn settled_reversals(promoted: &World, former: &World) -> Vec<Reversal> {
    let old = client(former).await;
    until("the markers", async || {
        let found = reversals(&file(promoted, former, ""), &old).await.unwrap();
        for reversal in &found {
            reversal.examine(&old).await?;
        }
        Ok::<_, String>(found)
    })
    .await
}

fn indexed_topic() -> NewTopic {
    NewTopic::new("t").config("flowstone.key.index", "true").config("retention.ms", "-1")
}

#[tokio::test(flavor = "multi_thread")]
async fn aborted_end_is_dropped_by_itself_and_the_copier_then_has_every_record() {
    let (first, second) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let old = client(&first).await;
    let names = ["copied", "empty", "idle", "keyed", "mixed"].map(String::from);
    for name in &names {
        old.admin().create_topic(NewTopic::new(name)).await.unwrap();
    }
    for name in ["copied", "idle", "keyed", "mixed"] {
        put(&old, name, "k", "shared").await;
    }
    abort_in(&old, &names[..1]).await;
    promote(&first, &second).await;

    put(&old, "mixed", "k", "uncopied").await;
    abort_in(&old, &names[1..]).await;
    old.mirrors().freeze(&names, false).await.unwrap();
    let new = client(&second).await;
    for name in ["copied", "empty", "keyed", "mixed"] {
        for value in ["x", "y", "z", "w"] {
            put(&new, name, "k", value).await;
        }
    }

    let found = settled_reversals(&second, &first).await;
    assert_eq!(found[0].check(&old).await, Ok(Method::Keep));
    found[0].apply(&old).await.unwrap();
    let why = found[4].check(&old).await.unwrap_err();
    assert!(why.contains("1 committed record") && why.contains("--from 1"), "{why}");
    for reversal in &found[1..4] {
        assert_eq!(reversal.check(&old).await, Ok(Method::Drop), "{}", reversal.name());
    }
    for reversal in &found[1..] {
        reversal.drop_topic(&old).await.unwrap();
    }

    let _copier = run(&file(&second, &first, ""));
    let old = client(&first).await;
    until("all copies", async || {
        let mirror = sync(&old).await;
        if mirror.topics.len() == names.len() { Ok(()) } else { Err(format!("{mirror:?}")) }
    })
    .await;
    sync(&old).await;
    for reversal in settled_reversals(&second, &first).await {
        let name = reversal.name();
        assert_eq!(records(&old, name, 0).await, records(&new, name, 0).await, "{name}");
        assert_eq!(reversal.check(&old).await, Ok(Method::Settled));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_in_the_gap_of_a_forced_promotion_are_an_end_and_the_new_copy_has_that_gap() {
    let (first, second) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (old, new) = (client(&first).await, client(&second).await);
    old.admin().create_topic(NewTopic::new("t").partitions(1)).await.unwrap();
    send(&old, "t", 0, &["copied"]).await.unwrap();
    let mut copier = run(&file(&first, &second, ""));
    sync(&new).await;

    // The open transaction keeps the copier from both records.
    let mut producer = old.producer().transactional_id("job").build().await.unwrap();
    let open = producer.begin().await.unwrap();
    open.send(Record::to("t").value("aborted")).await.unwrap().await.unwrap();
    send(&old, "t", 0, &["uncopied"]).await.unwrap();
    described(&new, "the lag", |mirror| mirror.lag_offsets == Some(2)).await;
    copier.shutdown().await;
    open.abort().await.unwrap();

    let names = ["t".to_owned()];
    new.mirrors().end("m", &names, false).await.unwrap();
    send(&new, "t", 0, &["new"]).await.unwrap();
    let all = [(0, "copied".to_owned()), (3, "new".to_owned())];
    assert_eq!(records(&new, "t", 0).await, all);

    old.mirrors().freeze(&names, false).await.unwrap();
    let reversal = settled_reversals(&second, &first).await.remove(0);
    let why = reversal.check(&old).await.unwrap_err();
    assert!(why.contains("1 committed record"), "{why}");
    let consent = Consent { drops_ends: true, ..Consent::default() };
    assert_eq!(reversal.examine(&old).await.unwrap().method(consent), Ok(Method::Drop));
    reversal.drop_topic(&old).await.unwrap();

    let _copier = run(&file(&second, &first, ""));
    let old = client(&first).await;
    sync(&old).await;
    assert_eq!(records(&old, "t", 0).await, all);
}

#[tokio::test(flavor = "multi_thread")]
async fn end_inside_a_batch_of_the_promoted_topic_is_found() {
    let (first, second) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let old = client(&first).await;
    old.admin().create_topic(NewTopic::new("t")).await.unwrap();
    promote(&first, &second).await;

    // The former source has no record left that could differ.
    send(&old, "t", 0, &["uncopied"]).await.unwrap();
    old.admin().trim_to_end("t", 0).await.unwrap();
    old.mirrors().freeze(&["t".to_owned()], false).await.unwrap();
    let producer = client(&second).await.producer().linger(std::time::Duration::from_secs(60)).build().await.unwrap();
    for value in ["x", "y"] {
        drop(producer.send(Record::to("t").partition(0).value(value)).await.unwrap());
    }
    producer.flush().await.unwrap();

    assert_eq!(settled_reversals(&second, &first).await[0].check(&old).await, Ok(Method::Drop));
}

#[tokio::test(flavor = "multi_thread")]
async fn longer_history_stops_the_reversal_unless_it_is_kept_or_given_up() {
    let (first, second) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let old = client(&first).await;
    old.admin().create_topic(NewTopic::new("t")).await.unwrap();
    for value in ["a", "b", "c"] {
        send(&old, "t", 0, &[value]).await.unwrap();
    }
    old.mirrors().freeze(&["t".to_owned()], false).await.unwrap();
    promote(&first, &second).await;
    let method_with = async |settings: &str, consent: Consent| {
        let found = reversals(&file(&second, &first, settings), &old).await.unwrap();
        found[0].examine(&old).await.unwrap().method(consent)
    };
    assert_eq!(method_with("", Consent::default()).await, Ok(Method::Keep));

    let new = client(&second).await;
    let keeping = r#"topic = { "retention.ms" = "365d" }"#;
    // In the end no record is left that could be compared.
    for start in [2, 3] {
        new.admin().trim("t", 0, start).await.unwrap();
        let why = method_with("", Consent { drops_history: false, ..ALL_ALLOWED }).await.unwrap_err();
        assert!(why.contains(&format!("partition 0 below offset {start}")), "{why}");
        assert_eq!(method_with("", ALL_ALLOWED).await, Ok(Method::Keep));
        assert_eq!(method_with(keeping, Consent::default()).await, Ok(Method::Keep));
    }

    let back = file(&second, &first, keeping);
    reversals(&back, &old).await.unwrap()[0].apply(&old).await.unwrap();
    send(&new, "t", 0, &["d"]).await.unwrap();
    let _copier = run(&back);
    sync(&old).await;
    let values = Vec::from_iter(records(&old, "t", 0).await.into_iter().map(|(_, value)| value));
    assert_eq!(values, ["a", "b", "c", "d"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn missed_erasures_are_repeated_once_and_spare_a_key_that_is_in_use_again() {
    let (first, second) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let old = client(&first).await;
    old.admin().create_topic(indexed_topic()).await.unwrap();
    for key in ["stays", "gone", "returns", "late"] {
        put(&old, "t", key, key).await;
    }
    let copier = run(&file(&first, &second, ""));
    let new = client(&second).await;
    sync(&new).await;
    drop(copier);

    for key in ["gone", "returns"] {
        old.keys("t").erase(key).await.unwrap();
    }
    new.mirrors().end("m", &["t".to_owned()], false).await.unwrap();
    put(&new, "t", "returns", "signed up again").await;
    put(&new, "t", "late", "before the order").await;
    old.keys("t").erase("late").await.unwrap();
    new.admin().create_topic(NewTopic::new("dead").partitions(1)).await.unwrap();
    let queue = NewQueue::new("mail").topic("t").config("errors.deadletterqueue.topic.name", "dead");
    new.admin().create_queue(queue).await.unwrap();
    for offset in [0, 1] {
        new.admin().change_job(ChangeJob::reject("mail", 0, offset, "no")).await.unwrap();
    }
    let letters = async || {
        let values = records(&new, "dead", 0).await.into_iter().map(|(_, value)| value);
        Vec::from_iter(values.filter(|value| !value.is_empty()))
    };
    until("the dead letters", async || (letters().await.len() == 2).then_some(()).ok_or_else(String::new)).await;
    old.mirrors().freeze(&["t".to_owned()], false).await.unwrap();

    let reversal = settled_reversals(&second, &first).await.remove(0);
    let findings = reversal.examine(&old).await.unwrap();
    assert_eq!(findings.missed_erasures(), 3);
    let why = findings.method(Consent { repeats_erasures: false, ..ALL_ALLOWED }).unwrap_err();
    assert!(why.contains("--repeat-erasures"), "{why}");

    reversal.repeat_erasures(&old, &findings).await.unwrap();
    let mut left = records(&new, "t", 0).await;
    left.retain(|(_, value)| !value.is_empty());
    assert_eq!(left, [(0, "stays".to_owned()), (4, "signed up again".to_owned())]);
    assert_eq!(letters().await, ["stays"]);
    assert_eq!(reversal.examine(&old).await.unwrap().missed_erasures(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_is_not_called_promoted_after_a_failback() {
    let (first, second) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let old = client(&first).await;
    let new = client(&second).await;
    old.admin().create_topic(indexed_topic()).await.unwrap();
    put(&old, "t", "ada", "ada").await;

    let names = ["t".to_owned()];
    for (source, destination) in [(&first, &second), (&second, &first)] {
        let former = client(source).await;
        former.mirrors().freeze(&names, false).await.unwrap();
        promote(source, destination).await;
        settled_reversals(destination, source).await[0].apply(&former).await.unwrap();
    }
    let mut copier = run(&file(&first, &second, ""));
    sync(&new).await;
    copier.shutdown().await;

    old.keys("t").erase("ada").await.unwrap();
    let places = old.erasure_copies("t", &[]).await.unwrap().places;
    assert!(!places.is_empty() && places.iter().all(|place| !place.detail.contains("promoted")), "{places:#?}");
}
