//! Tests of permissions and quotas: which permissions a user needs, what a user without them sees, and how both are
//! administered.

use std::sync::{Arc, Mutex};

use flowstone_client::security::{AccessMode, AccessTest, Acl, Operation, PrincipalChange, QuotaKind, Resource};
use flowstone_client::{ErrorCode, Login, Record, Secret, WaitFor};
use flowstone_test_support::{soon, until};

use super::secured::{PASSWORD, Secured, eventually, fails, next_value, orders, producer, store};

const DENIED: ErrorCode = ErrorCode::PermissionDenied;

#[tokio::test]
async fn least_permissions_are_enough_and_cause_no_denial() {
    let secured = Secured::start().await;
    let security = secured.local.security();
    secured.allow([(Operation::Write, orders()), (Operation::Write, Resource::transactional_id("once"))]).await;
    let writer = secured.billing().await;
    assert_eq!(store(&producer(&writer).await, "plain").await.unwrap(), 0);
    let mut transactional = writer.producer().transactional_id("once").build().await.unwrap();
    let transaction = transactional.begin().await.unwrap();
    transaction.send(Record::to("orders").value("committed")).await.unwrap();
    transaction.commit().await.unwrap();

    security.create_user("reader", &Secret::new(PASSWORD)).await.unwrap();
    let read = |resource| Acl::allow("reader", Operation::Read, resource);
    security.add_acls([read(orders()), read(Resource::group("bills"))]).await.unwrap();
    let reader = secured.anonymous().login(Login::password("reader", Secret::new(PASSWORD))).connect().await.unwrap();
    let mut consumer = reader.consumer().topic("orders").build().await.unwrap();
    let mut group = reader.group("bills").topic("orders").join().await.unwrap();
    for value in ["plain", "committed"] {
        assert_eq!(next_value(&mut consumer).await.unwrap(), value);
        assert_eq!(soon("the group's record", group.next_record()).await.unwrap().unwrap().value_text(), value);
    }
    group.commit().await.unwrap();
    assert_eq!(reader.admin().group_lag("bills").await.unwrap()[0].lag, 0);
    assert_eq!(security.list_denials().await.unwrap().denials, []);

    // These users may not see the internal topics that name the coordinators.
    assert_eq!(reader.admin().list_groups().await.unwrap()[0].group, "bills");
    assert_eq!(writer.admin().list_groups().await.unwrap(), []);
}

#[tokio::test]
async fn hidden_topic_is_denied_and_not_unknown() {
    let secured = Secured::start().await;
    secured.allow([(Operation::Read, Resource::group("bills"))]).await;
    let client = secured.billing().await;
    let producer = producer(&client).await;
    let first_of_group = async |topic| client.group("bills").topic(topic).join().await?.next_record().await.unwrap();
    fails(store(&producer, "refused"), DENIED, "orders").await;
    for topic in ["orders", "absent"] {
        fails(client.consumer().topic(topic).build(), DENIED, topic).await;
        fails(first_of_group(topic), DENIED, topic).await;
    }
    fails(client.group("foreign").topic("orders").join(), DENIED, "").await;

    // The permission is granted, taken away and granted again while the streams are open.
    let acl = [Acl::allow("billing", Operation::All, orders())];
    secured.local.security().add_acls(acl.clone()).await.unwrap();
    assert_eq!(store(&producer, "first").await.unwrap(), 0);
    let mut consumer = client.consumer().topic("orders").build().await.unwrap();
    let mut group = client.group("bills").topic("orders").join().await.unwrap();
    assert_eq!(next_value(&mut consumer).await.unwrap(), "first");
    soon("the group's record", group.next_record()).await.unwrap().unwrap();
    secured.local.security().remove_acls(acl.clone()).await.unwrap();
    fails(store(&producer, "refused"), DENIED, "orders").await;
    fails(next_value(&mut consumer), DENIED, "orders").await;
    fails(async { group.next_record().await.unwrap() }, DENIED, "orders").await;
    secured.local.security().add_acls(acl).await.unwrap();
    assert_eq!(store(&producer, "second").await.unwrap(), 1);
}

#[tokio::test]
async fn topic_that_vanishes_with_its_permission_is_not_reported_as_deleted() {
    let mut secured = Secured::start().await;
    secured.allow([(Operation::Read, orders())]).await;
    let client = secured.billing().await;
    let mut consumer = client.consumer().topic("orders").build().await.unwrap();
    secured.local.security().remove_acls([Acl::allow("billing", Operation::Read, orders())]).await.unwrap();
    // After the restart the client gets all metadata again, without the topic.
    secured.broker.restart().await.unwrap();
    eventually("the topic vanishes", || async { client.partition_count("orders").await.err().ok_or(()) }).await;
    fails(next_value(&mut consumer), DENIED, "orders").await;
    assert!(soon("the end", consumer.next_record()).await.is_none());
}

