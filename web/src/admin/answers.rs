//! The forms that several routes answer with.

use flowstone_client::{ConfigSource, ConfigValue, PartitionDescription, PlannedMove};
use http::StatusCode;
use serde::Serialize;
use serde_json::json;

use crate::response::json;
use crate::route::Answer;

pub(super) fn ok(value: &impl Serialize) -> Answer {
    Ok(json(StatusCode::OK, value))
}

/// Says what was done to the object `name`, in a word such as `deleted`.
pub(super) fn done(name: &str, result: &str, dry_run: bool) -> Answer {
    ok(&json!({ "name": name, "result": result, "dry_run": dry_run }))
}

pub(super) fn plan(moves: &[PlannedMove], leader_transfers: i32, dry_run: bool) -> Answer {
    ok(&json!({ "moves": moves, "leader_transfers": leader_transfers, "dry_run": dry_run }))
}

#[derive(Serialize)]
pub(super) struct Setting {
    key: String,
    value: String,
    source: ConfigSource,
    default: String,
    help: String,
}

/// Key, default and description of the cluster's settings that brokers list only while they are set.
const OPTIONAL: [(&str, &str, &str); 6] = [
    ("cluster.name", "", "Name by which people tell this cluster from others. It is shown before a login too."),
    ("default.replication.factor", "", "Number of replicas of a topic that is created without one. If unset: up to 3."),
    ("delete.topic.enable", "true", "With `false`, no topic can be deleted."),
    ("num.partitions", "1", "Number of partitions of a topic that is created without one."),
    ("security.access", "open", "`open` ignores permissions, `observe` records denials, `enforce` refuses."),
    (
        "undelete.window",
        "",
        "How long a deleted topic or queue can come back, such as `1d`; `0s` removes it at once. If unset: a day, but \
         `0s` in `flowstone dev` and in an upgraded cluster.",
    ),
];

pub(super) fn cluster_settings(configs: Vec<ConfigValue>) -> Vec<Setting> {
    let mut all = settings(configs);
    for (key, default, help) in OPTIONAL {
        let set = all.extract_if(.., |setting| setting.key == key).next();
        let (value, source) = set.map_or((default.to_owned(), ConfigSource::Default), |set| (set.value, set.source));
        all.push(Setting { key: key.to_owned(), value, source, default: default.to_owned(), help: help.to_owned() });
    }
    all.sort_by(|a, b| a.key.cmp(&b.key));
    all
}

pub(super) fn settings(configs: Vec<ConfigValue>) -> Vec<Setting> {
    let setting = |ConfigValue { key, value, source, default_value, help, .. }| Setting {
        key,
        value,
        source,
        default: default_value,
        help,
    };
    configs.into_iter().map(setting).collect()
}

/// Sums over partitions.
#[derive(Serialize)]
pub(super) struct Totals {
    /// `None` if nothing is known of some partition.
    pub(super) bytes: Option<u64>,
    pub(super) records: Option<u64>,
    pub(super) leaderless: usize,
    pub(super) under_replicated: usize,
}

impl Totals {
    pub(super) fn of(partitions: &[PartitionDescription]) -> Self {
        // A partition that no broker can describe has an error and zeros.
        let is_known = partitions.iter().all(|it| it.error.is_none() || it.high_watermark > 0);
        let serving = || partitions.iter().filter(|it| it.leader.is_some() && it.error.is_none());
        Self {
            bytes: is_known.then(|| partitions.iter().map(|it| it.log_bytes).sum()),
            records: is_known.then(|| partitions.iter().map(|it| it.records).sum()),
            leaderless: partitions.len() - serving().count(),
            under_replicated: serving().filter(|it| it.under_replicated).count(),
        }
    }
}
