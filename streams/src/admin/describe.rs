//! Tells what an app is made of, and which process runs which of its tasks.

use std::collections::BTreeSet;

use flowstone_client::GroupMember;
use serde::Serialize;

use super::app::StoredApp;
use super::{Access, Outcome};
use crate::plan::sink_group;

#[derive(Debug, Serialize)]
pub struct Description {
    pub app: String,
    pub inputs: Vec<Input>,
    pub outputs: Vec<String>,
    pub stores: Vec<Store>,
    /// Stores of earlier versions, which the version that has started last does not have.
    pub unused_stores: Vec<Store>,
    pub sinks: Vec<Sink>,
    pub members: Vec<Member>,
    pub late_records: u64,
    pub hot_keys: Vec<HotKey>,
    /// Whether the app has the format in which it corrects results.
    pub corrects: bool,
}

#[derive(Debug, Serialize)]
pub struct Input {
    pub topic: String,
    /// 0 if the topic does not exist.
    pub partitions: i32,
    pub is_shuffle: bool,
    /// Whether a step waits for this input's time.
    pub is_timed: bool,
}

#[derive(Debug, Serialize)]
pub struct Store {
    pub name: String,
    pub kind: String,
    pub key_type: String,
    pub partitions: i32,
    pub changelog: String,
    /// Size of one replica, with the records that compaction has not removed yet. `None` if the topic does not exist.
    pub changelog_bytes: Option<u64>,
}

#[derive(Debug, Serialize)]
pub struct Sink {
    pub name: String,
    pub topic: String,
    pub group: String,
    pub members: usize,
}

#[derive(Debug, Serialize)]
pub struct Member {
    /// The name in the file `instance` of its state folder.
    pub instance_id: String,
    pub client_id: String,
    pub host: String,
    pub tasks: Vec<i32>,
    pub standby_tasks: Vec<i32>,
}

#[derive(Debug, Serialize)]
pub struct HotKey {
    pub topic: String,
    pub partition: i32,
    /// In quotes if it is text, otherwise in hexadecimal.
    pub key: String,
    /// Its share of the partition's newest records.
    pub percent: u8,
}

pub async fn describe(access: &Access, name: &str) -> Outcome<Description> {
    let app = StoredApp::open(access, name).await?;
    let (current, ledgers) = (&app.manifest.app, app.ledgers(|extent| extent.stable_end).await?);
    let (mut inputs, mut late_records, mut hot_keys) = (Vec::new(), 0_u64, Vec::new());
    for input in &current.inputs {
        let (topic, partitions) = (input.topic.clone(), access.partitions(&input.topic).await?);
        for (partition, ledger) in (0..).zip(&ledgers) {
            let Some(record) = ledger.inputs.get(&topic) else { continue };
            late_records = late_records.saturating_add(record.late);
            if let Some((key, percent)) = record.hot_key.clone() {
                hot_keys.push(HotKey { topic: topic.clone(), partition, key, percent });
            }
        }
        inputs.push(Input { topic, partitions, is_shuffle: input.is_shuffle, is_timed: input.is_timed });
    }
    let mut sinks = Vec::new();
    for (sink, topic) in app.sinks() {
        let group = sink_group(name, sink);
        let members = access.group(&group).await?.map_or(0, |group| group.members.len());
        sinks.push(Sink { name: sink.clone(), topic: topic.clone(), group, members });
    }
    let (stores, mut unused_stores): (Vec<Store>, Vec<Store>) =
        stores(&app).await?.into_iter().partition(|store| current.stores.contains(&store.name));
    unused_stores.retain(|store| store.changelog_bytes.is_some());
    let members = access.group(name).await?.into_iter().flat_map(|group| group.members).map(member).collect();
    let (app, outputs, corrects) = (name.to_owned(), current.outputs.clone(), app.manifest.corrects());
    Ok(Description { app, inputs, outputs, stores, unused_stores, sinks, members, late_records, hot_keys, corrects })
}

async fn stores(app: &StoredApp<'_>) -> Outcome<Vec<Store>> {
    let (admin, mut stores) = (app.access.client.admin(), Vec::new());
    for (name, store) in &app.manifest.stores {
        let changelog_bytes: Option<u64> = match admin.describe_topic(&store.changelog).await {
            Err(error) if error.is_not_found() => None,
            topic => Some(topic?.partitions.iter().map(|partition| partition.log_bytes).sum()),
        };
        stores.push(Store {
            name: name.clone(),
            kind: store.kind.clone(),
            key_type: store.key.clone(),
            partitions: store.partitions,
            changelog: store.changelog.clone(),
            changelog_bytes,
        });
    }
    Ok(stores)
}

fn member(member: GroupMember) -> Member {
    let tasks: BTreeSet<i32> = member.owned.iter().map(|owned| owned.partition).collect();
    let GroupMember { instance_id, client_id, host, standby_tasks, .. } = member;
    Member { instance_id, client_id, host, tasks: tasks.into_iter().collect(), standby_tasks }
}
