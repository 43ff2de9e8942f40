//! The steps of an erasure over all of its topics: search, erase, wait, and write the receipt.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_client::keys::ErasureState;
use flowstone_client::{Client, Error, ErrorCode, Result};
use flowstone_notation::moment::now_ms;
use flowstone_protocol::ErrorCode as Code;
use flowstone_registry::Registry;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::calls::{self, error, several};
use crate::deleted::Deleted;
use crate::evidence::{Ends, Evidence, had_records};
use crate::key::Key;
use crate::places;
use crate::receipt::{Place, Receipt, Replica, TopicReceipt};
use crate::report::{Outcome, Report, TopicReport};
use crate::request::Request;
use crate::scope::{Scope, Topic, no_match};
use crate::search::{Search, Wanted};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Time for which a dead-letter topic waits until the queues have dropped the erased jobs.
const QUEUES_WAIT_MAX: Duration = Duration::from_secs(20);

/// Erases the keys of one [`Request`]. Every call needs the permission `delete` on each topic. Keys in an unusual
/// encoding are found only with `read`.
#[derive(Debug)]
pub struct Eraser {
    client: Client,
    registry: Registry,
    keys: Arc<[Key]>,
    scope: Scope,
    /// The searches of [`Self::find`], from which an erasure goes on. These three maps are by topic.
    searches: BTreeMap<String, Search>,
    /// The erasures that this eraser has begun.
    begun: BTreeMap<String, Ends>,
    /// Why its last erasure has failed.
    failed: BTreeMap<String, Error>,
}

