//! Takes the reports of copiers. The metadata stores what must outlive the controller, and [`crate::heard`] the rest.

use std::sync::Arc;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::clock::now;
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_coordination::metadata::commands::MirrorCommand;
use flowstone_coordination::metadata::mirror::{MirrorProgress, Trouble, if_ever};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::internal::CopyOmission;
use flowstone_protocol::{Error, Offset, PartitionId, Timestamp, TopicId, pb};
use futures::future::BoxFuture;

use crate::broker_calls::ReportMirror;
use crate::heard::{Heard, HeardCopier, HeardPartition, still_true};
use crate::omissions::keeper;
use crate::{Mirrors, check_copier, invalid, look_up, source_ends};

const PROBLEMS_MAX: usize = 20;
const OMISSIONS_MAX: usize = 40;
const VERDICT_LINES_MAX: usize = 40;
const TOPICS_AHEAD_MAX: usize = 1_000;
const TEXT_BYTES_MAX: usize = 1_000;

pub fn report<'a>(
    mirrors: &'a Mirrors,
    caller: &'a Caller,
    mut request: pb::ReportMirrorRequest,
) -> BoxFuture<'a, Result<pb::ReportMirrorResponse, Error>> {
    Box::pin(async move {
        let ids: Vec<_> = request.topics.iter().map(|report| &report.topic_id).collect();
        look_up(&mirrors.node, &mut ids.into_iter()).await;
        for report in std::mem::take(&mut request.topics) {
            if let Some(topic) = mirrors.node.table.with(|table| named(table, &request.mirror, &report).cloned()) {
                check_copier(caller, &topic.name)?;
                request.topics.push(report);
            }
        }
        // Otherwise anybody who may create a topic could keep the registry from taking schemas.
        request.imports_schemas.take_if(|_| !caller.may(Operation::Alter, Resource::Cluster));
        mirrors.at_controller(&ReportMirror(request)).await
    })
}

/// Returns the topic of a report, if that is part of the mirror `name` and not promoted.
fn named<'a>(table: &'a MetadataTable, name: &str, report: &pb::MirrorTopicReport) -> Option<&'a Arc<Topic>> {
    let topic = table.topic(TopicId::from_slice(&report.topic_id)?)?;
    topic.live_mirror().is_some_and(|mirror| mirror.name == name).then_some(topic)
}

impl Runs<ReportMirror> for Mirrors {
    fn run<'a>(&'a self, _caller: &'a Caller, ReportMirror(request): ReportMirror) -> Running<'a, ReportMirror> {
        Box::pin(async move {
            let _reporting = self.reporting.read().await;
            let table = &self.node.table;
            let at = now();
            let reports = {
                let heard = self.heard();
                table.with(|table| to_store(table, &heard, &request, at))
            };
            if let Some(history) = request.history.clone() {
                if reports.is_empty() {
                    return Err(invalid("a report with a history must name a topic of the mirror; list it again"));
                }
                let history = Box::new(tidy_history(history));
                self.decide(MirrorCommand::History { mirror: request.mirror.clone(), history }).await?;
            }
            self.decide(MirrorCommand::Report(reports)).await?;
            let mut heard = self.heard();
            table.with(|table| remember(&mut heard, table, request, at));
            Ok(pb::ReportMirrorResponse { clock_ms: now().get() })
        })
    }
}

/// Returns what the metadata is to store of `request`, by topic. It is empty if no topic of the mirror is named.
fn to_store(
    table: &MetadataTable,
    heard: &Heard,
    request: &pb::ReportMirrorRequest,
    now: Timestamp,
) -> Vec<(TopicId, MirrorProgress)> {
    let mut reports = Vec::new();
    for report in &request.topics {
        if let Some(topic) = named(table, &request.mirror, report) {
            let source_ends = source_ends::of_backlogs(heard, topic.id, report);
            let imports_schemas = request.imports_schemas;
            let progress = MirrorProgress { source_ends, imports_schemas, ..progress(table, topic.id, report, now) };
            reports.push((topic.id, progress));
        }
    }

    // Only a topic shows that the caller is the mirror's copier.
    if request.omissions.is_some() && !reports.is_empty() {
        let list = MirrorProgress { omissions: omissions(request), ..MirrorProgress::default() };
        reports.extend(keeper(table, &request.mirror).map(|id| (id, list)));
    }
    reports
}

