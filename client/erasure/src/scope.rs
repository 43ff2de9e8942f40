//! Turns names and patterns into topics, and adds their restored or renamed copies and the dead-letter topics of their queues.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_client::internal::in_rounds;
use flowstone_client::security::AccessMode;
use flowstone_client::{Client, Error, ErrorCode, Result};
use flowstone_notation::name_pattern;
use flowstone_protocol::{ErrorCode as Code, pb};
use futures::{FutureExt, TryStreamExt};

use crate::calls::{error, is_free};
use crate::letters::Origins;
use crate::request::Request;

/// The topics that an erasure covers.
#[derive(Debug, Default)]
pub(crate) struct Scope {
    /// A dead-letter topic follows its sources.
    pub(crate) topics: Vec<Topic>,
    /// The patterns that match no topic, and the arguments that may lead to one that the user may not describe, each
    /// with that error.
    pub(crate) failed_patterns: Vec<(String, Error)>,
    /// The names that no living topic has, and that count nevertheless: those of deleted topics that a pattern matches,
    /// and those whose records another topic has now.
    pub(crate) deleted: BTreeSet<String>,
    /// The topics that the request names or matches, and that only a mirror still has. They are not among `topics`.
    pub(crate) gone: BTreeSet<String>,
    /// The dead-letter topics of the scope that only a mirror still has, and that the request does not name.
    pub(crate) gone_letters: BTreeSet<String>,
    pub(crate) has_dead_letters: bool,
    /// The dead-letter topics that the request leaves out.
    pub(crate) left_out: BTreeSet<String>,
    pub(crate) origins: Origins,
    pub(crate) warnings: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct Topic {
    pub(crate) name: String,
    /// Whether the request names or matches it. If not, only the dead letters of the request's topics are erased.
    pub(crate) is_named: bool,
    /// The topics whose dead letters can arrive here, also by way of other dead-letter topics.
    pub(crate) sources: Vec<String>,
}

/// A queue reads `topic`, and writes its dead letters to `letters`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    topic: String,
    letters: String,
}

/// For each topic of a scope, its [`sources`](Topic::sources).
type Sources = BTreeMap<String, BTreeSet<String>>;

impl Scope {
    pub(crate) async fn of(client: &Client, request: &Request) -> Result<Self> {
        let mut scope = Self { has_dead_letters: request.has_dead_letters, ..Self::default() };
        let patterns = request.topics.iter().filter(|topic| matches!(name_pattern::parse(topic), Ok(Some(_))));
        let prefixes = patterns.map(|pattern| name_pattern::literal_prefix(pattern)).collect();
        let unlisted = client.mirrors().erasing().unlisted_topics(prefixes).await?;
        let named = scope.resolve_names(client, &request.topics, &unlisted).await?;
        scope.deleted.retain(|name| !named.contains(name));
        let routes = visible_routes(client).await;
        let sources = scope.follow_dead_letters(client, &named, &routes, &unlisted.successors).await?;

        scope.origins = origins(&named, &sources, &routes);
        scope.add_gone(unlisted.topics, &named, &sources);
        for (name, sources) in sources {
            if [&scope.deleted, &scope.gone, &scope.gone_letters].iter().all(|absent| !absent.contains(&name)) {
                scope.topics.push(Topic { is_named: named.contains(&name), name, sources: Vec::from_iter(sources) });
            }
        }
        // A dead-letter topic has more sources than any of its sources has.
        scope.topics.sort_by_key(|topic| topic.sources.len());
        Ok(scope)
    }