impl Eraser {
    /// Looks up the topics of `request`, and changes nothing.
    ///
    /// # Errors
    /// `INVALID_REQUEST` without a topic or a key, or with too many keys; `INVALID_PATTERN`; `TIMED_OUT`.
    #[inline(never)]
    pub fn open(client: &Client, request: Request) -> BoxFuture<'_, Result<Self>> {
        Box::pin(async move {
            if request.topics.is_empty() || !(1..=Request::KEYS_MAX).contains(&request.keys.len()) {
                let message = format!("an erasure takes at least one topic, and 1 to {} keys", Request::KEYS_MAX);
                return Err(error(Code::InvalidRequest, message));
            }
            let scope = Scope::of(client, &request).await?;
            let registry = request.registry.unwrap_or_else(|| Registry::of(client));
            let (searches, begun, failed) = Default::default();
            Ok(Self { client: client.clone(), registry, keys: request.keys.into(), scope, searches, begun, failed })
        })
    }

    /// Counts the keys' records in every partition, checks that they can be erased, and changes nothing. The brokers
    /// read each topic in full.
    #[inline(never)]
    pub fn find(&mut self) -> BoxFuture<'_, Report> {
        Box::pin(self.run(true))
    }

    /// Erases the keys' records for good. After [`find`](Self::find), it searches only the newer records. If a topic
    /// has an [`error`](TopicReport::error), remove its cause and erase again.
    #[inline(never)]
    pub fn erase(&mut self) -> BoxFuture<'_, Report> {
        Box::pin(self.run(false))
    }

    /// Waits without a limit until every replica and the archive have removed the erased records. `show` is told what
    /// is awaited.
    pub async fn wait(&self, mut show: impl FnMut(&str) + Send) {
        for Topic { name, .. } in &self.scope.topics {
            if self.failed.contains_key(name) && !self.begun.contains_key(name) {
                continue;
            }
            loop {
                let asked_at = Instant::now();
                match self.evidence(name).await.map(|evidence| evidence.awaited()) {
                    Ok(Some(awaited)) => show(&format!("{name}: {awaited}")),
                    Err(error) if error.is_retriable() && !error.is_not_found() => show("the cluster"),
                    _ => break,
                }
                sleep(LOOK_EVERY.max(asked_at.elapsed())).await;
            }
        }
    }

    /// Returns the state of the keys' latest erasures. It reads no log, and so is cheap to repeat.
    #[inline(never)]
    pub fn status(&self) -> BoxFuture<'_, Receipt> {
        Box::pin(self.check(false))
    }

    /// Like [`status`](Self::status). Once the replicas are done, it also searches the topics for records that no
    /// erasure covers.
    #[inline(never)]
    pub fn receipt(&self) -> BoxFuture<'_, Receipt> {
        Box::pin(self.check(true))
    }

    async fn run(&mut self, dry_run: bool) -> Report {
        let (mut topics, mut doubts, mut warnings) = (Vec::new(), Vec::new(), self.scope.warnings.clone());
        let deleted = Deleted::mark(&self.client, &self.scope, dry_run).await;
        warnings.extend(deleted.warnings(&self.scope));
        for topic in &self.scope.topics {
            let name = topic.name.clone();
            let mut search = match self.searches.remove(&name) {
                Some(search) => search,
                None => self.search(topic).await,
            };
            let late = if dry_run { None } else { self.wait_for_queues(topic).await };
            let mut ends = Ends::new();
            let mut error = match self.finish_search(topic, &mut search).await {
                Ok(()) => erase_topic(&search, dry_run, &mut ends).await.err(),
                Err(error) => Some(error),
            };
            warnings.extend(search.foreign_letters());
            if !dry_run && error.is_none() && ends.is_empty() {
                error = self.leave_status(topic).await.err();
            }
            warnings.extend(search.limitation().filter(|_| error.is_none()));
            doubts.extend(search.undecoded().into_iter().chain(search.similar()));
            let error = error.map(|error| deleted.explain(&name, error)).or_else(|| search.gap());
            let error = error.or(late).or_else(|| deleted.error(&name));
            let found = search.found();
            if found.is_empty() && error.is_none() {
                let mut unsearched = places::unsearched(&self.client, &name).await;
                unsearched.retain(|warning| !warnings.contains(warning));
                warnings.extend(unsearched);
            }
            if !ends.is_empty() {
                self.begun.entry(name.clone()).or_default().extend(ends);
            }
            match &error {
                _ if dry_run => _ = self.searches.insert(name.clone(), search),
                Some(error) => _ = self.failed.insert(name.clone(), error.clone()),
                None => _ = self.failed.remove(&name),
            }
            topics.push(TopicReport { topic: name, dead_letters_of: topic.sources.clone(), found, error });
        }
        for topic in self.scope.deleted.iter().cloned() {
            if let Some(error) = deleted.error(&topic) {
                topics.push(TopicReport { topic, dead_letters_of: Vec::new(), found: Vec::new(), error: Some(error) });
            }
        }
        for topic in self.scope.unmatched.iter().cloned() {
            topics.push(TopicReport { topic, dead_letters_of: Vec::new(), found: Vec::new(), error: Some(no_match()) });
        }
        let found: HashSet<&[u8]> = topics.iter().flat_map(|it| &it.found).map(|it| &it.key.bytes[..]).collect();
        let not_found = self.keys.iter().filter(|key| !found.contains(&key.bytes[..])).cloned().collect();
        let had_records = !found.is_empty();
        let result = match (had_records, dry_run) {
            _ if topics.iter().any(|topic| topic.error.is_some()) => Outcome::Incomplete,
            (false, _) => Outcome::NotFound,
            (true, true) => Outcome::Found,
            (true, false) => Outcome::Erasing,
        };
        Report { result, had_records, dry_run, topics, not_found, doubts, warnings }
    }

    /// Records the erasure of one key from one indexed topic, although it has found nothing. Scripts for release 0.3
    /// wait until the status of such an erasure is done.
    async fn leave_status(&self, topic: &Topic) -> Result<()> {
        let is_only = self.scope.topics.iter().all(|it| it.sources.is_empty() == (it.name == topic.name));
        if self.keys.len() > 1 || !is_only || !self.evidence(&topic.name).await?.erasures.is_empty() {
            return Ok(());
        }
        match self.client.keys(&topic.name).erase(self.keys[0].given.clone()).await {
            Err(error) if error.code() == ErrorCode::InvalidConfig => Ok(()),
            erased => erased.map(drop),
        }
    }

    async fn search(&self, topic: &Topic) -> Search {
        Search::new(self.client.keys(&topic.name), &topic.sources, Arc::clone(&self.keys), self.registry.clone()).await
    }

    async fn finish_search(&self, topic: &Topic, search: &mut Search) -> Result<()> {
        search.go_on().await?;
        if !topic.is_named {
            search.leave_foreign_letters(&self.client, &self.scope.origins).await;
        }
        Ok(())
    }

    #[inline(never)]
    fn evidence<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Result<Evidence>> {
        Box::pin(async move {
            Evidence::of(&self.client.keys(topic), &self.keys, self.begun.get(topic).unwrap_or(&Ends::new())).await
        })
    }

    /// Waits until no dead letter of an erased job can be on its way to `topic`. Returns an error if one still can.
    async fn wait_for_queues(&self, topic: &Topic) -> Option<Error> {
        let deadline = Instant::now() + QUEUES_WAIT_MAX;
        for source in &topic.sources {
            while self.begun.contains_key(source) && !self.evidence(source).await.is_ok_and(|it| !it.is_served) {
                if Instant::now() >= deadline {
                    let message = format!("a dead letter of {source} may still be on its way here; erase again");
                    return Some(error(Code::TimedOut, message));
                }
                sleep(LOOK_EVERY).await;
            }
        }
        None
    }

    async fn check(&self, searches: bool) -> Receipt {
        let mut receipt = Receipt::new(self.client.cluster_id(), now_ms(), &self.keys);
        receipt.warnings.clone_from(&self.scope.warnings);
        let asking = self.scope.topics.iter().map(|topic| self.evidence(&topic.name)).collect();
        let all = several(asking).await;
        // After the replicas, so that a topic which is deleted meanwhile is listed.
        let deleted = Deleted::mark(&self.client, &self.scope, true).await;
        let searches = searches
            && all.iter().flatten().all(|it| it.awaited().is_none())
            && all.iter().flatten().any(|it| !it.erasures.is_empty());
        for (topic, evidence) in self.scope.topics.iter().zip(all) {
            let counts = match evidence {
                Ok(evidence) => self.check_topic(topic, evidence, searches, &mut receipt).await,
                Err(error) => Err(deleted.explain(&topic.name, error)),
            };
            let (missed_records, newer_records) = counts.as_ref().ok().copied().flatten().unzip();
            let error = self.failed.get(&topic.name).cloned().or(counts.err());
            receipt.topics.push(TopicReceipt { topic: topic.name.clone(), missed_records, newer_records, error });
        }
        for topic in self.scope.unmatched.iter().cloned() {
            let error = Some(no_match());
            receipt.topics.push(TopicReceipt { topic, missed_records: None, newer_records: None, error });
        }
        receipt.places.extend(deleted.places());
        places::add_unreached(&self.scope, &mut receipt);
        receipt.add_up();
        receipt
    }

    /// Adds a topic's replicas and places. Returns the numbers of its missed and newer records, if it `searches`.
    async fn check_topic(
        &self,
        topic: &Topic,
        evidence: Evidence,
        searches: bool,
        receipt: &mut Receipt,
    ) -> Result<Option<(u64, u64)>> {
        let name = &topic.name;
        for ((_, key), erasure) in &evidence.erasures {
            let (key, records) = (&mut receipt.keys[*key], erasure.records);
            key.had_records |= had_records(erasure);
            key.erased_records = key.erased_records.zip(records).map(|(sum, records)| sum + records);
            key.erased_at_ms = key.erased_at_ms.max(erasure.begun_at);
            receipt.tombstone_until_ms = receipt.tombstone_until_ms.max(erasure.tombstone_until);
        }
        receipt
            .replicas
            .extend(evidence.replicas.values().map(|it| Replica { topic: name.clone(), state: it.clone() }));
        places::add_copies(&self.client, &self.scope, name, &evidence, receipt).await;
        places::add_tables(&self.client, name, receipt).await;
        if !searches {
            return Ok(None);
        }
        let mut search = self.search(topic).await;
        self.finish_search(topic, &mut search).await?;
        receipt.warnings.extend(search.foreign_letters());
        search.gap().map_or(Ok(()), Err)?;
        receipt.warnings.extend(search.limitation());
        if search.similar().is_some() {
            receipt.warnings.push(format!("{name} keeps keys that are similar to a named one; a dry run shows one"));
        }
        if let Some(detail) = search.undecoded() {
            receipt.places.push(Place::new(name, "unknown", "keys", ErasureState::Unknown, detail));
        }
        evidence.missed_and_newer(&search).await.map(Some)
    }
}

