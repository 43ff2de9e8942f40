//! The console's login with a password, and its cookie.

use flowstone_client::Secret;
use serde_json::json;

use super::broker::{Broker, PASSWORD};
use super::{as_console, cookies_of};
use crate::support::{Cluster, unique};

#[tokio::test]
async fn cookie_of_one_broker_works_is_renewed_and_ends_at_another() {
    let cluster = Cluster::secure();
    let (first, second) = (as_console(&cluster.anonymous(1)), as_console(&cluster.anonymous(2)));
    let before = first.get("session").await.ok();
    assert_eq!((&before["login_needed"], &before["logins"]), (&json!(true), &json!(["password"])));
    assert_eq!((&before["allowed"], &before["server"]), (&json!([]), &json!(null)));
    first.post("session", json!({"user": "admin", "password": "wrong"})).await.fails(401, "password is wrong");
    first.post("session", json!({"user": "admin"})).await.fails(400, "JSON");
    first.send("POST", "session", vec![b' '; 20_000]).await.fails(413, "16384");

    let login = first.post("session", json!({"user": "admin", "password": cluster.admin_password()})).await;
    let (session, line) = (login.ok(), login.header("set-cookie").expect("a cookie"));
    assert!(line.starts_with(&format!("__Host-flowstone-{}=", session["cluster"].as_str().expect("an id"))), "{line}");
    assert!(line.ends_with("; Secure; HttpOnly; SameSite=Strict") && line.contains("; Path=/; "), "{line}");
    assert_eq!((&session["principal"], &session["method"]), (&json!("User:admin"), &json!("password")));
    assert_eq!(session["allowed"].as_array().expect("a list").len(), 5);

    let renewal = second.header("cookie", &format!("other=1; {}", cookies_of(&login))).get("session").await;
    assert_eq!((&renewal.ok()["broker"], &renewal.ok()["cookie"]), (&json!(2), &json!(true)));
    assert_eq!(renewal.ok()["ends_at"].as_i64(), Some(session["ends_at"].as_i64().expect("a time")));
    assert_ne!(cookies_of(&renewal), cookies_of(&login));
    let renewed = first.header("cookie", &cookies_of(&renewal));
    renewed.get("users").await.ok();
    let token = cookies_of(&login).split_once('=').expect("a value").1.to_owned();
    first.header("authorization", &format!("Bearer {token}")).get("users").await.fails(401, "refused");

    let logout = renewed.delete("session").await;
    assert!(logout.status == 204 && logout.header("set-cookie").expect("a cookie").contains("=; Path=/; Max-Age=0;"));
    for (api, copy) in [(&first, &renewal), (&second, &login)] {
        api.header("cookie", &cookies_of(copy)).get("users").await.fails(401, "has logged out");
    }
}

#[tokio::test]
async fn change_by_cookie_needs_the_own_origin() {
    let cluster = Cluster::secure();
    let (api, topic) = (cluster.anonymous(1), json!({"name": unique("by-cookie"), "partitions": 1}));
    let login = json!({"user": "admin", "password": cluster.admin_password()});
    api.post("session", login.clone()).await.fails(403, "`Origin`");
    let api = api.header("cookie", &cookies_of(&as_console(&api).post("session", login).await));
    api.get("topics").await.ok();
    api.post("topics", topic.clone()).await.fails(403, "`Origin`");
    api.header("origin", "http://127.0.0.1:1").post("topics", topic.clone()).await.fails(403, "`Origin`");
    api.delete("session").await.fails(403, "`Origin`");
    as_console(&api).post("topics", topic).await.ok();
}

#[tokio::test]
async fn new_password_or_restart_of_the_signer_ends_the_login() {
    let mut broker = Broker::enforcing(&[]).await;
    let log_in = async |broker: &Broker, password: &str| {
        let login = as_console(broker.api()).post("session", json!({"user": "ann", "password": password})).await;
        let cookie = cookies_of(&login);
        broker.api().header("cookie", &cookie).get("topics").await.ok();
        cookie
    };
    let check_ended = async |broker: &Broker, cookie: &str, why: &str| {
        let browser = as_console(broker.api()).header("cookie", cookie);
        browser.get("topics").await.fails(401, why);
        assert_eq!(browser.get("/ui/").await.status, 200, "the login form must load");
        let answer = browser.get("session").await;
        assert!(answer.ok()["login_needed"] == true && answer.ok()["ended"].as_str().expect("a reason").contains(why));
        assert!(answer.header("set-cookie").expect("a cookie").contains("Max-Age=0;"));
    };
    let cookie = log_in(&broker, PASSWORD).await;
    broker.security().await.set_password("ann", &Secret::new("another long password")).await.expect("changed");
    check_ended(&broker, &cookie, "new password").await;

    let cookie = log_in(&broker, "another long password").await;
    assert!(!broker.log().contains("long password") && !broker.log().contains("fsc1_"));
    broker.restart().await;
    check_ended(&broker, &cookie, "restarted").await;
    log_in(&broker, "another long password").await;
}
