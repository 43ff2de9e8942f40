//! What a query's pipe does about an erasure in one of its topics, besides deleting a table's row.

use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};

use flowstone_basics::backoff::Backoff;
use flowstone_sql::Query;
use flowstone_streams::{App, Topic};

use super::{DELAYS, Settings};
use crate::bad_records::{self, OnBad};
use crate::error::Error;
use crate::pipe::Pipe;

/// Adds the steps that repeat each erasure in the dead letters, and that warn if the query cannot take its rows back.
pub(super) fn follow(app: &App, pipe: &Pipe, settings: &Settings, query: &Query) {
    app.call_steps("the erasure of dead letters");
    for topic in query.topics() {
        let is_stream = query.reads_as_stream(&topic);
        let (warner, is_unwarned) = (pipe.clone(), AtomicBool::new(is_stream));
        let warning = format!(
            "a key was erased from {topic}, which the query reads as a stream, so its state and {} keep what the key's \
             records gave; to remove that, stop the pipe, run `flowstone pipe reset`, and empty the results",
            settings.topic
        );
        let keys = app.records(Topic::raw(&topic), move |record| {
            let key = record.key.filter(|_| record.is_erasure());
            if key.is_some() && is_unwarned.swap(false, Ordering::Relaxed) {
                warner.warn(&warning);
            }
            Ok::<_, Infallible>(key.map(<[u8]>::to_vec))
        });
        if settings.on_bad == OnBad::Keep {
            // A commit waits for the call, so a crash cannot skip it.
            let pipe = pipe.clone();
            let _ = keys.map_async(1, move |key| erase_letters(pipe.clone(), key));
        }
    }
}

/// It never fails, since that would make a dead letter with the key. The app ends once the call has taken too long.
async fn erase_letters(pipe: Pipe, key: Vec<u8>) -> Result<(), Infallible> {
    let mut backoff = Backoff::default();
    while let Err(error) = bad_records::erase(&pipe, &key).await {
        if !matches!(error, Error::Passing(_)) {
            pipe.warn(&error.to_string());
        }
        tokio::time::sleep(backoff.failed(DELAYS)).await;
    }
    Ok(())
}
