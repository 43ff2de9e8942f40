//! Tells the destination and the operator how far the copier has come.

use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::{Error, Timestamp, TopicId, pb};

use crate::context::{Context, Purpose};
use crate::problems::Until;
use crate::requests::{Note, REQUEST_BYTES, Request};
use crate::stop::Stop;
use crate::time::Clock;
use crate::topics::{MirrorTopic, Standing, Topics};

/// Number of problems that the destination keeps.
const PROBLEMS_MAX: usize = 20;
/// Most partitions in one entry of a topic. A larger topic has several entries.
const PARTITIONS_MAX: usize = 250;
/// More than a topic or a partition needs in a report, apart from its text.
const ENTRY_BYTES: usize = 50;

#[derive(Debug, Default)]
pub(crate) struct Reports {
    pub(crate) due: Duration,
    unanswered: usize,
}

impl Reports {
    /// Makes the next report due at once.
    pub(crate) fn hurry(&mut self) {
        self.due = Duration::ZERO;
    }

    /// Returns whether all reports are answered, and none was hurried since.
    pub(crate) fn is_idle(&self) -> bool {
        self.unanswered == 0 && self.due > Duration::ZERO
    }

    /// Tells the operator of each new stop, and sends a report if one is due.
    pub(crate) fn poll(&mut self, cx: &mut Context, topics: &mut Topics) {
        for topic in topics.mirrored.values_mut().filter(|topic| topic.standing != Standing::Promoted) {
            let of_topic = topic.stopped();
            for (index, partition) in topic.partitions.iter_mut().enumerate() {
                partition.copy.pass_mark();
                let name = &topic.name;
                let own = partition.copy.stopped();
                let is_stopped = of_topic.is_some() || own.is_some();
                if std::mem::replace(&mut partition.is_stop_noted, is_stopped) || !is_stopped {
                    continue;
                }
                self.hurry();
                match (&of_topic, own) {
                    (Some(why), _) if index == 0 => cx.note(Note::Problem(format!("topic {name} is stopped: {why}"))),
                    (None, Some(why)) => cx.note(Note::Problem(format!("{name}/{index} is stopped: {why}"))),
                    _ => {}
                }
            }
        }
        if self.unanswered > 0 || cx.now < self.due {
            return;
        }
        // Reports follow the rounds. Only if those are held back does this time come.
        self.due = cx.now + cx.settings.round_interval * 6 / 5;
        for (topics, points) in split(cx, topics) {
            let problems = problems(cx);
            let request =
                pb::ReportMirrorRequest { mirror: cx.job.name.clone(), topics, problems, ..Default::default() };
            cx.ask(Purpose::Report(points), Request::Report(request));
            self.unanswered += 1;
        }
    }

    pub(crate) fn answered(
        &mut self,
        cx: &mut Context,
        topics: &mut Topics,
        (asked, points): (Duration, Vec<(TopicId, Timestamp)>),
        answer: Result<pb::ReportMirrorResponse, Error>,
    ) {
        self.unanswered -= 1;
        match answer {
            Ok(response) => cx.clock = Clock { read: response.clock_ms.into(), asked, answered: cx.now },
            Err(error) => return cx.problem(Until::Round, format!("cannot use the destination: {error}")),
        }
        for (id, point) in points {
            if let Some(topic) = topics.mirrored.get_mut(&id) {
                topic.synced_at.take_if(|synced_at| *synced_at == point);
            }
        }
    }
}

/// Returns the problems for a report.
pub(crate) fn problems(cx: &Context) -> Vec<String> {
    cx.problems.present().take(PROBLEMS_MAX).map(str::to_owned).collect()
}

/// The topics of one request, and the recovery points among them.
type Part = (Vec<pb::MirrorTopicReport>, Vec<(TopicId, Timestamp)>);

/// Returns the reports of all topics, in parts that each fit into a request.
fn split(cx: &Context, topics: &Topics) -> Vec<Part> {
    let mut parts = Vec::<Part>::new();
    let mut bytes = REQUEST_BYTES;
    for (id, topic) in topics.live() {
        let mut report = of_topic(cx, id, topic);
        let mut rest = std::mem::take(&mut report.partitions);
        loop {
            let partitions = rest.split_off(rest.len().saturating_sub(PARTITIONS_MAX));
            if bytes >= REQUEST_BYTES {
                parts.push(Part::default());
                bytes = 0;
            }
            bytes +=
                ENTRY_BYTES + partitions.iter().map(|partition| ENTRY_BYTES + partition.stopped.len()).sum::<usize>();
            let last = parts.len() - 1;
            parts[last].0.push(pb::MirrorTopicReport { partitions, ..report.clone() });
            parts[last].1.extend(topic.synced_at.map(|point| (id, point)));
            if rest.is_empty() {
                break;
            }
        }
    }
    parts
}

fn of_topic(cx: &Context, id: TopicId, topic: &MirrorTopic) -> pb::MirrorTopicReport {
    let is_copied = matches!(topic.standing, Standing::Copied(_));
    let partitions = topic.partitions.iter().enumerate().filter_map(|(index, partition)| {
        let copy = &partition.copy;
        let stopped = topic.stop_of(partition);
        // A partition that the source lacks has nothing to copy.
        let lag = if is_copied && partition.source.is_none() {
            Some(0)
        } else {
            copy.lag(cx.now, &cx.settings).filter(|_| is_copied && !copy.needs_keys())
        };
        // What an earlier copier has reported stays until this one knows better.
        (lag.is_some() || stopped.is_some()).then(|| pb::MirrorPartition {
            partition: index as i32,
            lag_offsets: lag.unwrap_or(-1),
            stopped_for_good: copy.stopped().is_some_and(Stop::is_for_good),
            stopped: copy
                .stopped()
                .filter(|stop| stop.is_for_good())
                .map(Stop::to_string)
                .or(stopped)
                .unwrap_or_default(),
            skipped_offsets: copy.skipped(),
            lost: Vec::new(),
            source_end_offset: lag.zip(copy.committed()).map_or(0, |(lag, end)| end.get().saturating_add(lag)),
            offsets_before_start: copy.offsets_before_start().filter(|_| is_copied),
        })
    });
    let read = topic.partitions.iter().filter(|partition| partition.source.is_some());
    let synced_at_ms = topic.synced_at.unwrap_or_default().get();
    pb::MirrorTopicReport {
        topic_id: Bytes::copy_from_slice(&id.to_bytes()),
        synced_at_ms: if topic.is_synced_alone { 0 } else { synced_at_ms },
        synced_alone_at_ms: if topic.is_synced_alone { synced_at_ms } else { 0 },
        passed_at_ms: 0,
        caught_up_at_ms: read.map(|partition| partition.copy.caught_up_at().get()).min().unwrap_or_default(),
        partitions: partitions.collect(),
    }
}
