//! Reads and conditions beside transactions.

use flowstone_client::{Condition, ErrorCode, Event, Record};

use crate::keys::support::*;

#[tokio::test(flavor = "multi_thread")]
async fn open_transaction_hides_later_records_and_holds_conditions_on_their_keys() {
    let world = cluster(1, &[]).await;
    let client = client(&world).await;
    let accounts = create(&client, indexed("accounts", 1)).await;
    let (ada, bob) = (put(&accounts, "ada", "opened").await, put(&accounts, "bob", "opened").await);
    let mut producer = client.producer().transactional_id("bank").build().await.expect("a producer");

    let transaction = producer.begin().await.expect("begun");
    transaction.send(Record::to("accounts").key("ada").value("aborted")).await.expect("queued").await.expect("stored");
    assert_eq!(values(&accounts, "ada").await, ["opened"]);
    accounts.append("bob", bob, [Event::new("paid")]).await.expect("this key has no record since");
    assert_eq!(values(&accounts, "bob").await, ["opened"]);
    let impatient = accounts.clone().timeout(BRIEFLY);
    assert_refused(impatient.append("ada", ada, [Event::new("early")]).await, ErrorCode::IndexNotReady, "transaction");
    transaction.abort().await.expect("aborted");
    let ada = accounts.append("ada", ada, [Event::new("paid")]).await.expect("an aborted record is no change");
    assert_eq!(values(&accounts, "bob").await, ["opened", "paid"]);

    let transaction = producer.begin().await.expect("begun");
    transaction
        .send(Record::to("accounts").key("ada").value("committed"))
        .await
        .expect("queued")
        .await
        .expect("stored");
    let (late, committed) = tokio::join!(accounts.append("ada", ada, [Event::new("late")]), transaction.commit());
    committed.expect("committed");
    assert_refused(late, ErrorCode::KeyChanged, "");
    assert_eq!(values(&accounts, "ada").await, ["opened", "paid", "committed"]);
    assert_verified(&accounts).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn last_offset_behind_another_keys_transaction_is_no_conflict() {
    let world = cluster(1, &[]).await;
    let client = client(&world).await;
    let tickets = create(&client, indexed("tickets", 1)).await;
    let (changed, deleted) = (put(&tickets, "changed", "opened").await, put(&tickets, "deleted", "opened").await);
    let same = put(&tickets, "same", "opened").await;
    let mut producer = client.producer().transactional_id("import").build().await.expect("a producer");
    let transaction = producer.begin().await.expect("begun");
    transaction.send(Record::to("tickets").key("other").value("new")).await.expect("queued").await.expect("stored");
    let changed = tickets.append("changed", changed, [Event::new("assigned")]).await.expect("stored");
    tickets.delete("deleted", deleted).await.expect("stored");

    let impatient = tickets.clone().timeout(BRIEFLY);
    let append = |keys: &flowstone_client::Keys, key: &'static str, last| {
        let keys = keys.clone();
        async move { keys.append(key, Condition::LastOffset(last), [Event::new("next")]).await }
    };
    let (after_change, after_deletion) =
        tokio::join!(append(&impatient, "changed", changed.last_offset()), append(&impatient, "deleted", None));
    assert_refused(after_change, ErrorCode::IndexNotReady, "transaction");
    assert_refused(after_deletion, ErrorCode::IndexNotReady, "transaction");
    // True conflicts do not wait.
    assert_refused(append(&impatient, "same", None).await, ErrorCode::KeyChanged, "");
    assert_refused(append(&impatient, "changed", same.last_offset()).await, ErrorCode::KeyChanged, "");

    let waiting = (append(&tickets, "changed", changed.last_offset()), append(&tickets, "deleted", None));
    let (after_change, after_deletion, ended) = tokio::join!(waiting.0, waiting.1, transaction.commit());
    assert!(after_change.is_ok() && after_deletion.is_ok() && ended.is_ok(), "{after_change:?} {after_deletion:?}");
    assert_eq!(values(&tickets, "changed").await, ["opened", "assigned", "next"]);
}
