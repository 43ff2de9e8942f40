//! Passes columns and data files between a table and the crate that encodes them.

use flowstone_table_columns::{self as columns, Columns};
use flowstone_tables::{Bounds, DataFile, Error, ErrorKind, Result, Schema, Table, Version};

pub(crate) fn columns_of(version: &Version) -> Result<Columns> {
    let Schema { fields, last_id, origins } = version.schema();
    Columns::parse(&fields, last_id, origins.as_deref()).map_err(of_columns)
}

pub(crate) fn schema_of(columns: &Columns) -> Schema {
    Schema { fields: columns.fields(), last_id: columns.last_id(), origins: Some(columns.origins()) }
}

/// Stores a file for a later commit.
pub(crate) async fn store(table: &Table, version: &Version, file: &columns::DataFile) -> Result<DataFile> {
    let partition = [file.partitions.0.into(), file.partitions.1.into()];
    let bounds = Bounds { partition, offset: file.offsets.into(), time_us: file.times_micros.into() };
    table.write(version, file.bytes.clone(), file.rows as i64, bounds, rand::random()).await
}

pub(crate) fn of_columns(error: columns::Error) -> Error {
    ErrorKind::Stopped.because(error)
}
