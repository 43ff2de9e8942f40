//! [`Orphans`]: the former source's queues and groups that a reversal deletes together with a dropped topic.
//!
//! The copier of a whole standby deletes the queues and groups that its source lacks. It knows them as those of a former
//! source by their reversed topics. A dropped topic comes back as a new one, so they would stay.

use std::time::Duration;

use flowstone_client::{Client, ErrorCode};

use super::logs::promoted_client;
use crate::file::MirrorFile;

/// The queues and groups that the promoted cluster does not have, and that read a dropped topic and only reversed ones.
#[derive(Debug, Default)]
pub struct Orphans {
    /// The names of the queues.
    pub queues: Vec<String>,
    /// The names of the groups.
    pub groups: Vec<String>,
}

impl Orphans {
    /// Finds them, and changes nothing. `reversed` are all topics that join the mirror, also the `dropped` ones.
    ///
    /// # Errors
    /// A message for the user, if a cluster does not answer or one of them is in use.
    pub async fn find(
        file: &MirrorFile,
        former: &Client,
        reversed: &[&str],
        dropped: &[&str],
        timeout: Duration,
    ) -> Result<Self, String> {
        let mut orphans = Self::default();
        if !file.everything || dropped.is_empty() {
            return Ok(orphans);
        }
        let promoted = promoted_client(file, timeout).await?.admin();
        let is_concerned = |name: &str, topics: &[&str]| {
            file.groups.matches(name)
                && topics.iter().any(|topic| dropped.contains(topic))
                && topics.iter().all(|topic| reversed.contains(topic))
        };

        for listing in former.admin().list_queues(true).await.map_err(|error| error.to_string())? {
            let name = &listing.queue.name;
            let topics: Vec<&str> = listing.queue.topics.iter().map(|topic| topic.name.as_str()).collect();
            if !is_concerned(name, &topics)
                || !is_unknown(promoted.describe_queue(name, 0).await, ErrorCode::UnknownQueue)?
            {
                continue;
            }
            if listing.figures.as_ref().is_some_and(|figures| figures.workers > 0) {
                return Err(format!("queue {} has workers at `to`; stop them", name.escape_debug()));
            }
            orphans.queues.push(name.clone());
        }

        for summary in former.admin().list_groups().await.map_err(|error| error.to_string())? {
            let name = summary.group;
            let group = former.admin().describe_group(&name).await.map_err(|error| error.to_string())?;
            let topics: Vec<&str> = group.offsets.iter().map(|offset| offset.topic.as_str()).collect();
            if !is_concerned(&name, &topics)
                || !is_unknown(promoted.describe_group(&name).await, ErrorCode::UnknownGroup)?
            {
                continue;
            }
            if !group.members.is_empty() {
                return Err(format!("group {} has members at `to`; stop them", name.escape_debug()));
            }
            orphans.groups.push(name);
        }
        Ok(orphans)
    }

    /// Deletes them. Call it before their topics are dropped: a repeated reversal would not find them afterwards.
    ///
    /// # Errors
    /// If the former source refuses, or does not answer.
    pub async fn delete(&self, former: &Client) -> flowstone_client::Result<()> {
        for queue in &self.queues {
            former.admin().delete_queue(queue, false).await?;
        }
        for group in &self.groups {
            former.admin().delete_group(group).await?;
        }
        Ok(())
    }
}

/// Returns whether the promoted cluster has answered with the error `unknown`. Its lists may be incomplete, so only that
/// shows that it lacks a name.
fn is_unknown<T>(answer: flowstone_client::Result<T>, unknown: ErrorCode) -> Result<bool, String> {
    match answer {
        Ok(_) => Ok(false),
        Err(error) if error.code() == unknown => Ok(true),
        Err(error) => Err(format!("at `from`: {error}")),
    }
}
