//! Tests logins and permissions across brokers.

use flowstone_api::admin_client::AdminClient;
use flowstone_api::security_client::SecurityClient;
use flowstone_protocol::pb::AclOperation::{Alter, Create};
use flowstone_protocol::pb::ResourceType::{Cluster, Topic};
use flowstone_protocol::{ErrorCode, pb};
use flowstone_test_worlds::channels::lazy_channel;
use tonic::transport::Channel;

use crate::cluster::secured::{PASSWORD, allow, change_of, local_channel, login, user_with_password, with_token};
use crate::cluster::world::{World, error_of, until};

fn channel(world: &World, id: i32) -> Channel {
    lazy_channel(world.running[&id].client_addr)
}

async fn socket(world: &World, id: i32) -> Channel {
    local_channel(world.running[&id].local_socket.clone().expect("a local socket")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_broker_accepts_a_token_and_forwards_its_user_to_the_controller() {
    let mut world = World::of(3).await;
    let local = socket(&world, 2).await;
    let acls = vec![allow("billing", Create, Topic, "orders"), allow("billing", Alter, Cluster, "")];
    until("a secured cluster", async || {
        let mut security = SecurityClient::new(local.clone());
        let changes = vec![user_with_password("billing", &[])];
        security.alter_principals(pb::AlterPrincipalsRequest { changes }).await.map_err(|it| it.to_string())?;
        let request = pb::AlterAclsRequest { add: acls.clone(), remove: Vec::new() };
        security.alter_acls(request).await.map_err(|it| it.to_string())?;
        let set = vec![pb::ConfigEntry { key: "security.access".into(), value: "enforce".into() }];
        let request = pb::AlterClusterConfigRequest { set, ..Default::default() };
        AdminClient::new(local.clone()).alter_cluster_config(request).await.map_err(|it| it.to_string())
    })
    .await;

    let token =
        until("a login", async || login(channel(&world, 1), "billing", PASSWORD).await.map_err(|it| it.message));
    let token = token.await;
    for id in 1..=3 {
        until("the same decisions at every broker", async || {
            let create = async |name: &str| {
                let request = pb::CreateTopicRequest { name: name.into(), validate_only: true, ..Default::default() };
                let created = AdminClient::new(channel(&world, id)).create_topic(with_token(&token, request)).await;
                created.err().map(|status| error_of(status).code)
            };
            // Only the controller can tell that this change concerns the role `admin`.
            let changes = vec![pb::PrincipalChange { grant_roles: vec!["admin".into()], ..change_of("billing") }];
            let request = with_token(&token, pb::AlterPrincipalsRequest { changes });
            let promoted = SecurityClient::new(channel(&world, id)).alter_principals(request).await;
            let promoted = error_of(promoted.expect_err("no administrator")).code;
            match (create("orders").await, create("payments").await, promoted) {
                (None, Some(ErrorCode::PermissionDenied), ErrorCode::PermissionDenied) => Ok(()),
                other => Err(format!("broker {id}: {other:?}")),
            }
        })
        .await;
    }
    until("the denials of all brokers", async || {
        let listed = SecurityClient::new(local.clone()).list_denials(pb::ListDenialsRequest::default()).await;
        match &listed.map_err(|it| it.to_string())?.into_inner().denials[..] {
            [denial] if denial.name == "payments" && denial.count >= 3 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;

    world.stop(1).await;
    world.start(1).await;
    let refused = AdminClient::new(channel(&world, 1)).list_topics(with_token(&token, Default::default())).await;
    assert_eq!(error_of(refused.expect_err("the key is gone")).code, ErrorCode::Unauthenticated);
    let refused = AdminClient::new(channel(&world, 1)).list_topics(pb::ListTopicsRequest::default()).await;
    assert_eq!(error_of(refused.expect_err("anonymous")).code, ErrorCode::PermissionDenied);
    login(channel(&world, 1), "billing", PASSWORD).await.expect("the user outlasts the restart");
}
