//! Asks a cluster what it holds, in the form of a store's `expected.json`.

use std::collections::{BTreeMap, BTreeSet};
use std::str::from_utf8;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flowstone_client::admin::{OpenJob, OpenJobState};
use flowstone_client::schemas::GetVersion;
use flowstone_client::{Client, ConfigSource, ConsumerRecord, Isolation, Result, StopAt};
use flowstone_test_support::stores::{assert_records, compare, fields, items};
use flowstone_test_worlds::cluster::{present, soon, until};
use serde_json::{Value, json};

/// Parts in which an entry that the release did not list is wrong, because something deleted would be back.
const COMPLETE: [&str; 4] = ["topics", "queues", "deleted", "spaces"];
/// A job whose wait ends within this time counts as available.
const SHORT_WAIT_MS: u64 = 60_000;

/// Waits until the cluster answers as the release did. Leaders and coordinators need a moment after a start.
pub(super) async fn expect(client: &Client, part: &str, expected: &Value) {
    let found = until(part, async || {
        let found = Box::pin(read(client, part, expected)).await.map_err(|error| error.to_string())?;
        compare(part, expected, &found).map(|()| found)
    })
    .await;
    if COMPLETE.contains(&part) {
        let added: Vec<_> = fields(&found).map(|it| it.0).filter(|name| expected.get(name).is_none()).collect();
        assert!(added.is_empty(), "{part} also has {added:?}");
    }
}

/// Reads one part. `expected` supplies the names of what is asked for one by one.
async fn read(client: &Client, part: &str, expected: &Value) -> Result<Value> {
    let (admin, security) = (client.admin(), client.security());
    let mut found = json!({});
    match part {
        "topics" => {
            for listed in admin.list_topics().await? {
                let topic = admin.describe_topic(&listed.name).await?;
                let set = topic.configs.iter().filter(|it| it.source != ConfigSource::Default);
                found[&listed.name] = json!(topic);
                found[&listed.name]["configs"] = set.map(|it| (&it.key, json!([it.value, it.source]))).collect();
            }
        }
        "settings" => {
            let set = admin.cluster_config().await?.into_iter().filter(|it| it.source == ConfigSource::Cluster);
            found = set.map(|it| (it.key, it.value)).collect();
        }
        "racks" => {
            found =
                admin.describe_cluster().await?.brokers.into_iter().map(|it| (it.id.to_string(), it.rack)).collect();
        }
        "members" | "offsets" => {
            for (group, _) in fields(expected) {
                found[group] = json!(admin.describe_group(group).await?)[part].take();
            }
        }
        "principals" => found = security.list_principals().await?.iter().map(|it| (&it.principal, json!(it))).collect(),
        "acls" => {
            let lines = security.list_acls().await?.into_iter().map(|it| {
                let (permission, star) =
                    (if it.denies { "deny" } else { "allow" }, if it.is_prefix { "*" } else { "" });
                let (kind, name) = (it.resource.kind(), it.resource.name());
                format!("{} {permission} {} {kind} {name}{star} {}", it.principal, it.operation.as_str(), it.host)
            });
            found = json!(lines.collect::<BTreeSet<_>>());
        }
        "quotas" => {
            let quotas = security.list_quotas().await?;
            let lines = quotas.iter().map(|it| format!("{} {} {}", it.entity, it.kind.as_str(), it.value));
            found = json!(lines.collect::<BTreeSet<_>>());
        }
        "queues" => {
            for listed in admin.list_queues(false).await? {
                found[&listed.queue.name] = queue(client, &listed.queue.name).await?;
            }
        }
        "schemas" => {
            for (name, _) in fields(expected) {
                found[name] = schema(client, name).await?;
            }
        }
        "keys" => {
            for (topic, keys) in fields(expected) {
                for (name, wanted) in fields(keys) {
                    found[topic][name] = key(client, topic, name, wanted).await?;
                }
            }
        }
        "deleted" => {
            for topic in admin.list_deleted_topics(None).await?.topics {
                found[&topic.topic_id] = json!(topic);
            }
            for queue in admin.list_deleted_queues().await? {
                found[&queue.queue_id] = json!(queue);
            }
        }
        "spaces" => {
            for listed in client.spaces().list().await?.spaces {
                found[&listed.space.name] = json!(listed.space);
                found[&listed.space.name]["mirror"] = json!(listed.mirror);
            }
        }
        "mirrors" => {
            for (name, _) in fields(expected) {
                found[name] = json!(client.mirrors().describe(name).await?);
            }
        }
        "transactions" => {
            found = admin.list_transactions(None).await?.iter().map(|it| (&it.transactional_id, json!(it))).collect();
        }
        "autopilot" => found = json!(admin.describe_autopilot().await?),
        _ => panic!("no store has a part `{part}`"),
    }
    Ok(found)
}

