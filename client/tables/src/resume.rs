//! Moves a stopped table's positions, as a person has chosen. No row is removed.

use std::collections::BTreeMap;
use std::str::FromStr;

use flowstone_tables::{Advance, Change, Edit, ErrorKind, Expiry, Position, Progress, Result, Table};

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
    /// At the table's offsets, or at the end of a partition that is shorter.
    Same,
    /// At the table's offsets, or where the backup ended from which the topic was restored.
    Backup,
    /// At these offsets of these partitions. Others keep their offsets.
    Offsets(BTreeMap<i32, i64>),
}

/// Returns the moves of positions for a choice. A partition that stays as it is has none.
pub fn plan(progress: &Progress, topic: &Topic, at: &ResumeAt) -> Result<Vec<Advance>> {
    let (described, refuse) = (&topic.description, |why: String| Err(ErrorKind::Stopped.because(why)));
    // A topic that was restored several times shares only what all those backups had.
    let origins = described.origins.iter().position(|origin| origin.topic_id == progress.topic_id);
    let origins = origins.map_or(&[][..], |last| &described.origins[..=last]);
    let count = topic.offsets.len() as i32;
    match at {
        ResumeAt::Skip => topic::check_id(described, progress)?,
        ResumeAt::Backup if origins.is_empty() => {
            return refuse(format!(
                "{} was not restored from the table's topic; choose another `--at`",
                described.name
            ));
        }
        ResumeAt::Offsets(offsets) if offsets.keys().any(|partition| !(0..count).contains(partition)) => {
            return refuse(format!("{} has only the partitions 0 to {}", described.name, count - 1));
        }
        _ => {}
    }
    let mut advances = Vec::new();
    for info in &topic.offsets {
        let (partition, start, end) = (info.partition, info.log_start, info.last_stable_offset.max(info.log_start));
        let from = progress.position(partition);
        let chosen = match at {
            ResumeAt::Skip => (from.offset < start).then_some(start),
            ResumeAt::Start => Some(start),
            ResumeAt::End => Some(end),
            ResumeAt::Same => Some(from.offset.min(end)),
            ResumeAt::Backup => {
                let ends = origins.iter().map(|it| it.end_offsets.get(partition as usize).copied().unwrap_or(0));
                Some(ends.fold(from.offset, i64::min))
            }
            ResumeAt::Offsets(offsets) => offsets.get(&partition).copied(),
        };
        // Another topic has other epochs.
        let Some(offset) = chosen.or((described.topic_id != progress.topic_id).then_some(from.offset)) else {
            continue;
        };
        if !(start..=end).contains(&offset) {
            let range = format!("give `--at {partition}=OFFSET` with {start} to {end}");
            return refuse(format!("partition {partition} cannot go on at offset {offset}; {range}"));
        }
        advances.push(Advance { partition, from, to: Position::at(offset) });
    }
    // If the topic gains these partitions again, they begin at 0.
    let gone = progress.positions.range(count..).filter(|(_, from)| from.offset > 0);
    advances.extend(gone.map(|(partition, from)| Advance { partition: *partition, from: *from, to: Position::at(0) }));
    Ok(advances)
}

/// Commits the moves of [`plan`], and binds the table to `topic`.
pub async fn commit(table: &Table, topic: &Topic, advances: Vec<Advance>, patience: &Patience) -> Result<()> {
    let (topic, topic_id) = (topic.description.name.clone(), topic.description.topic_id.clone());
    let change = Change::new(Edit::Resume { topic, topic_id, advances }, Expiry::Nothing, rand::random());
    let refused = |why| ErrorKind::Stopped.because(format!("{why}; look at `flowstone table describe`, and try again"));
    patience.commit(table, &change).await?.map(drop).map_err(refused)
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
