//! Sources that return from a copy, mirrors that begin late, and mirrors that change direction.

use flowstone_client::{NewTopic, Position, Record};
use flowstone_mirror::Outcome;
use flowstone_mirror::task::reversals;

use super::faults::{copy_folder, stopped};
use super::{all, committed, file, finish, quick, run, sync};
use crate::support::{client, cluster, records, send};

#[tokio::test(flavor = "multi_thread")]
async fn source_that_returns_from_a_copy_and_writes_on_stops_the_mirror() {
    let (mut source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    from.admin().create_topic(NewTopic::new("t")).await.unwrap();
    send(&from, "t", 0, &["before"]).await.unwrap();
    source.kill(1).await;
    let image = source.home.path().join("image");
    copy_folder(&source.places[&1].dir, &image);
    source.start(1).await;
    send(&from, "t", 0, &["lost"]).await.unwrap();
    let file = file(&source, &destination, "");
    let copier = run(&file);
    sync(&to).await;
    drop(copier);

    source.kill(1).await;
    source.places.get_mut(&1).unwrap().dir = image;
    source.start(1).await;
    for value in ["new", "newer"] {
        send(&client(&source).await, "t", 0, &[value]).await.unwrap();
    }
    let _copier = run(&file);
    stopped(&to, "t", "differ at offset 1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_begins_at_the_end_or_at_a_time_and_copies_later_topics_whole() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    from.admin().create_topic(NewTopic::new("t").partitions(2).config("retention.ms", "-1")).await.unwrap();
    let producer = from.producer().build().await.unwrap();
    for (partition, time) in [(0, 1_000), (0, 2_000), (0, 3_000), (1, 1_000)] {
        let record = Record::to("t").partition(partition).timestamp_millis(time).value(time.to_string());
        producer.send(record).await.unwrap().await.unwrap();
    }
    for (start, expected) in [("1970-01-01T00:00:02Z", &[1, 2][..]), ("'end'", &[])] {
        let file = file(&source, &destination, &format!("start = {start}"));
        let copier = run(&file);
        assert_eq!(sync(&to).await.skipped_offsets, 0);
        drop(copier);
        let to = client(&destination).await;
        assert_eq!(Vec::from_iter(records(&to, "t", 0).await.into_iter().map(|(offset, _)| offset)), expected);
        assert_eq!(records(&to, "t", 1).await, []);
        if !expected.is_empty() {
            to.admin().delete_topic("t").await.unwrap();
        }
    }
    // The next copier finds no record at the seam of this partition, and no batch either.
    client(&destination).await.admin().trim("t", 1, 1).await.unwrap();
    from.admin().create_topic(NewTopic::new("later")).await.unwrap();
    for topic in ["later", "t"] {
        send(&from, topic, 0, &["new"]).await.unwrap();
    }
    let _copier = run(&file(&source, &destination, "start = 'end'"));
    sync(&to).await;
    let to = client(&destination).await;
    assert_eq!(records(&to, "later", 0).await, [(0, "new".to_owned())]);
    assert_eq!(records(&to, "t", 0).await, [(3, "new".to_owned())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn direction_is_reversed_twice_and_nothing_is_copied_again() {
    let (first, second) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (mut source, mut destination) = (&first, &second);
    let from = client(source).await;
    from.admin().create_topic(NewTopic::new("t")).await.unwrap();
    send(&from, "t", 0, &["a"]).await.unwrap();
    for turn in 1..=3 {
        let (from, to) = (client(source).await, client(destination).await);
        from.admin().reset_offsets("g", &[Position::new("t", 0, turn)], false).await.unwrap();
        let outcome = finish(&file(source, destination, ""), quick(), all()).await;
        assert!(matches!(outcome, Outcome::Promoted { .. }), "{outcome:?}");
        let copied = records(&to, "t", 0).await;
        assert_eq!((&copied, copied.len() as i64), (&records(&from, "t", 0).await, turn));
        assert_eq!(committed(&to, "g").await, [turn]);
        send(&to, "t", 0, &["b"]).await.unwrap();

        (source, destination) = (destination, source);
        let id = from.admin().describe_topic("t").await.unwrap().topic_id;
        let reversal = reversals(&file(source, destination, ""), &from).await.unwrap().remove(0);
        assert!(reversal.check(&from).await.unwrap_err().contains("freeze"));
        from.mirrors().freeze(&["t".to_owned()], false).await.unwrap();
        for _ in 0..2 {
            reversal.check(&from).await.unwrap();
            reversal.apply(&from).await.unwrap();
        }
        assert_eq!(from.admin().describe_topic("t").await.unwrap().topic_id, id);
        assert!(send(&from, "t", 0, &["early"]).await.unwrap_err().to_string().contains("mirror"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_with_records_that_the_promoted_one_lacks_is_not_reversed() {
    let (first, second) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (old, new) = (client(&first).await, client(&second).await);
    let names = ["again", "longer", "other", "trimmed"].map(String::from);
    for name in &names {
        old.admin().create_topic(NewTopic::new(name)).await.unwrap();
        send(&old, name, 0, &["a"]).await.unwrap();
    }
    assert!(matches!(finish(&file(&first, &second, ""), quick(), all()).await, Outcome::Promoted { .. }));
    for name in &names[1..] {
        send(&old, name, 0, &["wrong side"]).await.unwrap();
    }
    old.mirrors().freeze(&names, false).await.unwrap();
    new.admin().delete_topic("again").await.unwrap();
    new.admin().create_topic(NewTopic::new("again")).await.unwrap();
    for name in &names[2..] {
        send(&new, name, 0, &["b"]).await.unwrap();
    }
    new.admin().trim("trimmed", 0, 2).await.unwrap();

    let found = reversals(&file(&second, &first, ""), &old).await.unwrap();
    let causes =
        ["created again", "ends at offset 2, and the promoted one at 1", "differ at offset 1", "cannot be compared"];
    assert_eq!(found.len(), causes.len());
    for (reversal, cause) in found.iter().zip(causes) {
        let why = reversal.check(&old).await.unwrap_err();
        assert!(why.contains(cause) && why.contains("save"), "{why}");
    }
    old.admin().trim_to_end("trimmed", 0).await.unwrap();
    found[3].check(&old).await.unwrap();
}
