//! Why a record, a schema or a file cannot be used.

/// The error of this crate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The record does not decode, or does not fit its columns. No row was added.
    #[error("{0}")]
    BadRecord(String),
    /// The table's schema is malformed, or another engine has changed it in a way that stops this writer.
    #[error("the table's schema cannot be used: {0}")]
    Schema(String),
    /// A Parquet file is damaged, or does not belong to the table's schema.
    #[error("{0}")]
    File(String),
}

impl From<parquet::errors::ParquetError> for Error {
    fn from(error: parquet::errors::ParquetError) -> Self {
        Self::File(error.to_string())
    }
}

impl From<flowstone_schemas::RecordError> for Error {
    fn from(error: flowstone_schemas::RecordError) -> Self {
        Self::BadRecord(error.to_string())
    }
}
