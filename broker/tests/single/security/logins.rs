//! Tests logins over gRPC, and what happens to open streams when a login or a permission ends.

use flowstone_api::admin_client::AdminClient;
use flowstone_api::auth_client::AuthClient;
use flowstone_api::log_client::LogClient;
use flowstone_api::security_client::SecurityClient;
use flowstone_protocol::pb::AclOperation::{Alter, AlterConfigs, Read, Write};
use flowstone_protocol::pb::ResourceType::{Cluster, Topic};
use flowstone_protocol::{Error, ErrorCode, pb};
use futures::{StreamExt, stream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::single::secured::*;
use crate::single::world::{World, batch, channel, error_of, soon};

async fn who(secured: &Secured, token: &str) -> Result<pb::WhoAmIResponse, Error> {
    let answer = AuthClient::new(secured.channel(None).await).who_am_i(with_token(token, pb::WhoAmIRequest {})).await;
    answer.map(tonic::Response::into_inner).map_err(|status| error_of(&status))
}

#[tokio::test]
async fn failed_logins_do_not_reveal_their_cause() {
    let secured = Secured::start(&[]).await;
    secured.create_user("billing", &["viewer"]).await;
    secured.create_user("former", &[]).await;
    secured.disable("former").await;
    let me = who(&secured, &secured.login("billing", PASSWORD).await.expect("a token")).await.expect("known");
    assert_eq!((&*me.principal, &*me.method, &*me.access), ("User:billing", "password", "enforce"));
    assert_eq!(me.memberships, ["Role:viewer"]);

    let wrong = secured.login("billing", "wrong").await.expect_err("a wrong password");
    assert_eq!(wrong.code, ErrorCode::Unauthenticated);
    assert_eq!(secured.login("stranger", PASSWORD).await, Err(wrong.clone()));
    assert_eq!(secured.login("former", PASSWORD).await, Err(wrong.clone()));
    let plain = async |message: &str| LoginCall::begin(secured.channel(None).await).await.send("PLAIN", message).await;
    assert_eq!(plain("\0billing\0wrong").await, Err(wrong));
    assert!(!plain(&format!("\0billing\0{PASSWORD}")).await.expect("a token").token.is_empty());

    // An unknown user gets the same salt each time, as a real one does.
    let salt = async |user: &str| {
        let mut call = LoginCall::begin(secured.channel(None).await).await;
        let answer = call.send("SCRAM-SHA-256", format!("n,,n={user},r=abc")).await.expect("a challenge");
        String::from_utf8_lossy(&answer.data).split_once(",s=").expect("a salt").1.to_owned()
    };
    assert_eq!(salt("stranger").await, salt("stranger").await);
    assert_ne!(salt("stranger").await, salt("another").await);
    assert_eq!(salt("stranger").await.len(), salt("billing").await.len());
    secured.stop().await;
}

#[tokio::test]
async fn malformed_logins_and_forged_tokens_are_refused() {
    let (secured, foreign) = (Secured::start(&[]).await, Secured::start(&[]).await);
    secured.create_user("billing", &[]).await;
    foreign.create_user("billing", &[]).await;
    let wrong_nonce = "c=biws,r=other,p=AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
    for messages in [&["n,,n=bil=2Xling,r=abc"][..], &["n,,n=billing,r=abc", wrong_nonce], &[&"x".repeat(70_000)]] {
        let mut call = LoginCall::begin(secured.channel(None).await).await;
        let (last, before) = messages.split_last().expect("a message");
        for message in before {
            call.send("SCRAM-SHA-256", *message).await.expect("a challenge");
        }
        let error = call.send("SCRAM-SHA-256", *last).await.expect_err("malformed");
        assert_eq!(error.code, ErrorCode::Unauthenticated, "{error}");
    }

    let token = secured.login("billing", PASSWORD).await.expect("a token");
    let (start, end) = token.split_at(token.len() / 2);
    let changed = format!("{start}{}{}", if end.starts_with('A') { 'B' } else { 'A' }, &end[1..]);
    for forged in [changed, foreign.login("billing", PASSWORD).await.expect("a token"), "nonsense".to_owned()] {
        assert_eq!(who(&secured, &forged).await.expect_err(&forged).code, ErrorCode::Unauthenticated);
    }
    secured.stop().await;
    foreign.stop().await;
}

#[tokio::test]
async fn broker_without_security_ignores_tokens_and_refuses_plain_passwords() {
    let world = World::new().await;
    let request = with_token("for a proxy", pb::WhoAmIRequest {});
    let me = AuthClient::new(channel(&world.broker).await).who_am_i(request).await.expect("served").into_inner();
    assert_eq!((&*me.principal, &*me.access), ("User:ANONYMOUS", "open"));
    let error = LoginCall::begin(channel(&world.broker).await).await.send("PLAIN", "\0a\0b").await.expect_err("no TLS");
    assert!(error.message.contains("needs TLS"), "{error}");
    world.stop().await;
}

#[tokio::test]
async fn open_streams_follow_changes_of_acls_and_passwords() {
    let secured = Secured::start(&[]).await;
    let topic_id = secured.create_topic("orders").await;
    secured.create_user("billing", &[]).await;
    let token = secured.login("billing", PASSWORD).await.expect("a token");
    let mut log = LogClient::new(secured.channel(None).await);
    let mut watch = log.watch_metadata(with_token(&token, Default::default())).await.expect("a stream").into_inner();
    let mut watched = async || soon("metadata", watch.message()).await.map(|update| update?.metadata);
    assert_eq!(watched().await.expect("an update").expect("metadata").topics, []);
    let acls = vec![allow("billing", Read, Topic, "orders"), allow("billing", Write, Topic, "orders")];
    secured.add_acls(acls.clone()).await;
    assert_eq!(watched().await.expect("an update").expect("metadata").topics[0].name, "orders");

    let (requests, receiver) = mpsc::channel(1);
    let produced = log.produce(with_token(&token, ReceiverStream::new(receiver))).await;
    let mut produced = produced.expect("a stream").into_inner();
    let request = pb::ProduceRequest { topic_id: topic_id.clone(), batch: batch(&["x"]), ..Default::default() };
    let mut produce = async || {
        requests.send(request.clone()).await.expect("the stream is open");
        soon("an answer", produced.message()).await.expect("no error").expect("an answer").results.remove(0).error
    };
    let set = vec![pb::FetchPartition { topic_id, last_epoch: -1, ..Default::default() }];
    let wanted = stream::iter([pb::FetchRequest { set, credit_bytes: 1 << 20, ..Default::default() }]);
    let fetched = log.fetch(with_token(&token, wanted.chain(stream::pending()))).await;
    let mut fetched = fetched.expect("a stream").into_inner();
    assert_eq!(produce().await, None);
    assert!(!soon("a batch", fetched.message()).await.expect("no error").expect("a batch").batches.is_empty());

    secured.remove_acls(acls).await;
    let denial = produce().await.expect("a denial").message;
    assert_eq!(
        denial,
        "User:billing may not write topic `orders`; run `flowstone acl allow billing write --topic orders`"
    );
    let denial = soon("a denial", fetched.message()).await.expect("no error").expect("an answer").error;
    assert_eq!(denial.expect("a denial").code(), ErrorCode::PermissionDenied);

    secured.create_user("billing", &[]).await;
    let ends = [
        soon("the end", produced.message()).await.map(drop),
        soon("the end", fetched.message()).await.map(drop),
        watched().await.map(drop),
    ];
    for end in ends {
        assert_eq!(error_of(&end.expect_err("the login has ended")).code, ErrorCode::Unauthenticated);
    }
    secured.stop().await;
}

#[tokio::test]
async fn observed_denials_pass_and_are_listed() {
    let secured = Secured::start(&[]).await;
    secured.set_access("observe").await;
    let request = pb::CreateTopicRequest { name: "orders".into(), ..Default::default() };
    AdminClient::new(secured.channel(Some("billing")).await).create_topic(request).await.expect("only observed");
    let denials =
        secured.security().list_denials(pb::ListDenialsRequest::default()).await.expect("a list").into_inner().denials;
    let denials: Vec<_> = denials.iter().map(|it| (&*it.principal, it.operation(), &*it.name)).collect();
    assert_eq!(denials, [("User:billing", pb::AclOperation::Create, "orders")]);
    secured.stop().await;
}

#[tokio::test]
async fn only_administrators_change_administrators_and_the_socket_removes_the_last() {
    let secured = Secured::start(&[]).await;
    secured.create_user("root", &["admin"]).await;
    secured.add_acls(vec![allow("operator", Alter, Cluster, ""), allow("operator", AlterConfigs, Cluster, "")]).await;
    let change = async |user, change| {
        let request = pb::AlterPrincipalsRequest { changes: vec![change] };
        let changed = SecurityClient::new(secured.channel(Some(user)).await).alter_principals(request).await;
        changed.err().map(|status| error_of(&status).code)
    };
    let granting = |role: &str| pb::PrincipalChange { grant_roles: vec![role.into()], ..change_of("operator") };
    assert_eq!(change("operator", granting("viewer")).await, None);
    assert_eq!(change("operator", granting("admin")).await, Some(ErrorCode::PermissionDenied));
    let opening = pb::AlterClusterConfigRequest { unset: vec!["security.access".into()], ..Default::default() };
    let opened = AdminClient::new(secured.channel(Some("operator")).await).alter_cluster_config(opening).await;
    assert_eq!(error_of(&opened.expect_err("no administrator")).code, ErrorCode::PermissionDenied);

    let deletion = pb::PrincipalChange { delete: true, ..change_of("root") };
    assert_eq!(change("root", deletion.clone()).await, Some(ErrorCode::InvalidRequest));
    secured.change(deletion).await;
    secured.stop().await;
}
