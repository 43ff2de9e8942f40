//! Reads and conditions beside transactions.

use flowstone_client::{ErrorCode, Event, Record};

use crate::support::*;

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
