//! Turns records into rows once more, and compares those with the table's.

use flowstone_client::RecordRef;
use flowstone_registry::Registry;
use flowstone_table_columns::{Columns, Digest, Likeness, Rows, digests};
use flowstone_tables::Result;

use crate::converter::Converter;
use crate::data::of_columns;
use crate::patience::Patience;
use crate::schema_choice::SchemaChoice;

/// How long the registry may be away.
const OUTAGE_MAX: std::time::Duration = std::time::Duration::from_secs(60);

pub(super) struct Judge {
    converter: Converter,
    rows: Rows,
    patience: Patience,
}

impl Judge {
    pub(super) fn new(registry: Registry, topic: &str, columns: Columns) -> Self {
        Self {
            converter: Converter::new(registry, topic, SchemaChoice::Named),
            rows: Rows::new(columns),
            patience: Patience::new(Some(OUTAGE_MAX), |_| {}),
        }
    }

    /// Returns the offset of each record, and how its stored row compares with it: `None` without the record's schema.
    pub(super) async fn compare(
        &mut self,
        partition: i32,
        stored: &[(RecordRef<'_>, Digest)],
    ) -> Result<Vec<(i64, Option<Likeness>)>> {
        let mut has_schema = Vec::new();
        for (record, row) in stored {
            has_schema.push(self.converter.push_like(row, &mut self.rows, partition, *record, &self.patience).await?);
        }
        let mut expected = Vec::new();
        for file in self.rows.finish().map_err(of_columns)? {
            digests(self.rows.columns(), file.bytes, &mut |_, digest| expected.push(digest)).map_err(of_columns)?;
        }

        let mut results = Vec::new();
        for (((record, row), expected), has_schema) in stored.iter().zip(expected).zip(has_schema) {
            let can_tell = has_schema || !row.has_head_of(&expected);
            results.push((record.offset(), can_tell.then(|| row.compare(&expected, self.rows.columns()))));
        }
        Ok(results)
    }
}