#[tokio::test]
async fn throttled_streams_deliver_everything_and_name_their_quota() {
    let secured = Secured::start().await;
    secured.allow([(Operation::All, orders())]).await;
    let limits = [(QuotaKind::BytesIn, 20_000), (QuotaKind::BytesOut, 20_000)];
    secured.local.security().set_quotas("billing", limits).await.unwrap();
    let named = Arc::new(Mutex::new(Vec::new()));
    let noted = named.clone();
    let builder = secured.anonymous().login(Login::password("billing", Secret::new(PASSWORD))).on_wait(move |wait| {
        if let WaitFor::Quota { kind, .. } = wait.what {
            assert!(wait.to_string().contains(kind.as_str()));
            noted.lock().unwrap().push(kind);
        }
    });
    let client = builder.connect().await.unwrap();
    let producer = producer(&client).await;
    let mut consumer = client.consumer().topic("orders").build().await.unwrap();
    let value = "x".repeat(30_000);
    let is_named = |kind| named.lock().unwrap().contains(&kind);
    let traffic = async {
        for offset in 0.. {
            let (stored, read) = tokio::join!(store(&producer, &value), next_value(&mut consumer));
            assert_eq!((stored.unwrap(), read.unwrap().len()), (offset, value.len()));
            if is_named(QuotaKind::BytesIn) {
                // The consumer reaches its quota only if the records come faster.
                secured.local.security().unset_quotas("billing", [QuotaKind::BytesIn]).await.unwrap();
            }
        }
    };
    tokio::select! {
        () = traffic => {}
        () = until("both notices", async || limits.iter().all(|(kind, _)| is_named(*kind))) => {}
    }
}

#[tokio::test]
async fn users_roles_acls_and_quotas_are_listed_as_they_were_set() {
    let secured = Secured::start().await;
    let security = secured.local.security();
    let generated = Secret::generate();
    let created = PrincipalChange::create("ada").password(generated.clone()).grant_role("Role:viewer");
    assert_eq!(security.alter_principals([created]).await.unwrap(), AccessMode::Enforce);
    fails(security.create_user("ada", &generated), ErrorCode::InvalidRequest, "exists").await;
    fails(security.set_password("ada", &Secret::new("")), ErrorCode::InvalidRequest, "empty").await;
    security.grant_role("finance", "Group:accounting").await.unwrap();
    security.alter_principals([PrincipalChange::existing("billing").remove_password().disabled(true)]).await.unwrap();
    let principals = security.list_principals().await.unwrap();
    let listed: Vec<_> =
        principals.iter().map(|it| (&*it.principal, it.mechanisms.len(), it.roles.join(","), it.is_disabled)).collect();
    let expected = [
        ("Group:accounting", 0, "finance".into(), false),
        ("User:ada", 2, "viewer".into(), false),
        ("User:billing", 0, String::new(), true),
    ];
    assert_eq!(listed, expected);

    let login = Login::password("ada", Secret::new(generated.reveal().await.unwrap())).scram_sha_512();
    let ada = secured.anonymous().login(login).connect().await.unwrap().security();
    // The futures of the API can move between threads.
    let asking = ada.clone();
    let identity = tokio::spawn(async move { asking.who_am_i().await }).await.unwrap().unwrap();
    assert_eq!((&*identity.principal, identity.memberships), ("User:ada", vec!["Role:viewer".to_owned()]));
    fails(ada.delete_user("billing"), DENIED, "User:ada").await;
    let denial = &security.list_denials().await.unwrap().denials[0];
    assert_eq!(
        (&*denial.principal, denial.operation, &denial.resource),
        ("User:ada", Operation::Alter, &Resource::Cluster)
    );

    let acl = Acl::allow("Role:finance", Operation::Write, Resource::topic("ord")).prefix().host("10.0.0.7");
    security.add_acls([acl.clone()]).await.unwrap();
    assert_eq!(security.list_acls().await.unwrap(), std::slice::from_ref(&acl));
    let test = AccessTest::new("ada", Operation::Write, orders()).group("accounting");
    assert!(!security.test_access(test.clone()).await.unwrap().is_allowed);
    assert_eq!(security.test_access(test.host("10.0.0.7")).await.unwrap().acl, Some(acl));

    security.set_quotas("10.0.0.7", [(QuotaKind::Connections, 5), (QuotaKind::ConnectionRate, 9)]).await.unwrap();
    security.unset_quotas("Ip:10.0.0.7", [QuotaKind::ConnectionRate]).await.unwrap();
    let quotas = security.list_quotas().await.unwrap();
    let listed: Vec<_> = quotas.iter().map(|quota| (&*quota.entity, quota.kind, quota.value)).collect();
    assert_eq!(listed, [("Ip:10.0.0.7", QuotaKind::Connections, 5)]);
}

#[tokio::test]
async fn worker_needs_only_read_and_ends_when_it_loses_that() {
    let secured = Secured::start().await;
    let admin = secured.local.admin();
    admin.create_queue(flowstone_client::NewQueue::new("mail").topic("orders")).await.unwrap();
    secured.allow([(Operation::Read, orders())]).await;
    let queue = secured.billing().await.queue("mail");
    fails(queue.clone().start(), DENIED, "").await;

    secured.allow([(Operation::Read, Resource::group("mail"))]).await;
    store(&producer(&secured.local).await, "job").await.unwrap();
    let mut worker = eventually("the permission", || queue.clone().start()).await;
    soon("a job", worker.next_job()).await.unwrap().unwrap().accept().await.unwrap();
    let read = Acl::allow("billing", Operation::Read, Resource::group("mail"));
    secured.local.security().remove_acls([read]).await.unwrap();
    assert_eq!(soon("the end", worker.next_job()).await.unwrap().unwrap_err().code(), DENIED);
}
