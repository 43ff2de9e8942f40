//! Reads and appends on one broker, without faults.

use flowstone_client::keys::{HistoryPage, append_id};
use flowstone_client::{Client, Condition, ErrorCode, Event, Record, Version};
use flowstone_protocol::murmur2::partition_for_key;

use crate::keys::support::*;
use crate::keys::world::until;

#[tokio::test(flavor = "multi_thread")]
async fn append_is_stored_only_while_its_version_holds() {
    let world = cluster(1, &[]).await;
    let client = client(&world).await;
    let accounts = create(&client, indexed("accounts", 3)).await;
    let new = accounts.get("ada").await.expect("an answer");
    assert!(new.record().is_none() && new.version().last_offset().is_none(), "{new:?}");

    let events = [Event::new("opened").header("by", "web").timestamp_millis(1_000), Event::new("paid 5")];
    let second = accounts.append("ada", new.version(), events).await.expect("stored");
    let history = accounts.history("ada").await.expect("an answer");
    let [opened, paid] = history.records() else { panic!("{history:?}") };
    assert_eq!((opened.timestamp, &opened.headers[..]), (1_000, &[("by".into(), Some("web".into()))][..]));
    assert_eq!((Some(paid.offset), history.version().last_offset()), (second.last_offset(), second.last_offset()));
    assert!(history.is_complete() && append_id(opened).is_none() && append_id(paid).is_some(), "{history:?}");
    assert_refused(accounts.append("ada", new.version(), [Event::new("late")]).await, ErrorCode::KeyChanged, "");

    // Another key of the partition does not change the version, and a producer's record does.
    let neighbour =
        (0..).map(|n| format!("k{n}")).find(|key| partition_for_key(key.as_bytes(), 3).get() == paid.partition);
    put(&accounts, &neighbour.expect("there is one"), "opened").await;
    let from_text: Version = second.to_string().parse().expect("a version");
    let third = accounts.append("ada", from_text, [Event::new("paid 7")]).await.expect("stored");
    let produced = produce(&client, Record::to("accounts").key("ada").value("produced")).await.expect("stored");
    assert_refused(accounts.append("ada", third, [Event::new("late")]).await, ErrorCode::KeyChanged, "");
    let last = |offset| accounts.append("ada", Condition::LastOffset(offset), [Event::new("paid 9")]);
    assert_refused(last(None).await, ErrorCode::KeyChanged, &format!("is {produced}, not none"));
    last(Some(produced)).await.expect("stored");
    assert_eq!(value(&accounts, "ada").await.as_deref(), Some("paid 9"));

    // A deleted key has no last offset, and still differs from a new one.
    let deleted = accounts.delete("ada", Condition::Any).await.expect("stored");
    assert_eq!((deleted.last_offset(), value(&accounts, "ada").await), (None, None));
    assert_refused(accounts.append("ada", new.version(), [Event::new("late")]).await, ErrorCode::KeyChanged, "");
    accounts.append("ada", deleted, [Event::new("reopened")]).await.expect("stored");
    assert_eq!(values(&accounts, "ada").await, ["opened", "paid 5", "paid 7", "produced", "paid 9", "", "reopened"]);

    assert_eq!(metric(&world, 1, "key_appends_total{result=\"stored\"}").await, 6);
    assert_eq!(metric(&world, 1, "key_appends_total{result=\"changed\"}").await, 3);
    assert!(metric(&world, 1, "key_lookups_total").await > 0);
    assert_verified(&accounts).await;

    repeated_id_gives_the_first_result(&client).await;
    long_history_comes_in_pages(&client).await;
    update_ends_with_the_error_of_its_caller_or_of_a_cut_history(&client).await;
    version_of_a_deleted_topic_is_refused(&client).await;
}

async fn repeated_id_gives_the_first_result(client: &Client) {
    let orders = create(client, indexed("orders", 1)).await;
    let new = orders.get("17").await.expect("an answer").version();
    let append = |id| orders.append_with_id("17", new, [Event::new("placed"), Event::new("paid")], [id; 16]);
    let first = append(1).await.expect("stored");
    put(&orders, "17", "sent").await;
    assert_eq!(append(1).await.expect("stored before"), first);
    assert_refused(append(2).await, ErrorCode::KeyChanged, "");
    assert_eq!(values(&orders, "17").await, ["placed", "paid", "sent"]);

    // Without the records, neither answer would be sure.
    let last = put(&orders, "17", "returned").await.last_offset().expect("a record");
    client.admin().trim("orders", 0, last).await.expect("trimmed");
    let unknown = append(1).await.expect_err("unknown");
    assert!(unknown.code() == ErrorCode::TimedOut && !unknown.is_retriable(), "{unknown:?}");
}

