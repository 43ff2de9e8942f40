//! One version of a table, with what writers have stored in it.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::error::{Error, ErrorKind, Result};
use crate::injected_bugs::{Bug, is_injected};
use crate::manifest::BOUNDED;
use crate::metadata::Metadata;
use crate::names;
use crate::partition::Spec;
use crate::period::Period;
use crate::progress::Progress;

pub(crate) const PROGRESS: &str = "flowstone.progress";
pub(crate) const SWEEP_LIMIT: &str = "flowstone.sweep-limit";
pub(crate) const ORIGINS: &str = "flowstone.columns";
pub(crate) const GENERATION: &str = "flowstone.generation";
/// Size above which a progress is in the manifest list instead of the summary. The metadata has the summaries of all
/// snapshots.
pub(crate) const SUMMARY_BYTES_MAX: usize = 1536;
/// Stands in a snapshot's summary for a progress that its manifest list has. Tables have this text stored, so it
/// cannot change.
pub(crate) const IN_LIST: &str = r#""in the manifest list; use a release after 0.4.0""#;

/// A version of a table that this crate can write to.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Version {
    /// Iceberg's metadata.
    pub metadata: Metadata,
    /// What the current snapshot has of the topic.
    pub progress: Progress,
    /// Files with a lower sequence number in their name cannot be added any more, so unused ones may be deleted.
    pub sweep_limit: i64,
    /// Rises when writers must drop all that they have read. A rollback does not lower it.
    pub generation: i64,
}

/// All that a table stores about its present columns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schema {
    /// The `fields` of Iceberg's schema.
    pub fields: Value,
    /// The highest id that a column has ever had.
    pub last_id: i32,
    /// Which fields of records the columns take. This crate only stores it.
    pub origins: Option<String>,
}

impl Version {
    /// Returns the path of the manifest list that has the progress, if `metadata` lacks that, as after a rollback.
    pub(crate) fn list_with_progress(metadata: &Metadata) -> Option<&str> {
        let ancestors = metadata.ancestors(metadata.current_snapshot_id);
        let newest = ancestors.into_iter().find(|snapshot| snapshot.summary.contains_key(PROGRESS))?;
        if newest.summary[PROGRESS] != IN_LIST {
            return None;
        }
        let property = metadata.properties.get(PROGRESS).and_then(|json| serde_json::from_str::<Progress>(json).ok());
        let is_in_property = property.is_some_and(|progress| progress.sequence == newest.sequence_number);
        (!is_in_property).then_some(newest.manifest_list.as_str())
    }

    /// Checks `metadata`, and finds the progress in it. `listed` is what [`Self::list_with_progress`] has led to.
    pub(crate) fn of(metadata: Metadata, listed: Option<&str>) -> Result<Self> {
        let stop = |why: &str| Err(ErrorKind::Stopped.because(format!("the table in {} {why}", metadata.location)));
        let Some(property) = metadata.properties.get(PROGRESS) else {
            return stop("was not created by `flowstone table run`; choose another name with `--table`");
        };
        if metadata.format_version != 2 {
            return stop("does not have Iceberg's format version 2, the only one that is supported; write a new table");
        }
        let parse = |json: &str| serde_json::from_str::<Progress>(json).map_err(|why| Error::unreadable(PROGRESS, why));
        let ancestors = metadata.ancestors(metadata.current_snapshot_id);
        let progress = match ancestors.iter().find_map(|snapshot| snapshot.summary.get(PROGRESS)) {
            _ if is_injected(Bug::PositionsOnlyInProperty) => parse(property)?,
            Some(summary) if summary == IN_LIST => parse(listed.unwrap_or(property))?,
            // STORED(0.5.0): Even a large progress may be in the summary.
            Some(summary) => parse(summary)?,
            // The table is new, or another engine has expired our snapshots.
            None => {
                let progress = parse(property)?;
                let is_rolled_back = ancestors.last().map_or(0, |oldest| oldest.sequence_number) < progress.sequence;
                let is_replaced = ancestors.last().is_some_and(|oldest| oldest.parent_snapshot_id.is_none())
                    && metadata.snapshots.iter().any(|snapshot| snapshot.sequence_number == progress.sequence);
                if is_rolled_back || is_replaced {
                    return stop(
                        "was replaced, or rolled back to a snapshot whose positions are unknown; make one of \
                         Flowstone's snapshots the current one, or write a new table",
                    );
                }
                progress
            }
        };
        let number = |name| {
            metadata.properties.get(name).map_or(Ok(0), |text| text.parse().map_err(|why| Error::unreadable(name, why)))
        };
        Ok(Self { progress, sweep_limit: number(SWEEP_LIMIT)?, generation: number(GENERATION)?, metadata })
    }

    /// Returns the present columns.
    pub fn schema(&self) -> Schema {
        let table = &self.metadata;
        let origins = table.properties.get(ORIGINS).cloned();
        Schema { fields: table.schema()["fields"].clone(), last_id: table.last_column_id, origins }
    }

    /// Returns the period by which new rows are partitioned. Fails if writers cannot follow the table's partitions.
    pub fn period(&self) -> Result<Option<Period>> {
        Spec::for_new_rows(&self.metadata).map(|spec| spec.period)
    }

    /// Fails as [`Self::period`] does, and if the table is not partitioned by the period that a person has asked for.
    pub fn check_period(&self, wanted: Option<Period>) -> Result<()> {
        let period = self.period()?;
        if wanted.is_none() || wanted == period {
            return Ok(());
        }
        Err(ErrorKind::Settings.because(format!(
            "the table in {} is {}, and `--partition-by` only applies to a new table; leave the flag out, or choose \
             another `--table`",
            self.metadata.location,
            period.map_or("not partitioned".to_owned(), |period| format!("partitioned by {period}"))
        )))
    }

    /// Returns whether two paths name one file. Engines spell them differently.
    pub fn is_same_file(&self, one: &str, other: &str) -> bool {
        names::is_same(one, other)
    }

    /// Returns whether a file is in the table's folder, or is one that a writer has stored for it elsewhere.
    pub fn is_at_home(&self, path: &str) -> bool {
        names::key(&self.metadata, path).is_ok() || names::sequence_of(&self.metadata, path).is_some()
    }

    /// Returns the properties of a new table. They tell other engines to put no keys or values into manifests.
    pub fn first_properties(progress: &Progress) -> BTreeMap<String, String> {
        let fixed = [
            (PROGRESS, &*progress.to_json()),
            ("write.parquet.compression-codec", "zstd"),
            ("write.metadata.delete-after-commit.enabled", "true"),
            ("write.metadata.metrics.default", "counts"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()));
        let bounded = BOUNDED.map(|(name, _)| (format!("write.metadata.metrics.column.{name}"), "full".to_owned()));
        fixed.into_iter().chain(bounded).collect()
    }
}
