//! One version of a table, with what writers have stored in it.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::error::{Error, ErrorKind, Result};
use crate::injected_bugs::{Bug, is_injected};
use crate::manifest::BOUNDED;
use crate::metadata::Metadata;
use crate::names;
use crate::progress::Progress;

pub(crate) const PROGRESS: &str = "flowstone.progress";
pub(crate) const SWEEP_LIMIT: &str = "flowstone.sweep-limit";
pub(crate) const ORIGINS: &str = "flowstone.columns";
pub(crate) const GENERATION: &str = "flowstone.generation";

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
    /// Checks `metadata`, and finds the progress in it.
    pub fn of(metadata: Metadata) -> Result<Self> {
        let stop = |why: &str| Err(ErrorKind::Stopped.because(format!("the table in {} {why}", metadata.location)));
        let Some(property) = metadata.properties.get(PROGRESS) else {
            return stop("was not created by `flowstone table run`; choose another name with `--table`");
        };
        if metadata.format_version != 2 {
            return stop("does not have Iceberg's format version 2, the only one that is supported; write a new table");
        }
        if metadata.partition_specs.iter().any(|spec| !spec["fields"][0].is_null()) {
            return stop("has been given partitions, which are not supported; write a new table");
        }
        let parse = |json: &str| serde_json::from_str::<Progress>(json).map_err(|why| Error::unreadable(PROGRESS, why));
        let ancestors = metadata.ancestors(metadata.current_snapshot_id);
        let progress = match ancestors.iter().find_map(|snapshot| snapshot.summary.get(PROGRESS)) {
            _ if is_injected(Bug::PositionsOnlyInProperty) => parse(property)?,
            Some(summary) => parse(summary)?,
            // The table is new, or another engine has expired our snapshots.
            None => {
                let progress = parse(property)?;
                let is_rolled_back = ancestors.last().map_or(0, |it| it.sequence_number) < progress.sequence;
                let is_replaced = ancestors.last().is_some_and(|oldest| oldest.parent_snapshot_id.is_none())
                    && metadata.snapshots.iter().any(|it| it.sequence_number == progress.sequence);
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
            metadata.properties.get(name).map_or(Ok(0), |it| it.parse().map_err(|why| Error::unreadable(name, why)))
        };
        Ok(Self { progress, sweep_limit: number(SWEEP_LIMIT)?, generation: number(GENERATION)?, metadata })
    }

    /// Returns the present columns.
    pub fn schema(&self) -> Schema {
        let (table, origins) = (&self.metadata, self.metadata.properties.get(ORIGINS).cloned());
        Schema { fields: table.schema()["fields"].clone(), last_id: table.last_column_id, origins }
    }

    /// Returns whether two paths name one file in the table's folder. Engines spell them differently.
    pub fn is_same_file(&self, one: &str, other: &str) -> bool {
        names::key(&self.metadata, one).is_ok_and(|key| names::key(&self.metadata, other) == Ok(key))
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
