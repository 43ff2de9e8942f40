//! Demonstrates most features of the client library: the program sends an order, and a group member reads the orders
//! and writes a bill for each, exactly once.
//!
//! Run `flowstone dev -n 3`, `flowstone topic create bills`, then `cargo run -p flowstone-client --example billing`.
//! The program continues to write bills for new orders until Ctrl-C.

#![allow(clippy::print_stdout, reason = "a program talks on stdout")]

use std::time::Duration;

use flowstone_client::{Client, Compression, ErrorCode, NewTopic, Record, RecordRef, StartAt};
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
struct Order {
    id: String,
    apples: u32,
}

/// Returns the bill for an order. The error is a JSON error, not a client error: inside a transaction, `?` accepts any
/// error type.
fn enrich(order: RecordRef<'_>) -> Result<String, serde_json::Error> {
    let order: Order = serde_json::from_slice(order.value_bytes().unwrap_or_default())?;
    println!("billed: {order:?}");
    Ok(format!("{} cents", u64::from(order.apples) * 40))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let order = Order { id: "17".to_owned(), apples: 2 };

    let client = Client::builder("localhost:7070").client_id("billing").connect().await?;
    let orders = NewTopic::new("orders").partitions(12).replicas(3).config("retention.ms", "604800000");
    match client.admin().create_topic(orders).await {
        Err(error) if error.code() == ErrorCode::TopicAlreadyExists => {} // the topic exists from an earlier run
        created => drop(created?),
    }

    let producer = client.producer().linger(Duration::from_millis(5)).compression(Compression::Zstd).build().await?;
    let ack = producer.send(Record::to("orders").key(&order.id).json(&order)?).await?; // waits for buffer space
    let at = ack.await?; // sends the batch at once, and waits for the acknowledgement
    producer.flush().await?;
    println!("ordered: partition {}, offset {}", at.partition, at.offset);

    let mut group = client.group("billing").topics(["orders"]).start_at(StartAt::Earliest).join().await?;
    let mut tx = client.producer().transactional_id("billing-0").build().await?;
    while let Some(batch) = group.next_batch().await {
        let batch = batch?;
        tx.transaction(async |t| {
            for r in &batch {
                t.send(Record::to("bills").key(r.key_bytes()).value(enrich(r)?)).await?;
            }
            t.consumed(&batch); // commits the offsets with the transaction
            Ok(())
        })
        .await?;
    }
    Ok(())
}
