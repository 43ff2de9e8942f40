//! Permissions and quotas of a running stream. The permissions of all calls are tested in the program `broker`.

use flowstone_api::admin_client::AdminClient;
use flowstone_api::log_client::LogClient;
use flowstone_api::queues_client::QueuesClient;
use flowstone_protocol::pb::AclOperation::{All, AlterConfigs, Read, Write};
use flowstone_protocol::pb::ResourceType::{Group, Topic};
use flowstone_protocol::{ErrorCode, pb};
use flowstone_test_support::until;
use flowstone_test_worlds::secured::{Secured, allow};

use crate::queues::support::*;
use crate::queues::world::{self, Client, batch, error_of};

/// Starts a broker with the queue `mail`, on which all users may work. Returns it with a way to its topic.
async fn secured_mail() -> (Secured, Client, world::Topic) {
    let secured = Secured::start(&[]).await;
    let jobs = world::Topic { name: "jobs".into(), id: secured.create_topic("jobs").await };
    let request = pb::CreateQueueRequest { name: "mail".into(), topics: vec!["jobs".into()], ..Default::default() };
    QueuesClient::new(secured.local.clone()).create_queue(request).await.expect("created");
    secured.add_acls(vec![allow("*", Read, Group, "mail"), allow("*", Read, Topic, "jobs")]).await;
    let root = Client { log: LogClient::new(secured.local.clone()), admin: AdminClient::new(secured.local.clone()) };
    (secured, root, jobs)
}

