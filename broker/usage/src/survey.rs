//! Asks all brokers for their recent figures and the leader of `__usage` for the stored ones, and says what is missing.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use bytes::Bytes;
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::clock::now;
use flowstone_broker_node::cluster::broker_calls::{BrokerCall, Running, Runs};
use flowstone_broker_node::cluster::feature_calls;
use flowstone_broker_node::groups::calls::progress::subscribed_topics;
use flowstone_broker_node::node::Node;
use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicId, pb};
use flowstone_usage::{DAY_MS, Detail, Figures, Question, Row, Span, Summary, known_since};
use futures::future::join_all;

use crate::broker_calls::{AppendPeriod, AskRecent, AskStored, Recent, TopicSize};
use crate::{TopicUsage, stored};

/// The longest window: the time for which `__usage` keeps its records.
pub(crate) const WINDOW_DAYS_MAX: i64 = 90;
/// Time for which a broker's answer is awaited.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Time for which the sums of `__usage` are awaited.
const SCAN_MAX: Duration = Duration::from_secs(20);
/// How far a broker's clock may be behind that of the broker that asks. Its latest uses seem older by that time.
const BEHIND_MS_MAX: i64 = 600_000;

/// What the cluster knows about a question.
pub(crate) struct Survey {
    pub(crate) rows: Vec<Row>,
    pub(crate) spans: Vec<Span>,
    pub(crate) groups: Vec<pb::TopicReaderGroup>,
    pub(crate) sizes: Vec<TopicSize>,
    pub(crate) coverage: pb::UsageCoverage,
    /// Whether all brokers have answered, their clocks agree, and `__usage` was read.
    pub(crate) has_all_sources: bool,
}

