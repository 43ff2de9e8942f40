//! Moves a stopped table's positions, as a person has chosen. No row is removed.

mod compaction;
mod parting;

use std::collections::BTreeMap;
use std::str::FromStr;

use flowstone_client::{Client, OffsetInfo};
use flowstone_tables::{Advance, Change, Edit, Error, ErrorKind, Expiry, Position, Progress, Refusal, Result, Table};

pub use self::compaction::{accept_removed_tombstones, removed_tombstones};
use crate::patience::Patience;
use crate::topic::{self, Topic};

/// Where a table goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResumeAt {
    /// At the start of each partition that retention has passed. Others stay.
    Skip,
    /// At the topic's start.
    Start,
    /// At the topic's end.
    End,
    /// Where the topic parts from what the table has read. If that is unknown, only an empty partition goes on.
    Same,
    /// At the table's offsets, or where the backup ended from which the topic was restored.
    Backup,
    /// At these offsets of these partitions. Others keep their offsets.
    Offsets(BTreeMap<i32, i64>),
}

/// The move of one partition's position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Step {
    /// The partition, and its positions before and after.
    pub advance: Advance,
    /// The offset up to which the table has read the records that the topic has; `None` if that could not be checked.
    /// The topic's records from here up to the new position never become rows.
    pub shared_to: Option<i64>,
    /// Whether the table has read a topic with another id.
    changes_topic: bool,
}

/// Returns the moves of positions for a choice. A partition that stays as it is has none.
pub async fn plan(client: &Client, progress: &Progress, topic: &Topic, at: &ResumeAt) -> Result<Vec<Step>> {
    check_choice(progress, topic, at)?;
    let mut steps = Vec::new();
    for offsets in &topic.offsets {
        steps.extend(step(client, progress, topic, offsets, at).await?);
    }

    // If the topic gains these partitions again, they begin at 0.
    for (&partition, &from) in progress.positions.range(topic.offsets.len() as i32..) {
        if from.offset > 0 {
            let advance = Advance { partition, from, to: Position::at(0) };
            steps.push(Step { advance, shared_to: Some(0), changes_topic: changes_topic(progress, topic) });
        }
    }
    Ok(steps)
}

fn changes_topic(progress: &Progress, topic: &Topic) -> bool {
    topic.description.topic_id != progress.topic_id
}

fn check_choice(progress: &Progress, topic: &Topic, at: &ResumeAt) -> Result<()> {
    let name = &topic.description.name;
    let count = topic.offsets.len() as i32;
    let why = match at {
        ResumeAt::Skip => return topic::check_id(&topic.description, progress),
        ResumeAt::Backup if parting::by_restores(&topic.description, &progress.topic_id, 0).is_none() => {
            format!("{name} was not restored from the table's topic; choose another `--at`")
        }
        ResumeAt::Offsets(offsets) if offsets.keys().any(|partition| !(0..count).contains(partition)) => {
            format!("{name} has only the partitions 0 to {}", count - 1)
        }
        _ => return Ok(()),
    };
    Err(ErrorKind::Stopped.because(why))
}

async fn step(
    client: &Client,
    progress: &Progress,
    topic: &Topic,
    offsets: &OffsetInfo,
    at: &ResumeAt,
) -> Result<Option<Step>> {
    let partition = offsets.partition;
    let from = progress.position(partition);
    let start = offsets.log_start;
    let end = offsets.last_stable_offset.max(start);
    let stays = match at {
        ResumeAt::Skip => from.offset >= start,
        // Another topic has other epochs, so even a position that keeps its offset is stored anew.
        ResumeAt::Offsets(given) => !given.contains_key(&partition) && !changes_topic(progress, topic),
        _ => false,
    };
    if stays {
        return Ok(None);
    }

    let shared_to = parting::shared_to(client, progress, &topic.description, offsets).await?;
    let offset = match at {
        ResumeAt::Skip | ResumeAt::Start => start,
        ResumeAt::End => end,
        ResumeAt::Same if shared_to.is_none() && end > 0 => {
            return Err(ErrorKind::Stopped.because(format!(
                "it is unknown whether partition {partition} of {} has the records that the table has read, so `--at \
                 same` could skip some; use `--at start` for a topic that was created again, or give the offsets, as in \
                 `--at {partition}={}`",
                topic.description.name,
                from.offset.clamp(start, end)
            )));
        }
        ResumeAt::Same => shared_to.unwrap_or(0).min(end),
        ResumeAt::Backup => shared_to.unwrap_or(from.offset),
        ResumeAt::Offsets(given) => given.get(&partition).copied().unwrap_or(from.offset),
    };
    if !(start..=end).contains(&offset) {
        return Err(ErrorKind::Stopped.because(format!(
            "partition {partition} cannot go on at offset {offset}; give `--at {partition}=OFFSET` with {start} to {end}"
        )));
    }
    // Nothing can be missing below offset 0.
    let shared_to = shared_to.or((offset == 0).then_some(0));
    let advance = Advance { partition, from, to: Position::at(offset) };
    Ok(Some(Step { advance, shared_to, changes_topic: changes_topic(progress, topic) }))
}

/// Commits the steps of [`plan`], and binds the table to `topic`.
pub async fn commit(table: &Table, topic: &Topic, steps: &[Step], patience: &Patience) -> Result<()> {
    // A step that leaves out records below the old position goes back to them first. So the table notes the gap.
    let mut first = Vec::new();
    let mut second = Vec::new();
    for &Step { advance, shared_to, changes_topic } in steps {
        // Rows of an unrelated topic must not pass for the records that have their offsets now.
        let shared_to = shared_to.or(changes_topic.then_some(0));
        match shared_to.filter(|offset| *offset < advance.from.offset.min(advance.to.offset)) {
            Some(offset) => {
                first.push(Advance { to: Position::at(offset), ..advance });
                second.push(Advance { from: Position::at(offset), ..advance });
            }
            None => first.push(advance),
        }
    }

    commit_advances(table, topic, first, patience).await?;
    if second.is_empty() { Ok(()) } else { commit_advances(table, topic, second, patience).await }
}

async fn commit_advances(table: &Table, topic: &Topic, advances: Vec<Advance>, patience: &Patience) -> Result<()> {
    let described = &topic.description;
    let edit = Edit::Resume { topic: described.name.clone(), topic_id: described.topic_id.clone(), advances };
    let change = Change::new(edit, Expiry::Nothing, rand::random());
    patience.commit(table, &change).await?.map(drop).map_err(refused)
}

fn refused(why: Refusal) -> Error {
    ErrorKind::Stopped.because(format!("{why}; look at `flowstone table describe`, and try again"))
}

impl FromStr for ResumeAt {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let pair = |pair: &str| {
            let (partition, offset) = pair.split_once('=')?;
            partition.trim().parse().ok().zip(offset.trim().parse().ok())
        };
        match text {
            "start" | "earliest" => Ok(Self::Start),
            "end" | "latest" => Ok(Self::End),
            "same" => Ok(Self::Same),
            "backup" => Ok(Self::Backup),
            _ => {
                let offsets = text.split(',').map(pair).collect::<Option<_>>();
                offsets.map(Self::Offsets).ok_or("write backup, same, start, end, or offsets such as 0=120,1=95")
            }
        }
    }
}
