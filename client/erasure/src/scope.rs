//! Turns names and patterns into topics, and adds the dead-letter topics of their queues.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::security::AccessMode;
use flowstone_client::{Client, ErrorCode, Result};
use flowstone_notation::name_pattern;
use flowstone_protocol::{ErrorCode as Code, pb};

use crate::calls::error;
use crate::letters::Origins;
use crate::request::Request;

#[derive(Debug, Default)]
pub(crate) struct Scope {
    /// A dead-letter topic follows its sources.
    pub(crate) topics: Vec<Topic>,
    /// The patterns that match no topic.
    pub(crate) unmatched: Vec<String>,
    /// The names of deleted topics that a pattern matches, and that no living topic has.
    pub(crate) deleted: BTreeSet<String>,
    pub(crate) has_dead_letters: bool,
    /// The dead-letter topics that the request leaves out.
    pub(crate) left_out: BTreeSet<String>,
    pub(crate) origins: Origins,
    pub(crate) warnings: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct Topic {
    pub(crate) name: String,
    /// Whether the request names or matches it. If not, only the dead letters of the request's topics are erased.
    pub(crate) is_named: bool,
    /// The topics whose dead letters can arrive here, also by way of other dead-letter topics.
    pub(crate) sources: Vec<String>,
}

impl Scope {
    pub(crate) async fn of(client: &Client, request: &Request) -> Result<Self> {
        let mut scope = Self { has_dead_letters: request.has_dead_letters, ..Self::default() };
        let named = scope.named(client, &request.topics).await?;
        let mut sources: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        sources.extend(named.iter().cloned().zip(std::iter::repeat(BTreeSet::new())));
        let visible = visible_queues(client).await;
        let mut unvisited = named.clone();
        while let Some(topic) = unvisited.pop_first() {
            let mut inherited = sources[&topic].clone();
            inherited.insert(topic.clone());
            for letters in dead_letter_topics(client, &topic, &visible).await? {
                if !request.has_dead_letters && !named.contains(&letters) {
                    scope.left_out.insert(letters);
                    continue;
                }
                let known = sources.entry(letters.clone()).or_default();
                if !known.is_superset(&inherited) {
                    known.extend(inherited.clone());
                    unvisited.insert(letters);
                }
            }
        }
        scope.origins.own = sources.keys().cloned().collect();
        for (topic, letters) in visible.iter().filter(|(topic, _)| !sources.contains_key(topic)) {
            scope.origins.others.insert(topic.clone());
            for (name, of) in &sources {
                if (name == letters || of.contains(letters)) && !named.contains(letters) && !named.contains(name) {
                    scope.origins.shared.insert(name.clone());
                }
            }
        }
        for (name, of) in sources {
            scope.topics.push(Topic { is_named: named.contains(&name), name, sources: Vec::from_iter(of) });
        }
        scope.topics.sort_by_key(|topic| topic.sources.len());
        scope.deleted.retain(|name| scope.topics.iter().all(|topic| topic.name != *name));
        Ok(scope)
    }

    /// Returns whether the keys are erased in the topic `name`.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.topics.iter().any(|topic| topic.name == name)
    }

    async fn named(&mut self, client: &Client, arguments: &[String]) -> Result<BTreeSet<String>> {
        let (mut named, mut hidden) = (BTreeSet::new(), "tables whose consumer groups");
        for argument in arguments {
            let Some(pattern) = name_pattern::parse(argument).map_err(|why| error(Code::InvalidPattern, why))? else {
                named.insert(argument.clone());
                continue;
            };
            hidden = "topics and tables that";
            let mut topics = client.admin().list_topics().await?;
            topics.retain(|topic| pattern.is_match(&topic.name));
            self.unmatched.extend(topics.is_empty().then(|| argument.clone()));
            named.extend(topics.into_iter().map(|topic| topic.name));
            self.deleted.extend(deleted_names(client).await?.into_iter().filter(|name| pattern.is_match(name)));
        }
        let user = client.security().who_am_i().await?;
        if user.access == AccessMode::Enforce && !user.memberships.iter().any(|role| role == "Role:admin") {
            self.warnings.push(format!("any {hidden} {} may not describe are left out", user.principal));
        }
        Ok(named)
    }
}

async fn deleted_names(client: &Client) -> Result<Vec<String>> {
    match client.admin().list_deleted_topics(None).await {
        Err(error) if error.code() == ErrorCode::Unsupported => Ok(Vec::new()),
        listed => Ok(listed?.topics.into_iter().map(|topic| topic.name).collect()),
    }
}

/// Returns each topic of a queue that the user may describe, with that queue's dead-letter topic.
async fn visible_queues(client: &Client) -> BTreeSet<(String, String)> {
    let mut pairs = BTreeSet::new();
    // The list only adds to what `dead_letter_topics` learns, and it needs a controller.
    for listed in client.admin().list_queues(false).await.unwrap_or_default() {
        let Some(letters) = listed.queue.dead_letter_topic else { continue };
        pairs.extend(listed.queue.topics.into_iter().map(|topic| (topic.name, letters.clone())));
    }
    pairs
}

/// Asks a broker, which also knows the queues that the user may not describe.
async fn dead_letter_topics(client: &Client, topic: &str, visible: &BTreeSet<(String, String)>) -> Result<Vec<String>> {
    let keys = client.keys(topic);
    let asking = async {
        let topic_id = keys.metadata().await?.topic_id;
        keys.call_leader(0, &pb::DescribeErasuresRequest { topic_id, keys: Vec::new() }).await
    };
    match asking.await {
        Ok(answer) => Ok(answer.dead_letter_topics),
        Err(error) if error.is_retriable() && error.code() != ErrorCode::UnknownTopic => Err(error),
        // The topic is refused or deleted, which is reported later. Its dead letters can still be erased.
        Err(_) => Ok(visible.iter().filter(|(of, _)| of == topic).map(|(_, letters)| letters.clone()).collect()),
    }
}

pub(crate) fn no_match() -> flowstone_client::Error {
    error(Code::UnknownTopic, "no topic matches this pattern; `flowstone topic list` shows the names")
}
