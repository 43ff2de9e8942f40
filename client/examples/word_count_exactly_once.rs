//! Counts words exactly once: the counts of a batch of lines are committed together with the offset after the batch, or
//! not at all. You can kill the program, or brokers, at any time and start them again. No line is counted twice or
//! skipped.
//!
//! `cargo run --release -p flowstone-client --example word_count_exactly_once -- localhost:7070 lines counts worker-1`

mod words;

use flowstone_client::{Client, ErrorCode, Record};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let place = words::WorkerArgs::from_args()?;
    let client = Client::connect(&place.servers).await?;
    let mut group =
        client.group("word-count").topics([&place.lines]).session_timeout(words::SESSION_TIMEOUT).join().await?;
    let mut producer = client.producer().transactional_id(&place.worker).build().await?;
    while let Some(batch) = group.next_batch().await {
        let batch = batch?;
        let counted = producer
            .transaction(async |t| {
                for (word, count) in words::count(&batch) {
                    drop(t.send(Record::to(&place.counts).key(word).value(count.to_string())).await?);
                }
                t.consumed(&batch);
                Ok(())
            })
            .await;
        match counted {
            // Another worker owns the partition now and reads the lines again. This transaction was aborted.
            Err(error) if error.code() == ErrorCode::NotAssigned => {}
            // Stop on any other error. That is safe, because the next worker continues from the committed offset.
            counted => counted?,
        }
    }
    Ok(())
}
