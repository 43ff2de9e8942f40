//! The console's login at an identity provider. The tests play the browser.

use std::sync::Arc;

use flowstone_client::security::{Acl, Operation, Resource};
use serde_json::{Value, json};

use super::broker::Broker;
use super::cookies_of;
use super::provider::{Fields, Provider, fields};
use crate::support::{Answer, Api, encoded};

const VIEW: &str = "#/topics/a%2Fb?filter=key%20%3D%201&from=-10";

/// A browser that a broker has sent to the provider.
struct Begun {
    /// The API, with the cookie of the unfinished login.
    browser: Api,
    parameters: Fields,
}

impl Begun {
    async fn at(api: &Api, provider: &Provider, view: &str) -> Self {
        let answer = api.get(&format!("session/oidc?return={}", encoded(view))).await;
        assert!(answer.header("set-cookie").expect("a cookie").ends_with("HttpOnly; SameSite=Lax"), "{answer:?}");
        let query = location(&answer).strip_prefix(&format!("{}/login?", provider.issuer)).expect("the provider");
        Self { browser: api.header("cookie", &cookies_of(&answer)), parameters: fields(query.as_bytes()) }
    }

    async fn come_back(&self, code: &str) -> Answer {
        self.browser.get(&format!("session/oidc?code={code}&state={}", self.parameters["state"])).await
    }
}

async fn start(more: &[&str]) -> (Arc<Provider>, Broker) {
    let provider = Provider::start().await;
    let settings = provider.settings();
    let settings: Vec<&str> = settings.iter().map(String::as_str).chain(more.iter().copied()).collect();
    let broker = Broker::enforcing(&settings).await;
    broker.security().await.grant_role("viewer", "Group:ops").await.expect("granted");
    (provider, broker)
}

/// Logs in with an ID token that has `changes`. Returns the last answer of the login.
async fn log_in(api: &Api, provider: &Provider, changes: Value) -> Answer {
    let begun = Begun::at(api, provider, VIEW).await;
    begun.come_back(&provider.authorize(&begun.parameters, changes)).await
}

#[track_caller]
fn location(answer: &Answer) -> &str {
    assert_eq!(answer.status, 303, "{answer:?}");
    answer.header("location").expect("a location")
}