    /// Returns whether the keys are erased in the topic `name`.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.topics.iter().any(|topic| topic.name == name)
    }

    /// Returns the living and the gone topics that `arguments` name or match, and their successors.
    async fn resolve_names(
        &mut self,
        client: &Client,
        arguments: &[String],
        unlisted: &pb::ListGoneTopicsResponse,
    ) -> Result<BTreeSet<String>> {
        let mut named = BTreeSet::new();
        for argument in arguments {
            let pattern = name_pattern::parse(argument).map_err(|why| error(Code::InvalidPattern, why))?;
            let Some(pattern) = pattern else {
                let successors = self.successors(argument, unlisted, |name| name == argument);
                let is_gone = unlisted.topics.iter().any(|gone| gone.name == *argument);
                if successors.is_empty() || is_gone || !is_free(client, argument).await {
                    named.insert(argument.clone());
                } else {
                    self.deleted.insert(argument.clone());
                }
                named.extend(successors);
                continue;
            };

            let living = client.admin().list_topics().await?;
            let mut matches: Vec<String> = living.into_iter().map(|topic| topic.name).collect();
            matches.extend(unlisted.topics.iter().map(|topic| topic.name.clone()));
            matches.retain(|name| pattern.is_match(name));
            matches.extend(self.successors(argument, unlisted, |name| pattern.is_match(name)));
            if unlisted.hiding_prefixes.contains(&name_pattern::literal_prefix(argument)) {
                self.failed_patterns.push((argument.clone(), may_match_hidden()));
            } else if matches.is_empty() {
                self.failed_patterns.push((argument.clone(), no_match()));
            }
            named.extend(matches);

            let deleted = deleted_names(client).await?;
            self.deleted.extend(deleted.into_iter().filter(|name| pattern.is_match(name)));
        }

        if let Some(principal) = restricted_user(client).await? {
            self.warnings.push(format!("any tables whose consumer groups {principal} may not describe are left out"));
        }
        Ok(named)
    }

    /// Returns the other topics that have the records of the names which `argument` `selects`.
    ///
    /// Nothing leads from a restored topic to its original: an erasure in a drill's copy must not cost that its records.
    fn successors(
        &mut self,
        argument: &str,
        unlisted: &pb::ListGoneTopicsResponse,
        selects: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        let mut names = Vec::new();
        for pb::SuccessorTopic { name, of } in unlisted.successors.iter().filter(|successor| selects(&successor.of)) {
            if name.is_empty() {
                self.failed_patterns.push((argument.to_owned(), hidden_successor(of)));
            } else if !selects(name) {
                self.warnings.push(format!("{name} was restored from {of}, or had that name, so it is included"));
                names.push(name.clone());
            }
        }
        names
    }

    /// Picks those of the cluster's `gone` topics that concern the request.
    fn add_gone(&mut self, gone: Vec<pb::GoneTopic>, named: &BTreeSet<String>, sources: &Sources) {
        for pb::GoneTopic { name, dead_letters_of } in gone {
            let has_own_letters =
                sources.contains_key(&name) || dead_letters_of.iter().any(|topic| sources.contains_key(topic));

            if named.contains(&name) {
                self.gone.insert(name);
            } else if has_own_letters && self.has_dead_letters {
                // Nobody can read there which letters are those of other topics, so nothing is erased unasked.
                self.warnings.push(format!(
                    "the dead-letter topic {name} is gone from this cluster, but a mirror has a copy; to erase the \
                     keys there wherever their letters came from, name it as a topic too"
                ));
                self.gone_letters.insert(name);
            } else if has_own_letters {
                self.left_out.insert(name);
            }
        }
    }

    /// Notes that dead letters of `topic` stay in a topic that the user may not describe.
    fn add_hidden_letters(&mut self, topic: &str) {
        let message = format!(
            "a dead-letter topic that this user may not describe may keep records of {topic}; erase as an administrator"
        );
        // A circle of queues leads to a topic more than once.
        if self.warnings.contains(&message) || self.failed_patterns.iter().any(|(_, it)| it.message() == message) {
            return;
        }
        if self.has_dead_letters {
            self.failed_patterns.push((topic.to_owned(), error(Code::PermissionDenied, message)));
        } else {
            self.warnings.push(message);
        }
    }

    /// Adds the dead-letter topics to the `named` ones, and theirs in turn. Queues may form a circle.
    async fn follow_dead_letters(
        &mut self,
        client: &Client,
        named: &BTreeSet<String>,
        routes: &BTreeSet<Route>,
        successors: &[pb::SuccessorTopic],
    ) -> Result<Sources> {
        // A deleted topic's letters are still there.
        let mut unvisited: BTreeSet<String> = named.union(&self.deleted).cloned().collect();
        let mut sources: Sources = unvisited.iter().map(|name| (name.clone(), BTreeSet::new())).collect();
        let mut known_targets = dead_letter_topics_of_all(client, &unvisited, routes).await?;
        while let Some(topic) = unvisited.pop_first() {
            let mut passed_on = sources[&topic].clone();
            passed_on.insert(topic.clone());

            let mut targets = match known_targets.remove(&topic) {
                Some(targets) => targets,
                None => dead_letter_topics(client, &topic, routes).await?,
            };
            if let Some(hidden) = targets.iter().position(String::is_empty) {
                targets.remove(hidden);
                self.add_hidden_letters(&topic);
            }
            // A queue keeps the name of its dead-letter topic, although that has come back under another one.
            let is_route = |name: &String| routes.iter().any(|route| route.topic == topic && route.letters == *name);
            let copies =
                successors.iter().filter(|it| !it.name.is_empty() && (targets.contains(&it.of) || is_route(&it.of)));
            let copies: Vec<String> = copies.map(|successor| successor.name.clone()).collect();
            targets.extend(copies);

            for letters in targets {
                if !self.has_dead_letters && !named.contains(&letters) {
                    self.left_out.insert(letters);
                    continue;
                }

                let known = sources.entry(letters.clone()).or_default();
                if !known.is_superset(&passed_on) {
                    known.extend(passed_on.clone());
                    unvisited.insert(letters);
                }
            }
        }
        Ok(sources)
    }
}