/// Joins once the broker applies the newest ACLs.
async fn join(secured: &Secured, user: &str) -> Worker {
    let channel = secured.channel(Some(user)).await;
    until("a stream", async || Worker::join_on(channel.clone(), "mail").await.map_err(|error| error.to_string())).await
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_acl_or_an_added_topic_without_one_ends_the_stream() {
    let (secured, mut root, _) = secured_mail().await;
    for (resource, name) in [(Group, "mail"), (Topic, "jobs")] {
        let mut worker = join(&secured, "ann").await;
        secured.remove_acls(vec![allow("*", Read, resource, name)]).await;
        assert_refused(worker.ended().await, ErrorCode::PermissionDenied, name);
        let again = Worker::join_on(secured.channel(Some("ann")).await, "mail").await;
        assert_refused(again, ErrorCode::PermissionDenied, name);
        secured.add_acls(vec![allow("*", Read, resource, name)]).await;
    }

    let mut worker = join(&secured, "ann").await;
    worker.credit(1);
    let salaries = world::Topic { name: "salaries".into(), id: secured.create_topic("salaries").await };
    root.produce(&salaries, 0, batch(&["secret"])).await.expect("stored");
    let add = pb::AlterQueueRequest { name: "mail".into(), add_topics: vec!["salaries".into()], ..Default::default() };
    QueuesClient::new(secured.local.clone()).alter_queue(add).await.expect("added");
    assert_refused(worker.ended().await, ErrorCode::PermissionDenied, "salaries");
    assert!(worker.jobs.is_empty());
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn consumer_quota_stops_the_deliveries_of_its_user_but_not_the_settlements() {
    let (secured, mut root, jobs) = secured_mail().await;
    let quota = pb::Quota { entity: "User:slow".into(), key: "consumer_byte_rate".into(), value: Some(20_000) };
    let request = pb::AlterQuotasRequest { quotas: vec![quota], validate_only: false };
    secured.security().alter_quotas(request).await.expect("set");
    let (mut slow, mut other) = (join(&secured, "slow").await, join(&secured, "other").await);
    slow.credit(10);
    root.produce(&jobs, 0, batch(&[&"x".repeat(80_000)])).await.expect("stored");
    let large = slow.delivered(1).await;
    assert!(slow.throttled_ms >= 2_000, "{}", slow.throttled_ms);
    slow.accept(&large).await;

    root.produce(&jobs, 0, batch(&["during the pause", "after it"])).await.expect("stored");
    assert_eq!((values(&other.take(1).await), other.throttled_ms), (vec!["during the pause"], 0));
    assert_eq!(values(&slow.delivered(1).await), ["after it"]);
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_cannot_use_foreign_transactions_or_letters_nor_move_a_queue_that_holds() {
    let (secured, mut root, jobs) = secured_mail().await;
    root.produce(&jobs, 0, batch(&["job"])).await.expect("stored");
    let mut worker = join(&secured, "ann").await;
    let (job, foreign) =
        (worker.take(1).await, pb::TransactionRef { transactional_id: "billing".into(), ..Default::default() });
    assert_refused(worker.accept_in(foreign, &job).await, ErrorCode::PermissionDenied, "billing");

    let mut ann = QueuesClient::new(secured.channel(Some("ann")).await);
    for (set, lacking) in [
        ([(DEAD_LETTERS, "dead"), NO_BACKOFF], "dead"),
        ([(DEAD_LETTERS, ""), ("flowstone.hold.bytes", "1GiB")], "alter"),
    ] {
        let alter = pb::AlterQueueRequest { name: "mail".into(), set: entries(&set), ..Default::default() };
        QueuesClient::new(secured.local.clone()).alter_queue(alter).await.expect("changed");
        let retry = pb::RetryDeadLettersRequest { name: "mail".into(), ..Default::default() };
        assert_refused(ann.retry_dead_letters(retry).await.map_err(error_of), ErrorCode::PermissionDenied, lacking);
    }
    let seeks = vec![pb::QueueSeek { to: Some(pb::queue_seek::To::Offset(0)), ..Default::default() }];
    let seek = pb::SeekQueueRequest { name: "mail".into(), seeks, force: true, dry_run: false };
    assert_refused(ann.seek_queue(seek).await.map_err(error_of), ErrorCode::PermissionDenied, "alter");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reader_of_a_deleted_topic_cannot_put_a_name_of_its_own_into_another_queue() {
    let (secured, mut root, _) = secured_mail().await;
    secured.create_topic("hidden").await;
    secured.add_acls(vec![allow("*", All, Topic, "ann.jobs")]).await;
    let window = pb::AlterClusterConfigRequest { set: entries(&[("undelete.window", "1h")]), ..Default::default() };
    root.admin.alter_cluster_config(window).await.expect("set");
    for name in ["jobs", "hidden"] {
        root.delete(name).await.expect("deleted");
    }
    let mut ann = AdminClient::new(secured.channel(Some("ann")).await);
    let listed = ann.list_deleted_topics(pb::ListDeletedTopicsRequest::default()).await.expect("listed").into_inner();
    assert_eq!(listed.topics.iter().map(|topic| topic.name.as_str()).collect::<Vec<_>>(), ["jobs"]);

    let request = pb::UndeleteTopicRequest { name: "jobs".into(), new_name: "ann.jobs".into(), ..Default::default() };
    assert_refused(ann.undelete_topic(request.clone()).await.map_err(error_of), ErrorCode::PermissionDenied, "mail");
    secured.add_acls(vec![allow("*", AlterConfigs, Group, "mail")]).await;
    let back = ann.undelete_topic(request).await.expect("back").into_inner();
    assert!(back.warnings.iter().any(|warning| warning.contains("need `read` on topic `ann.jobs`")), "{back:?}");
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_stop_with_the_permission_of_the_user_who_named_their_topic() {
    let (secured, mut root, jobs) = secured_mail().await;
    secured.create_topic("inbox").await;
    let may_write = || vec![allow("*", Write, Topic, "inbox")];
    secured.add_acls([may_write(), vec![allow("*", AlterConfigs, Group, "mail")]].concat()).await;
    let change = |set| pb::AlterQueueRequest { name: "mail".into(), set: entries(&[set]), ..Default::default() };
    let mut ann = QueuesClient::new(secured.channel(Some("ann")).await);
    ann.alter_queue(change((DEAD_LETTERS, "inbox"))).await.expect("changed");
    secured.remove_acls(may_write()).await;
    let admin = QueuesClient::new(secured.local.clone());
    admin.clone().alter_queue(change(NO_BACKOFF)).await.expect("another change lends no right");

    root.produce(&jobs, 0, batch(&["bad"])).await.expect("stored");
    let mut worker = join(&secured, "ann").await;
    let job = worker.take(1).await;
    worker.settle(&job, pb::JobOutcome::Reject).await;
    let state = async || {
        let request = pb::DescribeQueueRequest { name: "mail".into(), open_jobs_max: 0 };
        admin.clone().describe_queue(request).await.expect("described").into_inner().partitions.remove(0)
    };
    until("the refusal", async || state().await.stall.contains("User:ann, who has set")).await;
    secured.add_acls(may_write()).await;
    until("the letter", async || state().await.lag == 0).await;
    secured.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn default_queue_of_a_mere_reader_gives_way_instead_of_stopping_producers() {
    let secured = Secured::start(&[]).await;
    let jobs = world::Topic { name: "jobs".into(), id: secured.create_topic("jobs").await };
    secured.add_acls(vec![allow("*", AlterConfigs, Group, "mail"), allow("*", Read, Topic, "jobs")]).await;
    let create = pb::CreateQueueRequest { name: "mail".into(), topics: vec!["jobs".into()], ..Default::default() };
    let mut ann = QueuesClient::new(secured.channel(Some("ann")).await);
    assert!(ann.create_queue(create).await.expect("created").into_inner().queue.expect("described").holds_jobs);

    let mut root =
        Client { log: LogClient::new(secured.local.clone()), admin: AdminClient::new(secured.local.clone()) };
    root.produce(&jobs, 0, batch(&[&"-".repeat(2_000)])).await.expect("stored");
    let set = entries(&[("retention.ms", "1"), ("flowstone.hold.overdue.bytes", "1000")]);
    root.admin
        .alter_topic(pb::AlterTopicRequest { name: "jobs".into(), set, ..Default::default() })
        .await
        .expect("changed");
    until("retention", async || root.describe("jobs").await.expect("described").partitions[0].log_start > 0).await;
    secured.stop().await;
}
