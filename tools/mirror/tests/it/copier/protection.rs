//! A copier fills protected copies, and passes a protection on.

use flowstone_client::{AlterTopic, Client, ErrorCode, NewTopic};

use super::{described, file, run, sync};
use crate::support::{assert_refused, client, cluster, records, send};
use crate::world::until;

const PROTECTED: &str = "flowstone.protected";

/// Waits until the topic `t` is protected, and has this `retention.ms`.
async fn until_protected_with(client: &Client, retention: &str) {
    until("the settings", async || {
        let topic = client.admin().describe_topic("t").await.map_err(|error| error.to_string())?;
        let has_retention =
            topic.configs.iter().any(|config| config.key == "retention.ms" && config.value == retention);
        if topic.protected && has_retention { Ok(()) } else { Err(format!("{:?}", topic.configs)) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn protected_copy_keeps_its_records_until_its_own_protection_ends() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    let topic = NewTopic::new("t").partitions(1).config(PROTECTED, "true").config("retention.ms", "900000000");
    from.admin().create_topic(topic).await.unwrap();
    send(&from, "t", 0, &["old", "new"]).await.unwrap();
    let _copier = run(&file(&source, &destination, ""));
    until_protected_with(&to, "900000000").await;
    sync(&to).await;
    let shorter = AlterTopic::new("t").set("retention.ms", "800000000");
    assert_refused(to.admin().alter_topic(shorter.clone()).await, ErrorCode::TopicProtected, "retention.ms");
    assert_refused(to.admin().trim("t", 0, 1).await, ErrorCode::TopicProtected, "trimmed");

    from.admin().alter_topic(AlterTopic::new("t").unset(PROTECTED)).await.unwrap();
    from.admin().alter_topic(shorter).await.unwrap();
    from.admin().trim("t", 0, 1).await.unwrap();
    let is_refused = |text: &String| text.contains("cannot follow") && text.contains("retention.ms");
    described(&to, "the refusal", |mirror| mirror.problems.iter().any(is_refused)).await;
    send(&from, "t", 0, &["newest"]).await.unwrap();
    sync(&to).await;
    from.admin().create_topic(NewTopic::new("later")).await.unwrap();
    described(&to, "a later look", |mirror| mirror.topics.len() == 2).await;
    sync(&to).await;
    until_protected_with(&to, "900000000").await;
    assert_eq!(records(&to, "t", 0).await.len(), 3);
    assert_refused(to.admin().delete_topic("t").await, ErrorCode::TopicProtected, "deleted");

    to.admin().alter_topic(AlterTopic::new("t").unset(PROTECTED)).await.unwrap();
    until("the trim", async || match records(&to, "t", 0).await {
        left if left.len() == 2 => Ok(()),
        left => Err(format!("{left:?}")),
    })
    .await;
}