async fn long_history_comes_in_pages(client: &Client) {
    let files = create(client, indexed("files", 1)).await;
    let written: Vec<String> = (0..6).map(|number| number.to_string().repeat(400_000)).collect();
    let mut offsets = Vec::new();
    for value in &written {
        offsets.extend(put(&files, "a", value).await.last_offset());
        put(&files, "b", "between").await;
    }
    assert!(values(&files, "a").await == written);
    let page = async |page| {
        let page = files.history_page("a", page).await.expect("an answer");
        (page.records().iter().map(|record| record.offset).collect::<Vec<_>>(), page.next())
    };
    let (first, next) = page(HistoryPage::new()).await;
    assert!((2..=3).contains(&first.len()) && next.is_some(), "a page has about 1 MiB: {first:?}");
    assert_eq!(page(HistoryPage::new().from(offsets[1]).until(offsets[3])).await, (offsets[1..3].to_vec(), None));
    let newest = HistoryPage::new().newest_first(true).limit(2);
    let (last, next) = page(newest).await;
    assert_eq!(last, [offsets[5], offsets[4]]);
    assert_eq!(page(newest.until(next.expect("more"))).await.0, [offsets[3], offsets[2]]);
}

async fn update_ends_with_the_error_of_its_caller_or_of_a_cut_history(client: &Client) {
    let carts = create(client, indexed("carts", 1)).await;
    let first = put(&carts, "c", "two").await;
    let parse = |history: &flowstone_client::keys::KeyHistory| {
        Ok([Event::json(&history.records()[0].value_text().parse::<u8>()?)?])
    };
    let refused = carts.update("c", parse).await.expect_err("no number");
    assert!(std::error::Error::source(&refused).is_some_and(|source| source.is::<std::num::ParseIntError>()));
    assert_eq!(carts.update("c", |_| Ok([])).await.expect("nothing to do").last_offset(), first.last_offset());

    put(&carts, "c", "three").await;
    client.admin().trim("carts", 0, first.since()).await.expect("trimmed");
    let history = carts.history("c").await.expect("an answer");
    assert_eq!((history.records().len(), history.is_complete(), history.complete_from()), (1, false, first.since()));
    assert!(carts.history_from("c", first.since()).await.expect("an answer").is_complete());
    assert_refused(carts.update("c", |_| Ok([Event::new("four")])).await, ErrorCode::OffsetOutOfRange, "whole history");
}

async fn version_of_a_deleted_topic_is_refused(client: &Client) {
    let topic = create(client, indexed("again", 1)).await;
    let old = put(&topic, "k", "old").await;
    client.admin().delete_topic("again").await.expect("deleted");
    assert_refused(topic.get("k").await, ErrorCode::UnknownTopic, "");
    create(client, indexed("again", 1)).await;
    assert_eq!(put(&topic, "k", "new").await.last_offset(), old.last_offset());
    assert_refused(topic.append("k", old, [Event::new("late")]).await, ErrorCode::KeyChanged, "another topic");
}

#[tokio::test(flavor = "multi_thread")]
async fn index_is_turned_on_and_off_for_a_topic_with_misplaced_records() {
    let world = cluster(1, &[]).await;
    let client = client(&world).await;
    let old = create(&client, plain("old", 2)).await;
    let own = old.partition("ada").await.expect("a partition");
    let misplaced = || Record::to("old").key("ada").value("misplaced").partition(1 - own);
    produce(&client, Record::to("old").key("ada").value("placed")).await.expect("stored");
    produce(&client, misplaced()).await.expect("stored");
    assert_refused(old.get("ada").await, ErrorCode::InvalidConfig, INDEX);
    assert_refused(old.status().await, ErrorCode::InvalidConfig, INDEX);

    set_index(&client, "old", true).await;
    assert_eq!(values(&old, "ada").await, ["placed"]);
    let counted: Vec<_> = caught_up(&old).await.iter().map(|status| (status.partition, status.misplaced)).collect();
    assert!(counted.contains(&(own, 0)) && counted.contains(&(1 - own, 1)), "{counted:?}");
    assert_eq!(metric(&world, 1, "key_misplaced").await, 1);
    assert_refused(produce(&client, misplaced()).await, ErrorCode::InvalidRecord, "");
    assert_refused(produce(&client, Record::to("old").value("no key")).await, ErrorCode::InvalidRecord, "");

    set_index(&client, "old", false).await;
    until("the end of the index", async || match old.get("ada").await {
        Err(error) if error.code() == ErrorCode::InvalidConfig => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
    produce(&client, Record::to("old").key("ada").value("meanwhile")).await.expect("stored");
    set_index(&client, "old", true).await;
    assert_eq!(values(&old, "ada").await, ["placed", "meanwhile"]);
}
