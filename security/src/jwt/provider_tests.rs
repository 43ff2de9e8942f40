//! Tests tokens in the shapes that widely used identity providers give them.

use serde_json::{Value, json};

use super::tests::{NOW, Rsa, key_set, token, with};
use super::*;

/// A provider's token and key, and the settings of a broker that accepts them.
struct Shape {
    provider: &'static str,
    header: Value,
    /// Fields of the provider's key, besides those that every RSA key has.
    key: Value,
    claims: Value,
    /// `oidc.audience_claim`, `oidc.audience`, `oidc.principal` and `oidc.groups_claim`.
    settings: [&'static str; 4],
    user: &'static str,
    groups: &'static [&'static str],
}

fn shapes() -> Vec<Shape> {
    let keycloak = |provider, settings, groups| Shape {
        provider,
        header: json!({"alg": "RS256", "typ": "JWT", "kid": "k1"}),
        key: json!({"kid": "k1", "alg": "RS256", "use": "sig", "x5c": ["MIIC"], "x5t": "dA", "x5t#S256": "dQ"}),
        claims: json!({
            "iss": "https://id.example.com/realms/shop", "aud": "account", "azp": "billing", "typ": "Bearer",
            "sub": "1d2d88f8", "preferred_username": "service-account-billing", "scope": "profile email",
            "realm_access": {"roles": ["writers", "offline_access"]}, "groups": ["/finance/payroll"],
            "resource_access": {"queue": {"roles": ["a"]}, "queue.example.com": {"roles": ["readers"]}},
        }),
        settings,
        user: "service-account-billing",
        groups,
    };
    let auth0 = |provider, groups_claim, groups| Shape {
        provider,
        header: json!({"alg": "RS256", "typ": "at+jwt", "kid": "k1"}),
        key: json!({"kid": "k1", "alg": "RS256", "use": "sig", "x5c": ["MIIC"], "x5t": "dA"}),
        claims: json!({
            "iss": "https://shop.eu.auth0.com/", "sub": "auth0|5f7c8ec7", "azp": "R477zd", "scope": "openid write:orders",
            "aud": ["https://queue.example.com", "https://shop.eu.auth0.com/userinfo"],
            "https://example.com/roles": ["writers"],
        }),
        settings: ["aud", "https://queue.example.com", "sub", groups_claim],
        user: "auth0|5f7c8ec7",
        groups,
    };
    let name = "preferred_username";
    vec![
        keycloak("Keycloak, realm", ["azp", "billing", name, "realm_access.roles"], &["writers", "offline_access"]),
        keycloak("Keycloak, client", ["aud", "account", name, "resource_access.queue.example.com.roles"], &["readers"]),
        keycloak("Keycloak, groups", ["aud", "account", name, "groups"], &["/finance/payroll"]),
        auth0("Auth0, roles", "https://example.com/roles", &["writers"]),
        auth0("Auth0, scopes", "scope", &["openid", "write:orders"]),
        Shape {
            provider: "Entra ID",
            header: json!({"alg": "RS256", "typ": "JWT", "x5t": "k1", "kid": "k1"}),
            key: json!({"kid": "k1", "use": "sig", "x5t": "k1", "x5c": ["MIIC"]}),
            claims: json!({
                "iss": "https://sts.windows.net/72f988bf/", "aud": "api://queue", "nbf": NOW - 300, "ver": "1.0",
                "sub": "AAAAAAAA", "oid": "690222be", "appid": "6e74172b", "roles": ["Orders.Write"],
                "_claim_names": {"groups": "src1"}, "_claim_sources": {"src1": {"endpoint": "https://example.invalid"}},
            }),
            settings: ["aud", "api://queue", "oid", "roles"],
            user: "690222be",
            groups: &["Orders.Write"],
        },
        Shape {
            provider: "Okta",
            header: json!({"alg": "RS256", "kid": "k1"}),
            key: json!({"kid": "k1", "alg": "RS256", "use": "sig"}),
            claims: json!({
                "iss": "https://shop.okta.com/oauth2/default", "aud": "api://default", "ver": 1, "jti": "AT.x",
                "cid": "0oa1", "sub": "ann@example.com", "scp": ["openid"], "groups": ["Everyone", "Sales Europe"],
            }),
            settings: ["aud", "api://default", "sub", "groups"],
            user: "ann@example.com",
            groups: &["Everyone", "Sales Europe"],
        },
        Shape {
            provider: "Cognito",
            header: json!({"kid": "k1+/=", "alg": "RS256"}),
            key: json!({"kid": "k1+/=", "alg": "RS256", "use": "sig"}),
            claims: json!({
                "iss": "https://cognito-idp.eu-west-1.amazonaws.com/eu-west-1_a", "client_id": "app1", "version": 2,
                "token_use": "access", "sub": "2067d7de", "username": "ann", "cognito:groups": ["writers"],
            }),
            settings: ["client_id", "app1", "username", "cognito:groups"],
            user: "ann",
            groups: &["writers"],
        },
        Shape {
            provider: "UAA",
            header: json!({"alg": "RS256", "jku": "https://uaa.example.com/token_keys", "kid": "key-1", "typ": "JWT"}),
            key: json!({"kid": "key-1", "alg": "RS256", "use": "sig", "value": "-----BEGIN PUBLIC KEY-----"}),
            claims: json!({
                "iss": "https://uaa.example.com/oauth/token", "aud": ["queue", "billing"], "zid": "uaa", "sub": "billing",
                "client_id": "billing", "grant_type": "client_credentials", "scope": ["queue.write", "uaa.resource"],
            }),
            settings: ["aud", "queue", "sub", "scope"],
            user: "billing",
            groups: &["queue.write", "uaa.resource"],
        },
    ]
}

#[test]
fn token_of_each_provider_is_accepted_for_its_audience_only() {
    let rsa = Rsa::new();
    for Shape { provider, header, key, claims, settings, user, groups } in shapes() {
        let [audience_claim, audience, principal_claim, groups_claim] = settings.map(str::to_owned);
        let issuer = claims["iss"].as_str().unwrap().to_owned();
        let expected = Expected { issuer, audience, audience_claim, principal_claim, groups_claim };
        let keys = key_set(&[with(rsa.key(), &key)]).unwrap();
        let claims = with(claims, &json!({"iat": NOW - 300, "exp": NOW + 300}));
        let token = token(&header, &claims, |message| rsa.sign("RS256", message));

        let identity =
            verify(&token, &keys, &expected, NOW * 1000).unwrap_or_else(|error| panic!("{provider}: {error}"));
        assert_eq!(identity.user, user, "{provider}");
        assert_eq!(identity.groups.names, groups, "{provider}");
        assert!(!identity.groups.is_partial, "{provider}");
        for other in [
            Expected { audience: "another".into(), ..expected.clone() },
            Expected { audience_claim: "another".into(), ..expected.clone() },
        ] {
            let error = verify(&token, &keys, &other, NOW * 1000).unwrap_err().to_string();
            assert!(error.contains("`oidc.audience"), "{provider}: {error}");
        }
    }
}

#[test]
fn groups_that_entra_id_sends_as_roles_can_be_left_out_too() {
    assert!(Groups::read(&json!({"_claim_names": {"groups": "src1"}}), "roles").is_partial);
    assert!(
        Groups::read(&json!({"_claim_names": {"access": "src1"}, "access": {"roles": []}}), "access.roles").is_partial
    );
    assert!(
        !Groups::read(&json!({"_claim_names": {"acc": "src1"}, "access": {"roles": []}}), "access.roles").is_partial
    );
}
