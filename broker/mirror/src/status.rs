//! Describes mirrors, from the metadata and the copiers' latest reports.

use std::collections::BTreeMap;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::clock::now;
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_coordination::config::protection::is_protected;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{Error, Timestamp, pb};
use futures::future::BoxFuture;

use crate::broker_calls::ListMirrors;
use crate::heard::{Heard, still_true};
use crate::{Mirrors, omissions, show_id};

pub fn list<'a>(
    mirrors: &'a Mirrors,
    caller: &'a Caller,
    request: pb::ListMirrorsRequest,
) -> BoxFuture<'a, Result<pb::ListMirrorsResponse, Error>> {
    Box::pin(async move {
        let mut response = mirrors.at_controller(&ListMirrors(request)).await?;
        for mirror in &mut response.mirrors {
            let all = mirror.topics.len();
            mirror.topics.retain(|topic| caller.may(Operation::Describe, Resource::Topic(&topic.name)));
            if mirror.topics.len() < all {
                // They may name the other topics.
                mirror.problems.clear();
                mirror.omissions = None;
                sum_up(mirror, response.clock_ms);
            }
            // A verdict also names users, ACLs and groups.
            let sees_all = mirror.topics.len() == all && caller.may(Operation::Describe, Resource::Cluster);
            if let Some(verdict) = mirror.history.as_mut().and_then(|history| history.verdict.as_mut())
                && !sees_all
            {
                hide_differences(verdict);
            }
        }
        response.mirrors.retain(|mirror| !mirror.topics.is_empty());
        response.batch_bytes_max = mirrors.node.config.batch_bytes_max() as u64;
        Ok(response)
    })
}

fn hide_differences(verdict: &mut pb::MirrorVerdict) {
    *verdict = pb::MirrorVerdict {
        cause: std::mem::take(&mut verdict.cause),
        found_at_ms: verdict.found_at_ms,
        unknown: vec!["what each side has is not shown to this user".to_owned()],
        ..Default::default()
    };
}

impl Runs<ListMirrors> for Mirrors {
    fn run<'a>(&'a self, _caller: &'a Caller, ListMirrors(request): ListMirrors) -> Running<'a, ListMirrors> {
        Box::pin(async move {
            let control = &self.node.control;
            if !control.leads() {
                return Err(control.not_controller());
            }
            control.caught_up().await?;
            let _between_reports = self.reporting.write().await;
            Ok(listed(self, &request))
        })
    }
}

/// Describes the mirrors as this broker knows them. Only the controller has the latest reports.
pub(crate) fn listed(mirrors: &Mirrors, request: &pb::ListMirrorsRequest) -> pb::ListMirrorsResponse {
    let heard = mirrors.heard();
    let clock_ms = now().get();
    let mut topics = BTreeMap::<String, Vec<pb::MirrorTopic>>::new();
    mirrors.node.table.with(|table| {
        for topic in table.topics() {
            let Some(mirror) = &topic.mirror else { continue };
            if request.name.is_empty() || request.name == mirror.name {
                let described = of_topic(table, &heard, topic, request.with_partitions);
                topics.entry(mirror.name.clone()).or_default().extend(described);
            }
        }
    });
    let mirrors = topics.into_iter().map(|(name, topics)| {
        let copier = heard.copiers.get(&name).filter(|_| topics.iter().any(is_copied));
        let reported_at_ms = copier.map_or(0, |copier| copier.at.get());
        let problems = copier.map(|copier| copier.problems.clone()).unwrap_or_default();
        let omissions = mirrors.node.table.with(|table| {
            let stored = topics.iter().filter_map(|topic| table.topic_named(&topic.name));
            omissions::latest(&heard, &name, stored.map(|topic| &**topic))
        });
        let history = mirrors.node.table.with(|table| table.mirror_history(&name).cloned());
        let mut mirror =
            pb::Mirror { name, topics, reported_at_ms, problems, omissions, history, ..Default::default() };
        sum_up(&mut mirror, clock_ms);
        mirror
    });
    pb::ListMirrorsResponse {
        mirrors: mirrors.collect(),
        clock_ms,
        stores_passed_at: true,
        keeps_guards: true,
        stores_history: true,
        ..Default::default()
    }
}

