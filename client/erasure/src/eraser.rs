//! An erasure over all topics of a request.
//!
//! | module | job |
//! |---|---|
//! | `erasing` | searches and erases the topics, and writes the report |
//! | `checking` | asks how far the erasures have got, and writes the receipt |

mod checking;
mod erasing;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_client::{Client, Error, Result};
use flowstone_protocol::ErrorCode as Code;
use flowstone_registry::Registry;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

use crate::calls::error;
use crate::evidence::{Ends, Evidence, had_records};
use crate::key::Key;
use crate::key_file::Account;
use crate::places;
use crate::receipt::Receipt;
use crate::report::Report;
use crate::request::Request;
use crate::scope::{Scope, Topic};
use crate::search::Search;

const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Erases the keys of one [`Request`]. Every call needs the permission `delete` on each topic, and for keys that are
/// given as text also `read`.
#[derive(Debug)]
pub struct Eraser {
    client: Client,
    registry: Registry,
    keys: Arc<[Key]>,
    key_file: Option<Account>,
    scope: Scope,
    /// By topic: the search of [`Self::find`], from which an erasure goes on.
    searches: BTreeMap<String, Search>,
    /// By topic: the erasures that this eraser has begun.
    begun: BTreeMap<String, Ends>,
    /// By topic: why its last erasure has failed.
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
            Ok(Self {
                client: client.clone(),
                registry: request.registry.unwrap_or_else(|| Registry::of(client)),
                keys: request.keys.into(),
                key_file: request.key_file,
                scope,
                searches: BTreeMap::new(),
                begun: BTreeMap::new(),
                failed: BTreeMap::new(),
            })
        })
    }

    /// Counts the keys' records in every partition, checks that they can be erased, and changes nothing. The brokers
    /// read each topic in full.
    #[inline(never)]
    pub fn find(&mut self) -> BoxFuture<'_, Report> {
        Box::pin(self.run(true))
    }

    /// Erases the keys' records for good. After [`find`](Self::find), it searches only the newer records. If a topic
    /// has an [`error`](crate::TopicReport::error), remove its cause and erase again.
    #[inline(never)]
    pub fn erase(&mut self) -> BoxFuture<'_, Report> {
        Box::pin(self.run(false))
    }

    /// Waits without a limit until every replica and the archive have removed the erased records, and so has each
    /// table whose writer runs. Calls `show` with a text that says what it waits for.
    pub async fn wait(&self, mut show: impl FnMut(&str) + Send) {
        for Topic { name, .. } in &self.scope.topics {
            let was_refused = self.failed.contains_key(name) && !self.begun.contains_key(name);
            if was_refused {
                continue;
            }

            loop {
                let asked_at = Instant::now();
                match self.awaited(name).await {
                    Ok(Some(awaited)) => show(&format!("{name}: {awaited}")),
                    Err(error) if error.is_retriable() && !error.is_not_found() => show("the cluster"),
                    _ => break,
                }
                // Brokers that answer slowly are asked less often.
                sleep(LOOK_EVERY.max(asked_at.elapsed())).await;
            }
        }
    }

    /// Says what is still removing the records of `topic`.
    async fn awaited(&self, topic: &str) -> Result<Option<String>> {
        let evidence = self.evidence(topic).await?;
        match evidence.awaited() {
            None => Ok(places::tables_of(&self.client, topic, &evidence).await.awaited),
            awaited => Ok(awaited),
        }
    }

    /// Returns the state of the keys' latest erasures. It reads no log, and so is cheap to repeat.
    #[inline(never)]
    pub fn status(&self) -> BoxFuture<'_, Receipt> {
        Box::pin(self.check(false))
    }

    /// Returns [`Receipt::had_records`] of the [`status`](Self::status), and asks only the replicas for it.
    #[inline(never)]
    pub fn had_records(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let answers = self.all_evidence().await;
            answers.iter().flatten().flat_map(|evidence| evidence.erasures.values()).any(had_records)
        })
    }

    /// Like [`status`](Self::status). Once the replicas are done, it also searches the topics for records that no
    /// erasure covers.
    #[inline(never)]
    pub fn receipt(&self) -> BoxFuture<'_, Receipt> {
        Box::pin(self.check(true))
    }

    async fn new_search(&self, topic: &Topic) -> Search {
        let calls = self.client.keys(&topic.name);
        Search::new(calls, &topic.sources, Arc::clone(&self.keys), self.registry.clone()).await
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
            let none = Ends::new();
            let begun = self.begun.get(topic).unwrap_or(&none);
            Evidence::of(&self.client.keys(topic), &self.keys, begun).await
        })
    }
}