fn progress(table: &MetadataTable, id: TopicId, report: &pb::MirrorTopicReport, now: Timestamp) -> MirrorProgress {
    let partitions = report.partitions.iter().map(|partition| {
        let trouble = Trouble {
            stopped: tidy(&partition.stopped),
            stopped_for_good: partition.stopped_for_good && !partition.stopped.is_empty(),
            skipped_offsets: partition.skipped_offsets,
        };
        (PartitionId::new(partition.partition), trouble)
    });
    MirrorProgress { partitions: partitions.collect(), ..times(table, id, report, now) }
}

/// Returns the times of a report. A time in the future would keep the age from growing.
fn times(table: &MetadataTable, id: TopicId, report: &pb::MirrorTopicReport, now: Timestamp) -> MirrorProgress {
    let time = |ms: i64| still_true(table, id, if_ever(ms.min(now.get())));
    MirrorProgress {
        synced_at: time(report.synced_at_ms),
        caught_up_at: time(report.caught_up_at_ms),
        synced_alone_at: time(report.synced_alone_at_ms),
        passed_at: if_ever(report.passed_at_ms.min(now.get())),
        ..MirrorProgress::default()
    }
}

fn remember(heard: &mut Heard, table: &MetadataTable, request: pb::ReportMirrorRequest, now: Timestamp) {
    let known = heard.topics.len();
    let mut has_topic = false;
    for report in &request.topics {
        let Some(topic) = named(table, &request.mirror, report) else { continue };
        has_topic = true;
        let kept = heard.topics.entry(topic.id).or_default();
        let MirrorProgress { synced_at, caught_up_at, synced_alone_at, .. } = times(table, topic.id, report, now);
        kept.synced_at = kept.synced_at.max(synced_at);
        kept.caught_up_at = kept.caught_up_at.max(caught_up_at);
        kept.synced_alone_at = kept.synced_alone_at.max(synced_alone_at);
        kept.partitions.resize(topic.partitions.len(), None);
        for &pb::MirrorPartition { partition, lag_offsets, offsets_before_start, source_end_offset, .. } in
            &report.partitions
        {
            if let Some(kept) = usize::try_from(partition).ok().and_then(|number| kept.partitions.get_mut(number)) {
                // A copier that has lost its source no longer knows the number, which a forced promotion needs.
                let offsets_before_start = offsets_before_start.or(kept.and_then(|old| old.offsets_before_start));
                let source_end = kept.map_or(Offset::ZERO, |old| old.source_end).max(Offset::new(source_end_offset));
                *kept = Some(HeardPartition {
                    at: now,
                    lag_offsets: lag_offsets.max(-1),
                    offsets_before_start,
                    source_end,
                });
            }
        }
    }
    // Only a topic shows that the caller is the mirror's copier.
    if has_topic {
        let problems = request.problems.iter().take(PROBLEMS_MAX).map(|problem| tidy(problem)).collect();
        let omissions = omissions(&request).or_else(|| heard.copiers.remove(&request.mirror)?.omissions);
        heard.copiers.insert(request.mirror, HeardCopier { at: now, problems, omissions });
    }
    if heard.topics.len() > known {
        heard.prune(table);
    }
}

fn omissions(request: &pb::ReportMirrorRequest) -> Option<Vec<CopyOmission>> {
    let items = request.omissions.as_ref()?.items.iter().take(OMISSIONS_MAX);
    let tidied = |item: &pb::MirrorOmission| CopyOmission {
        kind: tidy(&item.kind),
        text: tidy(&item.text),
        is_certain: item.is_certain,
    };
    Some(items.map(tidied).collect())
}

fn tidy_history(mut history: pb::MirrorHistory) -> pb::MirrorHistory {
    let first = |texts: &[String], count: usize| texts.iter().take(count).map(|text| tidy(text)).collect();
    if let Some(followed) = &mut history.followed {
        followed.cluster_id = tidy(&followed.cluster_id);
    }
    history.verdict = history.verdict.map(|verdict| pb::MirrorVerdict {
        cause: tidy(&verdict.cause),
        found_at_ms: verdict.found_at_ms,
        only_standby: first(&verdict.only_standby, VERDICT_LINES_MAX),
        only_source: first(&verdict.only_source, VERDICT_LINES_MAX),
        unknown: first(&verdict.unknown, VERDICT_LINES_MAX),
        topics_ahead: first(&verdict.topics_ahead, TOPICS_AHEAD_MAX),
    });
    history
}

/// Cuts a copier's text, and escapes the characters that would control an operator's terminal.
fn tidy(text: &str) -> String {
    let mut tidy = flowstone_basics::text::printable(text);
    tidy.truncate(tidy.floor_char_boundary(TEXT_BYTES_MAX));
    tidy
}
