//! What the stored apps share.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use flowstone_streams::{BoxError, Context, Data, Key, Processor, Row, Sink, Topic, json};
use serde::{Deserialize, Serialize};

pub(super) const SECOND: Duration = Duration::from_secs(1);

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Click {
    pub(super) page: String,
    pub(super) cents: u64,
    pub(super) at: i64,
}

/// Emits what a user has spent, once the user has been away for 90 seconds.
pub(super) struct Away;

impl Processor for Away {
    type Key = String;
    type In = Click;
    type Out = u64;
    type State = u64;

    fn record(&self, at: &mut Context<'_, Self>, click: Click) -> Result<(), BoxError> {
        *at.state.get_or_insert(0) += click.cents;
        at.wake_at(at.time + 90 * SECOND);
        Ok(())
    }

    fn timer(&self, at: &mut Context<'_, Self>) -> Result<(), BoxError> {
        let spent = at.state.take().ok_or("a timer without its state")?;
        at.emit(spent);
        Ok(())
    }
}

/// Appends the partition and offset of each row to a file.
pub(super) struct Places(pub(super) PathBuf);

impl Sink<(), String> for Places {
    async fn write(&mut self, rows: &[Row<(), String>]) -> Result<(), BoxError> {
        let lines: String = rows.iter().map(|row| format!("{} {}\n", row.partition, row.offset)).collect();
        Ok(File::options().append(true).open(&self.0)?.write_all(lines.as_bytes())?)
    }
}

pub(super) fn of_json<K: Key, V: Data>(name: &'static str) -> Topic<K, V> {
    Topic::new(name, json())
}