/// Erases in every partition, even if one of them fails.
async fn erase_topic(search: &Search, dry_run: bool, ends: &mut Ends) -> Result<()> {
    let wanted = search.wanted();
    let mut begun = vec![Ends::new(); search.partitions.len()];
    let erasing =
        (0..).zip(&mut begun).map(|(it, ends)| erase_partition(search, &wanted, it, dry_run, ends).boxed()).collect();
    let results = several(erasing).await;
    ends.extend(begun.into_iter().flatten());
    results.into_iter().collect()
}

async fn erase_partition(
    search: &Search,
    wanted: &Wanted,
    partition: i32,
    dry_run: bool,
    ends: &mut Ends,
) -> Result<()> {
    let searched = &search.partitions[partition as usize];
    let erased: Vec<usize> = (0..search.keys.len()).filter(|key| searched.erases(*key)).collect();
    let mut indexes = erased.into_iter();
    let mut result = Ok(());
    for request in search.requests(wanted, partition, dry_run) {
        let answers = calls::erase(&search.topic, &request).await?;
        if let Some(refusal) = answers.iter().find_map(|answer| answer.error.as_ref()) {
            result = Err(error(Code::TopicReadOnly, refusal.message.clone()));
        }
        let named = request.keys.iter().zip(answers).filter(|(key, _)| key.form_of.is_none());
        let named = named.zip(&mut indexes).map(|((_, answer), index)| ((partition, index), answer.end));
        ends.extend(named.filter(|(_, end)| *end > 0));
    }
    result
}