/// Describes a mirror topic; `None` for another topic.
pub(crate) fn of_topic(
    table: &MetadataTable,
    heard: &Heard,
    topic: &Topic,
    with_partitions: bool,
) -> Option<pb::MirrorTopic> {
    let mirror = topic.mirror.as_deref()?;
    let reported_at = heard.copiers.get(&mirror.name).map(|copier| copier.at).unwrap_or_default();
    let heard = heard.topics.get(&topic.id);
    let stored = &mirror.progress;
    let now = now();
    let partitions = topic.entries().enumerate().map(|(number, (tp, _))| {
        let trouble = stored.partitions.get(&tp.partition).cloned().unwrap_or_default();
        let heard = heard.and_then(|heard| *heard.partitions.get(number)?);
        pb::MirrorPartition {
            partition: tp.partition.get(),
            lag_offsets: heard.map_or(-1, |heard| heard.lag(reported_at, now)),
            offsets_before_start: heard.and_then(|heard| heard.offsets_before_start),
            stopped: trouble.stopped,
            stopped_for_good: trouble.stopped_for_good,
            skipped_offsets: trouble.skipped_offsets,
            lost: topic.lost(tp.partition).to_pb(),
            source_end_offset: 0,
        }
    });
    let partitions: Vec<_> = partitions.collect();
    let latest = |stored, heard| still_true(table, topic.id, heard).max(stored).map_or(0, Timestamp::get);
    Some(pb::MirrorTopic {
        name: topic.name.clone(),
        topic_id: show_id(topic.id),
        origin: Some(mirror.to_pb()),
        partition_count: partitions.len() as i32,
        synced_at_ms: latest(stored.synced_at, heard.and_then(|heard| heard.synced_at)),
        caught_up_at_ms: latest(stored.caught_up_at, heard.and_then(|heard| heard.caught_up_at)),
        synced_alone_at_ms: latest(stored.synced_alone_at, heard.and_then(|heard| heard.synced_alone_at)),
        passed_at_ms: stored.passed_at.map_or(0, Timestamp::get),
        is_protected: is_protected(&topic.overrides),
        lag_offsets: partitions.iter().map(|partition| partition.lag_offsets).fold(0, add_lag),
        partitions_stopped: stored.stopped() as i32,
        skipped_offsets: partitions.iter().map(|partition| partition.skipped_offsets).fold(0, u64::saturating_add),
        partitions: if with_partitions { partitions } else { Vec::new() },
    })
}

/// Returns whether a copier still fills the topic.
pub(crate) fn is_copied(topic: &pb::MirrorTopic) -> bool {
    topic.origin.as_ref().is_some_and(|origin| origin.promoted_at_ms == 0)
}

/// Adds two lags, of which -1 stands for unknown.
fn add_lag(sum: i64, lag: i64) -> i64 {
    if sum < 0 || lag < 0 { -1 } else { sum.saturating_add(lag) }
}

/// Computes the figures of a mirror from those of its topics.
fn sum_up(mirror: &mut pb::Mirror, now_ms: i64) {
    let copied = || mirror.topics.iter().filter(|topic| is_copied(topic));
    let synced_at = |topic: &pb::MirrorTopic| topic.synced_at_ms;
    let since = |topic: &pb::MirrorTopic| match &topic.origin {
        Some(origin) if topic.synced_at_ms == 0 => origin.created_at_ms,
        _ => topic.synced_at_ms,
    };
    mirror.synced_at_ms =
        copied().map(synced_at).min().or_else(|| mirror.topics.iter().map(synced_at).min()).unwrap_or(0);
    mirror.synced_age_ms = copied().map(since).min().map_or(0, |since| (now_ms - since).max(0));
    mirror.lag_offsets = copied().map(|topic| topic.lag_offsets).fold(0, add_lag);
    mirror.partitions_stopped = copied().map(|topic| topic.partitions_stopped).sum();
    let counted = mirror.topics.iter().filter(|topic| is_copied(topic) || copied().next().is_none());
    mirror.skipped_offsets = counted.map(|topic| topic.skipped_offsets).fold(0, u64::saturating_add);
}