#[track_caller]
fn check_failed(answer: &Answer, why: &str) {
    let query = location(answer).strip_prefix("../../../ui/?").and_then(|rest| rest.strip_suffix(VIEW));
    let error = &fields(query.expect("the same view").as_bytes())["login_error"];
    assert!(error.contains(why), "{error}");
    assert_eq!(cookies_of(answer), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn login_returns_to_the_same_view_with_the_groups_of_the_token() {
    let (provider, broker) = start(&[]).await;
    let api = broker.api();
    assert_eq!(api.get("session").await.ok()["logins"], json!(["password", "oidc"]));
    let begun = Begun::at(api, &provider, VIEW).await;
    let sent =
        ["tenant", "response_type", "client_id", "scope", "code_challenge_method"].map(|name| &begun.parameters[name]);
    assert_eq!(sent, ["1", "code", "console", "openid profile email", "S256"]);
    assert_eq!(begun.parameters["redirect_uri"], format!("http://{}/api/v1/session/oidc", api.address));
    let answer = begun.come_back(&provider.authorize(&begun.parameters, json!({}))).await;
    assert_eq!(location(&answer), format!("../../../ui/{VIEW}"));
    let carol = api.header("cookie", &cookies_of(&answer));
    let session = carol.get("session").await.ok();
    assert_eq!((&session["principal"], &session["method"]), (&json!("User:carol"), &json!("OIDC")));
    assert_eq!(session["memberships"], json!(["Group:ops", "Role:viewer"]));
    let minutes = (session["ends_at"].as_i64().expect("a time") / 1000
        - provider.claims("")["exp"].as_i64().expect("a time")
        + 300)
        / 60;
    assert!((58..=60).contains(&minutes), "{minutes}");
    carol.get("acls").await.ok();

    // A program sends the provider's access token. An ID token is none.
    let bearer =
        |audience| api.header("authorization", &format!("Bearer {}", provider.sign(&provider.claims(audience))));
    bearer("flowstone").get("acls").await.ok();
    bearer("console").get("acls").await.fails(401, "oidc.audience");

    // More groups than a cookie holds: those with a role stay, and a denial of any group applies.
    let groups: Vec<String> = (0..200).map(|number| format!("{number:036}")).chain(["ops".to_owned()]).collect();
    let cookie = cookies_of(&log_in(api, &provider, json!({"groups": groups})).await);
    assert!(cookie.len() <= 4096, "{}", cookie.len());
    api.header("cookie", &cookie).get("acls").await.ok();
    let denial = Acl::deny(format!("Group:{}", groups[199]), Operation::Describe, Resource::Cluster);
    broker.security().await.add_acls([denial]).await.expect("added");
    api.header("cookie", &cookie).get("acls").await.fails(403, "denies");
    carol.get("acls").await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn person_has_the_same_name_in_the_console_as_with_an_access_token() {
    let (provider, broker) = start(&[]).await;
    let answer =
        log_in(broker.api(), &provider, json!({"sub": "00u2yulup4eWbOttd1t7", "login": "ann@example.com"})).await;
    let session = broker.api().header("cookie", &cookies_of(&answer)).get("session").await.ok();
    assert_eq!(session["principal"], "User:ann@example.com");
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_ends_when_its_token_expires_and_a_new_token_goes_on() {
    let (provider, broker) = start(&[]).await;
    broker.security().await.grant_role("admin", "Group:ops").await.expect("granted");
    let bearer = |seconds: i64| {
        let mut claims = provider.claims("flowstone");
        claims["exp"] = (claims["exp"].as_i64().expect("a time") - 300 + seconds).into();
        broker.api().header("authorization", &format!("Bearer {}", provider.sign(&claims)))
    };
    bearer(300).post("topics", json!({"name": "t"})).await.ok();
    bearer(300).get("topics/t/records").await.ok();
    let mut events = bearer(5).events("topics/t/records").await;
    let mut last = None;
    while let Some(event) = events.next().await {
        last = Some(event);
    }
    let last = last.expect("an event");
    assert!(last.name == "error" && last.data.to_string().contains("expired"), "{last:?}");
    bearer(300).send("POST", "topics/t/value", "x").await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_state_return_address_code_or_token_logs_nobody_in() {
    let (provider, broker) = start(&[]).await;
    let api = broker.api();
    for view in ["https://other.example/", "//other.example", "/\\other.example", "../../x#/topics"] {
        api.get(&format!("session/oidc?return={}", encoded(view))).await.fails(403, "`return`");
    }
    let odd = Begun::at(api, &provider, "#\r\nLocation: //other.example/ü").await;
    let answer = odd.come_back(&provider.authorize(&odd.parameters, json!({}))).await;
    assert_eq!(location(&answer), "../../../ui/#%0D%0ALocation:%20//other.example/%C3%BC");

    let (own, other) = (Begun::at(api, &provider, VIEW).await, Begun::at(api, &provider, VIEW).await);
    let code = provider.authorize(&other.parameters, json!({}));
    for browser in [api, &own.browser] {
        for state in [format!("&state={}", other.parameters["state"]), "&state=".to_owned(), String::new()] {
            browser.get(&format!("session/oidc?code={code}{state}")).await.fails(403, "`state`");
        }
    }
    // The code of another browser fails the check of PKCE.
    check_failed(&own.come_back(&code).await, "invalid_grant");
    let refused = own.browser.get(&format!("session/oidc?error=access_denied&state={}", own.parameters["state"])).await;
    check_failed(&refused, "access_denied");

    for (changes, why) in [
        (json!({"nonce": other.parameters["nonce"]}), "`nonce`"),
        (json!({"nonce": null}), "`nonce`"),
        (json!({"aud": "flowstone"}), "oidc.client_id"),
        (json!({"aud": ["console", "other"], "azp": "other"}), "oidc.client_id"),
        (json!({"iss": "https://other.example"}), "oidc.issuer"),
        (json!({"exp": 1}), "expired"),
        (json!({"sub": "ANONYMOUS"}), "another name"),
    ] {
        check_failed(&log_in(api, &provider, changes).await, why);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn login_moves_to_the_advertised_address_and_comes_back_there() {
    let (provider, broker) =
        start(&["advertise.http=https://data.example/flowstone", "http.trusted_proxies=127.0.0.1"]).await;
    let back = "https://data.example/flowstone/api/v1/session/oidc";
    let moved = broker.api().get(&format!("session/oidc?return={}", encoded(VIEW))).await;
    let query = location(&moved).strip_prefix(back).expect("the advertised address");
    assert_eq!(fields(query.as_bytes())["return"], VIEW);
    // Behind a proxy that replaces `Host`, the login moves only once.
    assert!(location(&broker.api().get(&format!("session/oidc{query}")).await).starts_with(&provider.issuer));

    let proxied = broker.api().header("host", "data.example").header("x-forwarded-proto", "https");
    assert_eq!(Begun::at(&proxied, &provider, VIEW).await.parameters["redirect_uri"], back);
    assert_eq!(location(&log_in(&proxied, &provider, json!({})).await), format!("../../../ui/{VIEW}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn unusable_provider_is_reported_in_the_console() {
    let (_provider, broker) = start(&["oidc.ca="]).await;
    check_failed(&broker.api().get(&format!("session/oidc?return={}", encoded(VIEW))).await, "openid-configuration");
}
