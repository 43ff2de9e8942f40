//! Code that the word count examples share: reads the command line, and counts the words of a batch.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_client::RecordBatch;

/// Time without heartbeats after which other workers take over a worker's partitions. Shorter than the default, because
/// these workers are killed often, and nobody reads their partitions during this time.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(3);

/// Command-line arguments of a worker.
pub(crate) struct WorkerArgs {
    /// `HOST:PORT` of a broker, or several addresses separated by commas.
    pub(crate) servers: String,
    /// Name of the topic with the lines of text.
    pub(crate) lines: String,
    /// Name of the topic for the counts. For each batch of lines, it gets the words and how often each occurs.
    pub(crate) counts: String,
    /// Name of this worker. Each worker needs a different name, and keeps it after a restart.
    pub(crate) worker: String,
}

impl WorkerArgs {
    /// Reads the command-line arguments: servers, topic of lines, topic of counts, name of the worker.
    pub(crate) fn from_args() -> Result<Self, &'static str> {
        let args: Vec<String> = std::env::args().skip(1).collect();
        let [servers, lines, counts, worker] = args.try_into().map_err(|_| "give SERVERS LINES COUNTS WORKER")?;
        Ok(Self { servers, lines, counts, worker })
    }
}

/// Returns how often each word occurs in a batch of lines.
pub(crate) fn count(batch: &RecordBatch) -> BTreeMap<&[u8], u64> {
    let mut words = BTreeMap::new();
    for line in batch {
        for word in line.value_bytes().unwrap_or_default().split(u8::is_ascii_whitespace) {
            if !word.is_empty() {
                *words.entry(word).or_insert(0) += 1;
            }
        }
    }
    words
}
