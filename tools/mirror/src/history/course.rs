//! Finds the signs that a source has gone back in time.

use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::metadata::lineage::Lineage;
use flowstone_protocol::pb;

use super::History;
use crate::requests::Listing;
use crate::source;
use crate::topics::Topics;

const RESTORED: &str = "it was restored from a backup";
const OLDER: &str = "it has returned from an older disk, or was recovered";
const LOST_RECORDS: &str = "it has lost records, as after a return from an older disk";

/// How the source stands to the history that was copied.
#[derive(Clone, Debug)]
pub(super) enum Course {
    /// Nothing shows that it has another one.
    Followed,
    /// The listing may be older than what the destination has stored, and so proves nothing.
    Outdated,
    /// The source does not tell its lineage at present, for this reason.
    Unknown(String),
    /// A cluster answers that has nothing to do with the mirror.
    Elsewhere,
    /// The source has another history, for this reason.
    Parted(String),
}

/// What a listing says about the source's history.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) asked: Duration,
    pub(super) cluster: Arc<str>,
    lineage: source::Result<Option<Lineage>>,
}

impl Reading {
    pub(super) fn of(asked: Duration, listing: &Listing) -> Self {
        Self { asked, cluster: listing.cluster.id.clone(), lineage: listing.lineage.clone() }
    }

    /// Returns how far the source's history goes, if it tells that.
    pub(super) fn point(&self) -> Option<pb::LineagePoint> {
        Some(point_of(&self.cluster, self.lineage.as_ref().ok()?.as_ref()?))
    }

    /// Returns whether the source is known never to have been at `point`.
    fn lacks(&self, point: &pb::LineagePoint) -> bool {
        match &self.lineage {
            Ok(Some(Lineage { runs, changes })) => {
                runs.had_end(point.runs, point.runs_digest) == Some(false)
                    || changes.had_end(point.changes, point.changes_digest) == Some(false)
            }
            // Only a source with a lineage has had a point.
            Ok(None) => true,
            Err(_) => false,
        }
    }
}

/// Returns the present point of a cluster.
pub(crate) fn point_of(cluster_id: &str, lineage: &Lineage) -> pb::LineagePoint {
    let (runs, runs_digest) = lineage.runs.end();
    let (changes, changes_digest) = lineage.changes.end();
    pb::LineagePoint { cluster_id: cluster_id.to_owned(), runs, runs_digest, changes, changes_digest }
}

impl History {
    /// Judges the latest listing; `None` before the first.
    pub(super) fn course(&self, topics: &Topics) -> Option<Course> {
        let reading = self.reading.as_ref()?;
        let live = || topics.live().map(|(_, topic)| topic);
        if live().next().is_none() {
            return Some(Course::Followed);
        }

        let followed = self.stored.followed.as_ref();
        let is_accepted = self.accepted.as_ref() == Some(&reading.cluster)
            || followed.is_some_and(|point| point.cluster_id == *reading.cluster);
        let mut restorations = live().filter_map(|topic| topic.restoration.as_ref());
        if !is_accepted && restorations.any(|restoration| restoration.cluster == reading.cluster) {
            return Some(Course::Parted(RESTORED.to_owned()));
        }
        if !is_accepted && live().all(|topic| topic.source.cluster_id != *reading.cluster) {
            return Some(Course::Elsewhere);
        }

        if let Some(verdict) = &self.stored.verdict {
            return Some(Course::Parted(verdict.cause.clone()));
        }
        if live().any(|topic| topic.shows_older_disk()) {
            return Some(Course::Parted(LOST_RECORDS.to_owned()));
        }
        Some(match (&reading.lineage, followed) {
            (Err(error), Some(_)) => Course::Unknown(error.message.clone()),
            (_, Some(point)) if reading.lacks(point) && reading.asked < self.stored_at => Course::Outdated,
            (_, Some(point)) if reading.lacks(point) => Course::Parted(OLDER.to_owned()),
            _ => Course::Followed,
        })
    }
}
