//! Tests the routes of queues.

mod admin;
mod incidents;
mod jobs;
mod limits;

use flowstone_test_support::until;
use serde_json::{Value, json};

use crate::support::{Answer, Api, unique};

/// A queue with a topic of its own.
struct Queue {
    api: Api,
    name: String,
    topic: String,
    path: String,
}

impl Queue {
    /// Creates a queue without a back-off, whose locks outlast a test, unless `configs` say otherwise.
    async fn create(api: &Api, partitions: u32, mut configs: Value) -> Self {
        let (name, topic) = (unique("work"), unique("jobs"));
        for (key, value) in [("flowstone.backoff.ms", "0"), ("share.record.lock.duration.ms", "1h")] {
            configs.as_object_mut().expect("an object").entry(key).or_insert(value.into());
        }
        api.post("topics", json!({"name": topic, "partitions": partitions})).await.ok();
        api.post("queues", json!({"name": name, "topics": [topic], "configs": configs})).await.ok();
        let queue = Self { api: api.clone(), path: format!("queues/{name}"), name, topic };
        queue.once(|described| described["figures"]["lag"] == 0).await;
        queue
    }

    /// Writes one record for each value, to the first partition.
    async fn fill(&self, values: &[&str]) {
        let records: Vec<_> = values.iter().map(|value| json!({"value": value, "partition": 0})).collect();
        self.api.post(&format!("topics/{}/records", self.topic), json!({"records": records})).await.ok();
    }

    async fn try_take(&self, query: &str) -> Answer {
        self.api.send("POST", &format!("{}/take?{query}", self.path), "").await
    }

    /// Takes jobs until it has `count`.
    async fn take(&self, count: usize, query: &str) -> Vec<Value> {
        let mut jobs = Vec::new();
        while jobs.len() < count {
            let taken = self.try_take(&format!("wait=20s&count={}&{query}", count - jobs.len())).await.ok();
            assert_ne!(taken["jobs"], json!([]), "after {jobs:?}");
            jobs.extend_from_slice(taken["jobs"].as_array().expect("jobs"));
        }
        jobs
    }

    async fn settle(&self, jobs: Value) -> Answer {
        self.api.post(&format!("{}/settle", self.path), json!({"jobs": jobs})).await
    }

    /// Waits until the description is as `wanted`, and returns it.
    async fn once(&self, wanted: impl Fn(&Value) -> bool) -> Value {
        let look = async || {
            let answer = self.api.get(&format!("{}?open=100", self.path)).await.json();
            if answer.get("error").is_none() && wanted(&answer) { Ok(answer) } else { Err(answer.to_string()) }
        };
        until(&self.path, look).await
    }
}

fn with(job: &Value, outcome: &str) -> Value {
    json!({"receipt": job["receipt"], "outcome": outcome})
}

/// Returns one field of each object in a list.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().expect("a list").iter().map(|item| item[field].clone()).collect()
}

/// Returns the open records of the first partition.
fn open_jobs(described: &Value) -> &Value {
    &described["partitions"][0]["progress"]["open_jobs"]
}
