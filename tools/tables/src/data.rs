//! Passes columns and data files between a table and the crate that encodes them.

use flowstone_table_columns::{self as columns, Columns};
use flowstone_tables::{Bounds, DataFile, Error, ErrorKind, Partition, Result, Schema, Table, Version};

pub(crate) fn columns_of(version: &Version) -> Result<Columns> {
    let Schema { fields, last_id, origins } = version.schema();
    let columns = Columns::parse(&fields, last_id, origins.as_deref()).map_err(of_columns)?;
    Ok(columns.with_history(version.metadata.schemas.iter().map(|schema| &schema["fields"])))
}

pub(crate) fn schema_of(columns: &Columns) -> Schema {
    Schema { fields: columns.fields(), last_id: columns.last_id(), origins: Some(columns.origins()) }
}

/// Stores new rows for a later commit, as one file for each of the table's partitions that they are in.
pub(crate) async fn store(
    table: &Table,
    version: &Version,
    columns: &Columns,
    files: &[columns::DataFile],
) -> Result<Vec<DataFile>> {
    let period = version.period()?;
    let mut waiting = Vec::from_iter(files.iter().rev().cloned());
    let mut stored = Vec::new();

    while let Some(file) = waiting.pop() {
        let (first, last) = file.times_micros;
        if let Some(period) = period.filter(|period| period.number_of(first) != period.number_of(last)) {
            let columns = columns.clone();
            let split = move || columns::split(&columns, file.bytes, &|time_us| period.number_of(time_us));
            waiting.extend(crate::blocking(|| split().map_err(of_columns)).await?);
        } else {
            let bounds = bounds_of(&file);
            stored.push(table.write(version, file.bytes, file.rows as i64, bounds, rand::random()).await?);
        }
    }
    Ok(stored)
}

/// Stores rows that were taken from files of `partition`, for a later commit.
pub(crate) async fn store_in(
    partition: &Partition,
    table: &Table,
    version: &Version,
    file: &columns::DataFile,
) -> Result<DataFile> {
    let rows = file.rows as i64;
    table.write_in(partition.clone(), version, file.bytes.clone(), rows, bounds_of(file), rand::random()).await
}

pub(crate) fn of_columns(error: columns::Error) -> Error {
    ErrorKind::Stopped.because(error)
}

fn bounds_of(file: &columns::DataFile) -> Bounds {
    let partition = [file.partitions.0.into(), file.partitions.1.into()];
    Bounds { partition, offset: file.offsets.into(), time_us: file.times_micros.into() }
}
