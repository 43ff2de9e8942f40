//! Searches and erases the topics, and writes the report. A dry run takes the same steps.

use std::time::Duration;

use flowstone_client::{Error, Result};
use flowstone_protocol::ErrorCode as Code;
use futures::FutureExt;
use tokio::time::{Instant, sleep};

use super::{Eraser, LOOK_EVERY};
use crate::calls::{error, several, work_on_each};
use crate::deleted::Deleted;
use crate::evidence::Ends;
use crate::places;
use crate::report::{Report, TopicReport};
use crate::scope::Topic;
use crate::search::{Search, Wanted};

/// Time for which a dead-letter topic waits until the queues have dropped the erased jobs.
const QUEUES_WAIT_MAX: Duration = Duration::from_secs(20);

/// What has become of one topic.
struct TopicRun {
    search: Search,
    /// Some partitions may have begun although another one has failed.
    begun: Ends,
    error: Option<Error>,
    /// Names the copies that the search does not cover.
    unsearched: Vec<String>,
}

impl Eraser {
    pub(super) async fn run(&mut self, dry_run: bool) -> Report {
        let mut report = Report::new(dry_run, self.key_file.clone());
        report.warnings.extend_from_slice(&self.scope.warnings);

        // Deleted topics come first. After a crash in between, none can come back with a key that counts as erased.
        let deleted = Deleted::mark(&self.client, &self.scope, dry_run).await;
        report.warnings.extend(deleted.warnings());

        // A dead-letter topic is erased after its sources, so that no erased job arrives there later.
        let topics = self.scope.topics.clone();
        let groups = Vec::from_iter(topics.chunk_by(|_, next| dry_run || next.sources.is_empty()));
        for independent in groups {
            self.run_topics(independent, &deleted, &mut report).await;
        }
        for name in self.scope.gone.clone() {
            self.run_gone_topic(&name, &deleted, &mut report).await;
        }
        for name in &self.scope.deleted {
            if let Some(error) = deleted.error(name) {
                report.topics.push(TopicReport::unsearched(name, Some(error)));
            }
        }
        for (pattern, error) in &self.scope.failed_patterns {
            report.topics.push(TopicReport::unsearched(pattern, Some(error.clone())));
        }

        report.add_up(&self.keys);
        report
    }

    /// Erases topics side by side, and adds them to `report` in their order.
    async fn run_topics(&mut self, topics: &[Topic], deleted: &Deleted, report: &mut Report) {
        let searches = Vec::from_iter(topics.iter().map(|topic| self.searches.remove(&topic.name)));
        let mut jobs = Vec::new();
        for (topic, search) in topics.iter().zip(searches) {
            jobs.push(self.run_topic(topic, search, deleted, report.dry_run).boxed());
        }
        let runs = work_on_each(jobs).await;

        for (topic, TopicRun { search, begun, error, unsearched }) in topics.iter().zip(runs) {
            let name = &topic.name;
            report.warnings.extend(search.foreign_letters());
            report.doubts.extend(search.undecoded());
            report.doubts.extend(search.similar());
            report.add_new_warnings(unsearched);

            if !begun.is_empty() {
                self.begun.entry(name.clone()).or_default().extend(begun);
            }
            let found = search.found();
            if report.dry_run {
                self.searches.insert(name.clone(), search);
            } else {
                self.note_outcome(name, error.as_ref());
            }
            let dead_letters_of = topic.sources.clone();
            report.topics.push(TopicReport { topic: name.clone(), dead_letters_of, found, error, is_searched: true });
        }
    }