/// Returns a question about the last `window_ms`, or about `default_days` if that is 0.
pub(crate) fn question(detail: Detail, window_ms: i64, default_days: i64) -> Result<Question, Error> {
    if !(0..=WINDOW_DAYS_MAX * DAY_MS).contains(&window_ms) {
        let text =
            format!("the cluster knows the use of its topics for {WINDOW_DAYS_MAX} days; ask for at most that time");
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    let (now_ms, window_ms) = (now().get(), if window_ms == 0 { default_days * DAY_MS } else { window_ms });
    Ok(Question { from_ms: now_ms - window_ms, now_ms, detail: detail.into(), ..Question::default() })
}

pub(crate) async fn survey(node: &Node, mut question: Question) -> Survey {
    let (answers, mut coverage) = ask_all(node, &AskRecent(question.clone())).await;
    let (mut summary, mut groups, mut sizes) = (Summary::new(question.clone()), Vec::new(), Vec::new());
    for (broker, recent) in answers {
        if recent.figures.spans.last().is_some_and(|open| open.to_ms < question.now_ms - BEHIND_MS_MAX) {
            coverage.doubts.push(format!("the clock of broker {broker} is behind that of broker {}", node.id));
        }
        question.summed_from.extend(recent.figures.spans.first());
        summary.merge(recent.figures);
        groups.extend(recent.groups);
        sizes.extend(recent.sizes);
    }
    let (from_ms, to_ms) = (question.from_ms, question.now_ms);
    // Asked last, because a period leaves its broker's memory once it is stored.
    if stored::partition(node).is_some() {
        let asked = async { feature_calls::call(node, stored::leader(node)?, &AskStored(question), SCAN_MAX).await };
        match asked.await {
            Ok(figures) => summary.merge(figures),
            Err(error) => coverage.doubts.push(format!("the topic `__usage` cannot be read: {}", error.message)),
        }
    }
    let figures = summary.finish();
    let (known_since_ms, has_all_sources) =
        (known_since(&figures.spans, &figures.ended_runs, to_ms).max(from_ms), coverage.doubts.is_empty());
    if has_all_sources && known_since_ms > from_ms {
        let text = "a part of the time is not known: the cluster is new, upgraded or restored, a broker has stopped \
                    without storing its figures, or a clock has jumped";
        coverage.doubts.push(text.to_owned());
    }
    let coverage = pb::UsageCoverage { from_ms, to_ms, known_since_ms, ..coverage };
    Survey { rows: figures.rows, spans: figures.spans, groups, sizes, coverage, has_all_sources }
}

/// Sends `call` to each broker. Returns the answers, and a coverage that names the other brokers.
pub(crate) async fn ask_all<C: BrokerCall>(node: &Node, call: &C) -> (Vec<(BrokerId, C::Response)>, pb::UsageCoverage) {
    let brokers = node.table.with(|table| Vec::from_iter(table.brokers().map(|broker| broker.id)));
    let asked = Vec::from_iter(brokers.iter().map(|broker| feature_calls::call(node, *broker, call, ANSWER_MAX)));
    let (mut answers, mut coverage) = (Vec::new(), pb::UsageCoverage::default());
    let results = join_all(asked).await;
    for (broker, result) in brokers.into_iter().zip(results) {
        match result {
            Ok(answer) => answers.push((broker, answer)),
            Err(_) => {
                coverage.silent_broker_ids.push(broker.get());
                coverage.doubts.push(format!("broker {broker} does not answer"));
            }
        }
    }
    (answers, coverage)
}

impl Runs<AskRecent> for TopicUsage {
    fn run<'a>(&'a self, _caller: &'a Caller, AskRecent(question): AskRecent) -> Running<'a, AskRecent> {
        Box::pin(async move {
            let groups = groups_here(&self.node, &question.topic_ids);
            let sizes = if question.detail() == Detail::Users { sizes_here(&self.node) } else { Vec::new() };
            let rows = if question.detail() == Detail::Topics { subscriptions_here(&self.node) } else { Vec::new() };
            let mut summary = Summary::new(question);
            summary.merge(Figures { rows, ..Figures::default() });
            self.recorder.periods().into_iter().for_each(|period| summary.add(period));
            Ok(Recent { figures: summary.finish(), groups, sizes })
        })
    }
}

impl Runs<AskStored> for TopicUsage {
    fn run<'a>(&'a self, _caller: &'a Caller, AskStored(question): AskStored) -> Running<'a, AskStored> {
        Box::pin(async move {
            let _turn = self.scans.acquire().await.map_err(|_| Error::shutting_down())?;
            stored::sum(&self.node, question).await
        })
    }
}

impl Runs<AppendPeriod> for TopicUsage {
    fn run<'a>(&'a self, _caller: &'a Caller, AppendPeriod(period): AppendPeriod) -> Running<'a, AppendPeriod> {
        Box::pin(async move { stored::append(&self.node, &period).await })
    }
}

/// Returns the groups that this broker coordinates, and that read one of the topics.
fn groups_here(node: &Node, topic_ids: &[Bytes]) -> Vec<pb::TopicReaderGroup> {
    let wanted: HashSet<TopicId> = topic_ids.iter().filter_map(|id| TopicId::from_slice(id)).collect();
    let lag = node.groups.lag();
    let rows = lag.topics.iter().filter(|row| wanted.contains(&row.topic_id));
    rows.map(|row| pb::TopicReaderGroup { topic: row.topic.clone(), group: row.group.to_string(), lag: row.records })
        .collect()
}

/// Returns a present use of each topic that a member of a group wants. One that has paused its partitions fetches nothing.
fn subscriptions_here(node: &Node) -> Vec<Row> {
    let last_ms = now().get();
    let row = |topic: TopicId| Row { topic_id: Bytes::copy_from_slice(&topic.to_bytes()), last_ms, ..Row::default() };
    subscribed_topics(node).into_iter().map(row).collect()
}

fn sizes_here(node: &Node) -> Vec<TopicSize> {
    let mut sizes: BTreeMap<TopicId, TopicSize> = BTreeMap::new();
    for partition in node.replicas.open() {
        let status = partition.replica.status();
        let named = || TopicSize { topic: partition.topic.to_string(), ..TopicSize::default() };
        let size = sizes.entry(partition.tp.topic).or_insert_with(named);
        size.disk_bytes += status.size_bytes;
        size.archive_bytes.extend(status.archive.map(|archive| (partition.tp.partition.get(), archive.stored_bytes)));
    }
    sizes.into_values().collect()
}
