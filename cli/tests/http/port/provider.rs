//! An identity provider on loopback, with HTTPS. It checks the client's secret, the return address and PKCE.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use flowstone_security::authority::{Authority, Validity};
use flowstone_security::tls::{self, ClientCertificates, Identity};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

pub(super) type Fields = HashMap<String, String>;

pub(super) struct Provider {
    pub(super) issuer: String,
    key: Ed25519KeyPair,
    /// For each unused code, the parameters of its login and the claims of its ID token.
    codes: Mutex<HashMap<String, (Fields, Value)>>,
    folder: TempDir,
}

impl Provider {
    pub(super) async fn start() -> Arc<Self> {
        let authority = Authority::create("Provider's CA", Validity::days(1)).expect("a CA");
        let issued = authority.broker(&["127.0.0.1"], Validity::days(1)).expect("a certificate");
        let own = Identity::from_pem(issued.certificate.as_bytes(), issued.key.expose().as_bytes()).expect("a pair");
        let acceptor = TlsAcceptor::from(tls::server_config(&own, ClientCertificates::Ignored, &[]));
        let (listener, folder) =
            (TcpListener::bind("127.0.0.1:0").await.expect("a port"), TempDir::new().expect("a folder"));
        std::fs::write(folder.path().join("ca"), authority.certificate()).expect("written");
        std::fs::write(folder.path().join("secret"), "top:secret\n").expect("written");
        let issuer = format!("https://{}", listener.local_addr().expect("an address"));
        let key = Ed25519KeyPair::generate().expect("a key");
        let provider = Arc::new(Self { issuer, key, codes: Mutex::default(), folder });
        let served = Arc::clone(&provider);
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let Ok(stream) = acceptor.accept(socket).await else { continue };
                let service = service_fn(|request| served.answer(request));
                drop(http1::Builder::new().serve_connection(TokioIo::new(stream), service).await);
            }
        });
        provider
    }

    /// Returns the settings of a broker that uses this provider.
    pub(super) fn settings(&self) -> Vec<String> {
        let (issuer, folder) = (&self.issuer, self.folder.path().display());
        vec![
            format!("oidc.issuer={issuer}"),
            format!("oidc.jwks={issuer}/keys"),
            format!("oidc.ca={folder}/ca"),
            format!("oidc.client_secret_file={folder}/secret"),
            "oidc.audience=flowstone".to_owned(),
            "oidc.client_id=console".to_owned(),
        ]
    }

    /// Logs `carol` in for a browser that has arrived with the parameters `login`. Returns the code for an ID token,
    /// in which `changes` replace the usual claims.
    pub(super) fn authorize(&self, login: &Fields, changes: Value) -> String {
        let mut claims = self.claims("console");
        claims["nonce"] = login["nonce"].as_str().into();
        claims.as_object_mut().expect("an object").extend(changes.as_object().expect("an object").clone());
        let code = crate::support::unique("code");
        self.codes.lock().expect("not poisoned").insert(code.clone(), (login.clone(), claims));
        code
    }

    pub(super) fn claims(&self, audience: &str) -> Value {
        let now = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
        json!({"iss": self.issuer, "aud": audience, "sub": "carol", "groups": ["ops"], "exp": now + 300})
    }

    pub(super) fn sign(&self, claims: &Value) -> String {
        let signed =
            [json!({"alg": "EdDSA", "kid": "1"}), claims.clone()].map(|part| encode(part.to_string())).join(".");
        format!("{signed}.{}", encode(self.key.sign(signed.as_bytes())))
    }

    async fn answer(&self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        let (head, body) = request.into_parts();
        let (issuer, form) = (&self.issuer, fields(&body.collect().await.expect("a body").to_bytes()));
        let (status, document) = match head.uri.path() {
            "/.well-known/openid-configuration" => {
                let (login, token) = (format!("{issuer}/login?tenant=1"), format!("{issuer}/token"));
                (200, json!({"issuer": issuer, "authorization_endpoint": login, "token_endpoint": token}))
            }
            "/keys" => (
                200,
                json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "1", "x": encode(self.key.public_key())}]}),
            ),
            _ => {
                let basic = format!("Basic {}", STANDARD.encode("console:top%3Asecret"));
                let granted = self.codes.lock().expect("not poisoned").remove(&form["code"]).filter(|(login, _)| {
                    head.headers["authorization"] == basic
                        && form["grant_type"] == "authorization_code"
                        && form["redirect_uri"] == login["redirect_uri"]
                        && encode(digest(&SHA256, form["code_verifier"].as_bytes())) == login["code_challenge"]
                });
                granted.map_or((400, json!({"error": "invalid_grant"})), |(_, claims)| {
                    // As at Okta, the access token has the login in `sub`, and the ID token an id.
                    let access_token = claims["login"].as_str().map_or("opaque".to_owned(), |login| {
                        let mut of_programs = self.claims("flowstone");
                        of_programs["sub"] = login.into();
                        self.sign(&of_programs)
                    });
                    (200, json!({"id_token": self.sign(&claims), "access_token": access_token}))
                })
            }
        };
        Ok(Response::builder().status(status).body(document.to_string().into()).expect("valid"))
    }
}

/// Parses a form, or the query of a URL.
pub(super) fn fields(text: &[u8]) -> Fields {
    form_urlencoded::parse(text).into_owned().collect()
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}