/// Works out which origins of dead letters are topics of the erasure.
fn origins(named: &BTreeSet<String>, sources: &Sources, routes: &BTreeSet<Route>) -> Origins {
    let mut origins = Origins { own: sources.keys().cloned().collect(), ..Origins::default() };
    for route in routes.iter().filter(|route| !sources.contains_key(&route.topic)) {
        origins.others.insert(route.topic.clone());

        // A named topic loses the keys wherever its records came from.
        if named.contains(&route.letters) {
            continue;
        }
        for (name, its_sources) in sources {
            let gets_these_letters = *name == route.letters || its_sources.contains(&route.letters);
            if gets_these_letters && !named.contains(name) {
                origins.shared.insert(name.clone());
            }
        }
    }
    origins
}

/// Returns the client's principal, if the cluster may hide topics or groups from it.
pub(crate) async fn restricted_user(client: &Client) -> Result<Option<String>> {
    let user = client.security().who_am_i().await?;
    let is_admin = user.memberships.iter().any(|role| role == "Role:admin");
    Ok((user.access == AccessMode::Enforce && !is_admin).then_some(user.principal))
}

async fn deleted_names(client: &Client) -> Result<Vec<String>> {
    Ok(client.admin().list_deleted_topics(None).await?.topics.into_iter().map(|topic| topic.name).collect())
}

/// Returns the routes of the queues that the user may describe.
async fn visible_routes(client: &Client) -> BTreeSet<Route> {
    // The list only adds to what `dead_letter_topics` learns, and it needs a controller.
    let queues = client.admin().list_queues(false).await.unwrap_or_default();

    let mut routes = BTreeSet::new();
    for listed in queues {
        let Some(letters) = listed.queue.dead_letter_topic else { continue };
        for topic in listed.queue.topics {
            routes.insert(Route { topic: topic.name, letters: letters.clone() });
        }
    }
    routes
}

/// Asks about many topics side by side. Stops at the first failure.
async fn dead_letter_topics_of_all(
    client: &Client,
    topics: &BTreeSet<String>,
    routes: &BTreeSet<Route>,
) -> Result<BTreeMap<String, Vec<String>>> {
    let mut jobs = Vec::new();
    for topic in topics {
        jobs.push(
            async move { dead_letter_topics(client, topic, routes).await.map(|found| (topic.clone(), found)) }.boxed(),
        );
    }
    in_rounds(jobs, 1).try_collect().await
}

async fn dead_letter_topics(client: &Client, topic: &str, routes: &BTreeSet<Route>) -> Result<Vec<String>> {
    match ask_for_dead_letter_topics(client, topic).await {
        Ok(topics) => Ok(topics),
        Err(error) if error.is_retriable() && error.code() != ErrorCode::UnknownTopic => Err(error),
        // The topic is refused or deleted, which is reported later. Its dead letters can still be erased.
        Err(_) => Ok(routes.iter().filter(|route| route.topic == topic).map(|route| route.letters.clone()).collect()),
    }
}

/// Asks a broker, which also knows the queues that the user may not describe.
async fn ask_for_dead_letter_topics(client: &Client, topic: &str) -> Result<Vec<String>> {
    let calls = client.keys(topic);
    let request = pb::DescribeErasuresRequest { topic_id: calls.metadata().await?.topic_id, keys: Vec::new() };
    Ok(calls.call_leader(0, &request).await?.dead_letter_topics)
}

fn may_match_hidden() -> Error {
    let message = "this pattern may also match topics that this user may not describe, which keep their records; name \
                   the topics, begin the pattern with a prefix that the user is granted (with `\\.` for a dot), or \
                   erase as an administrator";
    error(Code::PermissionDenied, message)
}

fn hidden_successor(of: &str) -> Error {
    let message = format!(
        "a topic that this user may not describe was restored from {of}, or had that name, and keeps its records; erase \
         as an administrator"
    );
    error(Code::PermissionDenied, message)
}

fn no_match() -> Error {
    error(Code::UnknownTopic, "no topic matches this pattern; `flowstone topic list` shows the names")
}