async fn queue(client: &Client, name: &str) -> Result<Value> {
    let described = client.admin().describe_queue(name, 100).await?;
    let mut found = json!(described.queue);
    found["topics"] = described.queue.topics.iter().map(|it| it.name.as_str()).collect();
    found["configs"] = described.queue.configs.iter().map(|it| (&it.key, it.value.as_str())).collect();
    found["partitions"] = json!({});
    for partition in described.partitions {
        let Some(progress) = partition.progress else { continue };
        // A job that no worker has had may be open or still unread.
        let jobs = progress.open_jobs.iter().filter(|it| it.deliveries > 0 || it.state == OpenJobState::Waiting);
        let place = format!("{}/{}", partition.topic, partition.partition);
        found["partitions"][place] = json!({"lag": progress.lag, "open": jobs.map(job).collect::<Value>()});
    }
    Ok(found)
}

fn job(job: &OpenJob) -> Value {
    let is_due = job.state == OpenJobState::Waiting && job.remaining_ms.is_some_and(|left| left < SHORT_WAIT_MS);
    let state = if is_due { OpenJobState::Available } else { job.state };
    json!([job.offset, state.as_str(), job.deliveries, job.has_expired])
}

/// Reads the schema that `SUBJECT/VERSION` names. White space in its text does not count.
async fn schema(client: &Client, name: &str) -> Result<Value> {
    let (subject, version) = name.rsplit_once('/').expect("a version");
    let request = GetVersion::new(subject, version.parse().expect("a number")).deleted(true);
    let found = client.schemas().get_version(request).await?;
    let (version, text) = (found.version, found.source.text);
    let schema: Value = serde_json::from_str(&text).unwrap_or_else(|_| json!(text.replace(char::is_whitespace, "")));
    Ok(json!({"id": version.id, "guid": version.guid.to_string(), "deleted": version.deleted, "schema": schema}))
}

/// Reads what `wanted` has of a key: its history, which needs a key index, and its erasure.
async fn key(client: &Client, topic: &str, key: &str, wanted: &Value) -> Result<Value> {
    let (keys, mut found) = (client.keys(topic), json!({"erasure": null}));
    if fields(wanted).any(|(field, _)| field != "erasure") {
        let history = keys.history(key).await?.into_records();
        found["offsets"] = history.iter().map(|it| it.offset).collect();
        found["values"] = history.iter().filter(|it| it.value.is_some()).map(ConsumerRecord::value_text).collect();
    }
    if wanted.get("erasure").is_some()
        && let Some(erasure) = keys.erasure(key).await?
    {
        let ends: BTreeSet<_> = erasure.replicas.iter().filter_map(|it| it.end).collect();
        found["erasure"] = json!({
            "records": erasure.records.as_str(),
            "tombstone": erasure.tombstone.as_str(),
            "tombstone_until_ms": erasure.tombstone_until_ms,
            "ends": ends,
        });
    }
    Ok(found)
}

/// Compares the state of each transactional id. A transaction that was left open is aborted once its time is over.
pub(super) async fn expect_transactions(client: &Client, expected: &Value) {
    until("transactions", async || {
        let found = Box::pin(read(client, "transactions", expected)).await.map_err(|error| error.to_string())?;
        let mut states = BTreeMap::new();
        for (id, saved) in fields(expected) {
            let is_over = saved["state"] == "ongoing" && saved["until"].as_i64() < Some(present().get());
            states.insert(id, json!({"state": if is_over { json!("complete_abort") } else { saved["state"].clone() }}));
        }
        compare("transactions", &json!(states), &found)
    })
    .await;
}

/// Compares the events of the audit log, as far as its retention has left them. New events follow them.
pub(super) async fn expect_audit_log(client: &Client, events: &Value) {
    let Some(last) = items(events).last() else { return };
    let mut found = records(client, "__audit", "read_committed").await;
    let start = client.admin().describe_topic("__audit").await.expect("it exists").partitions[0].log_start;
    let is_kept = |event: &Value| (Some(start)..=last["offset"].as_i64()).contains(&event["offset"].as_i64());
    found.retain(is_kept);
    let kept: Vec<_> = items(events).iter().filter(|event| is_kept(event)).collect();
    assert_records("__audit", &json!({"read_committed": kept}), "read_committed", found);
}

/// Reads a whole topic, in the form of `flowstone consume -o json`.
pub(super) async fn records(client: &Client, topic: &str, isolation: &str) -> Vec<Value> {
    let isolation = if isolation == "read_committed" { Isolation::ReadCommitted } else { Isolation::ReadUncommitted };
    let builder = client.consumer().topic(topic).isolation(isolation).stop_at(StopAt::End);
    let mut consumer = builder.build().await.expect("the topic exists");
    let mut found = Vec::new();
    while let Some(record) = soon(topic, consumer.next_record()).await {
        let record = record.expect("the record is readable");
        let headers = record.headers.iter();
        let headers: Value =
            headers.map(|(key, value)| json!({"key": bytes(Some(key)), "value": bytes(value.as_deref())})).collect();
        found.push(json!({
            "partition": record.partition,
            "offset": record.offset,
            "timestamp": record.timestamp,
            "key": bytes(record.key_bytes()),
            "value": bytes(record.value_bytes()),
            "headers": headers,
        }));
    }
    found
}

fn bytes(bytes: Option<&[u8]>) -> Value {
    let Some(bytes) = bytes else { return Value::Null };
    from_utf8(bytes).map_or_else(|_| json!({"base64": STANDARD.encode(bytes)}), Value::from)
}
