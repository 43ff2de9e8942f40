//! The topics of `flowstone apply`: their creation and their changes, and the line to which a refusal belongs.

use super::document::Mistake;
use super::read::{File, Named};
use super::state::Topic;
use crate::commands::topic::change::Checked;
use crate::failure::{Exit, Failure, Outcome};
use flowstone_client::internal::in_rounds;
use flowstone_client::{Admin, ErrorCode, NewTopic};
use futures::{FutureExt, StreamExt};

pub(super) fn new_topic(name: &str, topic: &Topic) -> NewTopic {
    let new = topic.partitions.into_iter().fold(NewTopic::new(name), NewTopic::partitions);
    let new = topic.replicas.into_iter().fold(new, NewTopic::replicas);
    topic.settings.iter().fold(new, |new, (key, value)| new.config(key, value))
}

/// Creates topics, many at once while that is quick. They then share the controller's flushes, and each broker's look
/// at all of its replicas.
pub(super) async fn create_all(admin: &Admin, topics: &[(String, Topic)]) -> Outcome {
    let creations = topics.iter().map(|(name, topic)| admin.create_topic(new_topic(name, topic)).boxed());
    let mut results = in_rounds(creations.collect(), 1);
    for (name, topic) in topics {
        match results.next().await.expect("each topic has its request") {
            // The others of its round may have used up the quota for the whole timeout. Now it is alone.
            Err(error) if error.code() == ErrorCode::Overloaded && topics.len() > 1 => {
                admin.create_topic(new_topic(name, topic)).await?
            }
            created => created?,
        };
    }
    Ok(())
}

/// Changes topics, and begins their moves. Changes of settings alone share no limit, so they are made side by side.
pub(super) async fn change_all(admin: &Admin, topics: &[Checked]) -> Outcome {
    let only_settings = |topic: &Checked| topic.change.replicas.is_none() && topic.change.partitions.is_none();
    let requests = topics.iter().filter(|topic| only_settings(topic)).filter_map(|topic| topic.requests().1);
    let mut changes = in_rounds(requests.map(|request| admin.alter_topic(request).boxed()).collect(), 1);
    while let Some(changed) = changes.next().await {
        changed?;
    }
    for topic in topics.iter().filter(|topic| !only_settings(topic)) {
        topic.begin(admin).await?;
    }
    Ok(())
}

/// Converts the refusal of a topic into a mistake, at the line of the key that the refusal names first. Returns any
/// other failure unchanged.
pub(super) fn refused(file: &File, topic: &str, failure: Failure) -> Outcome<Mistake> {
    let named = Named::Topic(topic.to_owned());
    let what = match failure {
        Failure::Error { exit: Exit::Usage | Exit::Failed, message } => message,
        other => return Err(other.context(format_args!("line {}", file.lines.get(&named).unwrap_or(&1)))),
    };
    let keys = file.lines.range(Named::Key(topic.to_owned(), String::new())..).map_while(|(named, line)| match named {
        Named::Key(of, key) if of == topic => Some((key.as_str(), line)),
        _ => None,
    });
    let keys = keys.filter_map(|(key, line)| Some((what.find(if key == "replicas" { "replica" } else { key })?, line)));
    let line = keys.min().map(|(_, line)| line).or(file.lines.get(&named)).copied();
    Ok(Mistake { line, what })
}
