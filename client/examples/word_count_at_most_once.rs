//! Counts words at most once: the offset is committed before the counts are stored. If a worker crashes in between,
//! some lines are skipped, but none is counted twice.
//!
//! `cargo run --release -p flowstone-client --example word_count_at_most_once -- localhost:7070 lines counts worker-1`

mod words;

use flowstone_client::{Client, Record};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let place = words::WorkerArgs::from_args()?;
    let client = Client::builder(&place.servers).client_id(&place.worker).connect().await?;
    let mut group = client
        .group("word-count")
        .topics([&place.lines])
        .session_timeout(words::SESSION_TIMEOUT)
        .commit_manually()
        .join()
        .await?;
    let producer = client.producer().build().await?;
    while let Some(batch) = group.next_batch().await {
        let batch = batch?;
        // If the commit fails, do not count the lines: another member owns the partition now.
        if let Err(error) = group.commit().await {
            eprintln!("not committed: {error}");
            continue;
        }
        for (word, count) in words::count(&batch) {
            drop(producer.send(Record::to(&place.counts).key(word).value(count.to_string())).await?);
        }
        producer.flush().await?;
    }
    Ok(())
}
