//! Tests Confluent's REST API of the schema registry.

mod access;
mod faults;
mod formats;
mod java;
mod options;
mod requests;
mod versions;

use std::sync::{Arc, Mutex, PoisonError, Weak};

use flowstone_test_support::until;
use serde_json::{Value, json};

use crate::support::{Answer, Api, Cluster};

/// Returns a broker that these tests share, once its registry answers. They leave its global settings alone.
async fn shared() -> (Arc<Cluster>, Api) {
    static RUNNING: Mutex<Weak<Cluster>> = Mutex::new(Weak::new());
    let cluster = {
        let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        let cluster = running.upgrade().unwrap_or_else(|| Arc::new(Cluster::start(&[])));
        *running = Arc::downgrade(&cluster);
        cluster
    };
    let api = cluster.api(1);
    patiently(&api, "GET", "/config", Value::Null).await.ok();
    (cluster, api)
}

/// Repeats a request while its status is 503, as serializers do.
async fn patiently(api: &Api, method: &str, path: &str, body: Value) -> Answer {
    until(path, async || Some(api.send_json(method, path, body.clone()).await).filter(|it| it.status != 503)).await
}

/// Returns the body for an Avro record with these fields.
fn record(name: &str, fields: Value) -> Value {
    json!({"schema": json!({"type": "record", "name": name, "fields": fields}).to_string()})
}

/// Returns `body` with further fields.
fn with(body: &Value, fields: Value) -> Value {
    body.as_object().into_iter().chain(fields.as_object()).flatten().map(|(k, v)| (k.clone(), v.clone())).collect()
}

async fn register(api: &Api, subject: &str, body: &Value) -> Answer {
    patiently(api, "POST", &format!("/subjects/{subject}/versions"), body.clone()).await
}

async fn put(api: &Api, path: &str, body: Value) -> Answer {
    api.send_json("PUT", path, body).await
}

impl Answer {
    /// Checks that this is an error in Confluent's form, with this code and a message that has `part`.
    #[track_caller]
    fn is_refused(&self, code: u16, part: &str) {
        let status = if code == 50001 { 503 } else { code.to_string()[..3].parse().expect("digits") };
        let (error, asked) = (self.json(), format!("{} {}: {}", self.method, self.path, self.text()));
        assert_eq!((self.status, &error["error_code"]), (status, &json!(code)), "{asked}");
        assert!(error["message"].as_str().is_some_and(|it| it.contains(part)), "no `{part}` in {asked}");
    }
}