    /// Erases one topic. It goes on from an earlier `search`, if there is one.
    async fn run_topic(&self, topic: &Topic, search: Option<Search>, deleted: &Deleted, dry_run: bool) -> TopicRun {
        let name = &topic.name;
        let mut search = match search {
            Some(search) => search,
            None => self.new_search(topic).await,
        };
        let late_letters = if dry_run { None } else { self.wait_for_queues(topic).await.err() };
        let mut begun = Ends::new();
        let failure = match self.finish_search(topic, &mut search).await {
            Ok(()) => erase_partitions(&search, dry_run, &mut begun).await.err(),
            Err(error) => Some(error),
        };

        // A topic shows one error, the one that leaves the most records.
        let failure = failure.map(|error| deleted.explain(name, error));
        let error = failure.or_else(|| search.gap()).or(late_letters).or_else(|| deleted.error(name));

        let mut unsearched = Vec::new();
        if error.is_none() && search.found().is_empty() {
            let keys: Vec<_> = self.keys.iter().map(|key| key.bytes.clone()).collect();
            unsearched = places::unsearched(&self.client, name, &keys, dry_run).await;
        }
        TopicRun { search, begun, error, unsearched }
    }

    /// Orders the mirrors of a gone topic to erase the keys, and adds the topic to `report`. Nothing can be searched.
    async fn run_gone_topic(&mut self, name: &str, deleted: &Deleted, report: &mut Report) {
        let topic = Topic { name: name.to_owned(), is_named: true, sources: Vec::new() };
        let search = self.new_search(&topic).await;
        let keys = search.predicted_bytes(&search.wanted());
        let ordered = self.client.mirrors().erasing().order(name, &keys, report.dry_run).await;

        if ordered.is_ok() {
            let erases = if report.dry_run { "would erase" } else { "erases" };
            report.warnings.push(format!(
                "topic {name} is gone from this cluster, but a mirror has a copy; its copier {erases} the keys there \
                 in their usual encodings, and `--status` shows when"
            ));
        }

        let error = ordered.err().or_else(|| deleted.error(name));
        if !report.dry_run {
            self.note_outcome(name, error.as_ref());
        }
        report.topics.push(TopicReport::unsearched(name, error));
    }

    fn note_outcome(&mut self, topic: &str, error: Option<&Error>) {
        match error {
            Some(error) => self.failed.insert(topic.to_owned(), error.clone()),
            None => self.failed.remove(topic),
        };
    }

    /// Waits until no dead letter of an erased job can be on its way to `topic`. Fails if one still can.
    async fn wait_for_queues(&self, topic: &Topic) -> Result<()> {
        let deadline = Instant::now() + QUEUES_WAIT_MAX;
        for source in &topic.sources {
            while self.may_serve_erased_jobs(source).await {
                if Instant::now() >= deadline {
                    let message = format!("a dead letter of {source} may still be on its way here; erase again");
                    return Err(error(Code::TimedOut, message));
                }
                sleep(LOOK_EVERY).await;
            }
        }
        Ok(())
    }

    async fn may_serve_erased_jobs(&self, topic: &str) -> bool {
        if !self.begun.contains_key(topic) {
            return false;
        }
        match self.evidence(topic).await {
            Ok(evidence) => evidence.is_served,
            Err(_) => true,
        }
    }
}

/// Erases in every partition, even if one of them fails. Adds the erasures that have begun to `ends`.
async fn erase_partitions(search: &Search, dry_run: bool, ends: &mut Ends) -> Result<()> {
    let wanted = search.wanted();
    let mut ends_by_partition = vec![Ends::new(); search.partitions.len()];

    let mut calls = Vec::new();
    for (partition, ends) in (0..).zip(&mut ends_by_partition) {
        calls.push(erase_partition(search, &wanted, partition, dry_run, ends).boxed());
    }
    let results = several(calls).await;

    ends.extend(ends_by_partition.into_iter().flatten());
    results.into_iter().collect()
}

async fn erase_partition(
    search: &Search,
    wanted: &Wanted,
    partition: i32,
    dry_run: bool,
    ends: &mut Ends,
) -> Result<()> {
    let mut result = Ok(());
    for call in search.erase_calls(wanted, partition, dry_run) {
        let answers = search.topic.call_leader(partition, &call.request).await?.keys;

        // A mirror refuses single keys, and still erases the others.
        if let Some(refusal) = answers.iter().find_map(|answer| answer.error.as_ref()) {
            result = Err(error(Code::TopicReadOnly, refusal.message.clone()));
        }
        for named in call.named {
            if let Some(answer) = answers.get(named.position).filter(|answer| answer.end > 0) {
                ends.insert((partition, named.key), answer.end);
            }
        }
    }
    result
}
