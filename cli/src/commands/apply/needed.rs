//! Keeps `--prune topics` from deleting the topics that a queue, a pipe, a stream app or a connected client needs.

use super::diff::Diff;
use super::scope::Scope;
use crate::commands::queue::settings::DEAD_LETTERS;
use crate::failure::{Failure, Outcome};
use flowstone_client::{Admin, Client};
use flowstone_pipes::State;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What follows an app's name in the topics that it makes for itself: a separator, anything, and an ending.
const OF_APPS: [(char, &[&str]); 2] = [
    // Kafka Streams
    ('-', &["-changelog", "-repartition", "-subscription-registration-topic", "-subscription-response-topic"]),
    // Flowstone's streams
    ('.', &[".changelog", ".shuffle", ".tasks", ".manifest"]),
];
/// Kafka Streams puts this into the topics of a join by a foreign key that has no name.
const UNNAMED_JOIN: &str = "-KTABLE-FK-JOIN-SUBSCRIPTION-";
/// Only a topic that was used this recently may have a connected client.
const RECENT: Duration = Duration::from_secs(60);
/// Time between the two looks at the use of such a topic.
const WATCHED_FOR: Duration = Duration::from_secs(3);
/// A use that is less than this after the first look may be the end of a program that had just finished.
const LINGERING_MS: i64 = 1000;

/// Why each topic is needed, by its name.
type Reasons = BTreeMap<String, String>;

/// Takes the topics that are needed out of the deletions of `diff`, each with a warning.
pub(super) async fn spare(client: &Client, scope: &Scope, diff: &mut Diff) -> Outcome {
    if diff.deleted.is_empty() {
        return Ok(());
    }
    let admin = &client.admin();
    let mut reasons = of_queues(admin, diff).await?;
    reasons.append(&mut of_groups(admin, scope, &diff.deleted).await?);
    reasons.append(&mut of_pipes(client, &diff.deleted).await?);
    let others = diff.deleted.iter().filter(|name| !reasons.contains_key(*name)).cloned().collect();
    reasons.append(&mut of_clients(admin, others).await?);
    for name in diff.deleted.extract_if(.., |name| reasons.contains_key(name)) {
        diff.warnings.push(format!("topic {name} is not pruned, because {}", reasons[&name]));
    }
    Ok(())
}

/// Returns the topics of the queues that the cluster has after the changes.
async fn of_queues(admin: &Admin, diff: &Diff) -> Outcome<Reasons> {
    let mut queues: BTreeMap<String, (Vec<String>, Option<String>)> = BTreeMap::new();
    for queue in admin.list_queues(false).await?.into_iter().map(|listing| listing.queue) {
        queues
            .insert(queue.name, (queue.topics.into_iter().map(|topic| topic.name).collect(), queue.dead_letter_topic));
    }
    for name in &diff.deleted_queues {
        queues.remove(name);
    }
    for change in &diff.queues {
        let dead_letters = change.after.settings.get(DEAD_LETTERS).cloned();
        queues.insert(change.name.clone(), (change.after.topics.iter().cloned().collect(), dead_letters));
    }
    let mut reasons = Reasons::new();
    for (name, (topics, dead_letters)) in queues {
        reasons.extend(topics.into_iter().map(|topic| (topic, format!("queue {name} reads it"))));
        reasons.extend(dead_letters.map(|topic| (topic, format!("it has the dead letters of queue {name}"))));
    }
    Ok(reasons)
}

/// Returns the topics that groups with members read, and those of `unnamed` that an app with a group has made.
async fn of_groups(admin: &Admin, scope: &Scope, unnamed: &[String]) -> Outcome<Reasons> {
    let groups = admin.list_groups().await?;
    let mut reasons = Reasons::new();
    for group in groups.iter().filter(|group| group.members > 0) {
        reasons.extend(group.topics.iter().map(|it| (it.topic.clone(), format!("group {} reads it", group.group))));
    }
    let known = BTreeSet::from_iter(groups.iter().map(|group| group.group.as_str()));
    for topic in unnamed {
        let apps = apps_of(topic);
        if let Some(app) = apps.iter().find(|app| known.contains(*app)) {
            reasons.insert(topic.clone(), format!("the stream app {app} keeps its state there"));
        } else if !apps.is_empty() && !scope.shows_all_groups() {
            reasons.insert(topic.clone(), "a stream app that is hidden from you may keep its state there".to_owned());
        }
    }
    Ok(reasons)
}

/// Returns the topics that pipes write, also those that are stopped.
async fn of_pipes(client: &Client, unnamed: &[String]) -> Outcome<Reasons> {
    let mut reasons = Reasons::new();
    for pipe in flowstone_pipes::list(client).await.map_err(|error| Failure::failed(error.to_string()))? {
        let prefix = format!("{}.", pipe.name);
        if pipe.state == State::Unknown {
            let own = unnamed.iter().filter(|topic| topic.starts_with(&prefix));
            reasons.extend(own.map(|topic| (topic.clone(), format!("a pipe {} may write it", pipe.name))));
            continue;
        }
        let own = pipe.topics.into_iter().chain([format!("{prefix}pipe")]);
        reasons.extend(own.map(|topic| (topic, format!("pipe {} writes it", pipe.name))));
    }
    Ok(reasons)
}

/// Returns the names that an app could have which has made `topic` for itself.
fn apps_of(topic: &str) -> Vec<&str> {
    if let Some((app, _)) = topic.split_once(UNNAMED_JOIN) {
        return vec![app];
    }
    let fitting = OF_APPS.iter().filter(|(_, endings)| endings.iter().any(|ending| topic.ends_with(ending)));
    fitting.flat_map(|(separator, _)| topic.match_indices(*separator)).map(|(at, _)| &topic[..at]).collect()
}

/// Returns the `topics` that are still in use after a short wait. This finds the readers without a group, the writers,
/// and the groups and queues that are hidden from the user.
async fn of_clients(admin: &Admin, topics: BTreeSet<String>) -> Outcome<Reasons> {
    let look = async || -> flowstone_client::Result<_> {
        let uses = admin.list_topic_use(RECENT).await?.topics.into_iter().filter(|it| topics.contains(&it.topic));
        Ok(BTreeMap::from_iter(uses.filter_map(|it| Some((it.topic, it.last_ms?)))))
    };
    let first = look().await?;
    if first.is_empty() {
        return Ok(Reasons::new());
    }
    tokio::time::sleep(WATCHED_FOR).await;
    let mut second = look().await?;
    second.retain(|topic, last_ms| first.get(topic).is_none_or(|before| *last_ms > before + LINGERING_MS));
    Ok(second.into_keys().map(|topic| (topic, "a client uses it now".to_owned())).collect())
}

#[cfg(test)]
mod tests {
    use super::apps_of;

    #[test]
    fn only_topics_of_state_have_apps() {
        assert_eq!(apps_of("click-count-seen-changelog"), ["click", "click-count", "click-count-seen"]);
        assert_eq!(apps_of("app-KTABLE-FK-JOIN-SUBSCRIPTION-RESPONSE-0000000014-topic"), ["app"]);
        assert_eq!(apps_of("ads.sums.tasks"), ["ads", "ads.sums"]);
        assert!(apps_of("ads.clicks-eu").is_empty());
    }
}
