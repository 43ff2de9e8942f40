//! The last phase of `flowstone verify queue`: waits until a queue has finished its records, and reads its dead letters
//! and outputs.

use super::{Checked, Workbench};
use crate::commands::verify::ending::told;
use crate::failure::{Exit, Failure, Outcome};
use flowstone_client::admin::QueueDescription;
use flowstone_client::{Client, ConsumerRecord, Isolation, OffsetSpec, StartAt, StopAt};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Time between two looks at a queue, and between two attempts to read.
const PAUSE: Duration = Duration::from_millis(200);
/// The header of a dead letter that has the number of deliveries, as text.
const DELIVERIES_HEADER: &[u8] = b"__dlq.errors.delivery.count";

/// Completes the history of a queue. `ends` has the highest acknowledged offset of each partition. Fails if nothing goes
/// on for the time `heal`.
pub(super) async fn finish(
    bench: &Workbench,
    queue: &Checked,
    client: &Client,
    ends: &BTreeMap<i32, i64>,
    heal: Duration,
) -> Outcome {
    let drained = wait_until_drained(queue, client, ends, heal).await;
    // The dead letters of a queue that is stuck can show anomalies too.
    let deadline = Instant::now() + if drained.is_ok() { heal } else { Duration::ZERO };
    let letters =
        read_by(deadline, bench, client, &queue.dead_letter_topic, |letter| note_letter(bench, queue, letter));
    let mut read = letters.await;
    if let Some(topic) = &queue.output_topic {
        let outputs = read_by(deadline, bench, client, topic, |output| {
            match bench.run.decode(output.value_bytes().unwrap_or_default()) {
                Ok(value) => queue.history().output(value),
                Err(why) => queue.history().damaged(None, format!("the output at offset {}: {why}", output.offset)),
            }
        });
        read = read.and(outputs.await.map(|()| queue.history().outputs_read()));
    }
    drained.and(read).map(|()| queue.history().drained())
}

async fn wait_until_drained(queue: &Checked, client: &Client, ends: &BTreeMap<i32, i64>, heal: Duration) -> Outcome {
    let (mut lowest_lag, mut deadline) = (u64::MAX, Instant::now() + heal);
    loop {
        let obstacle = match client.admin().describe_queue(&queue.name, 1).await {
            Ok(described) => {
                if let Some(lag) = described.figures.lag.filter(|lag| *lag < lowest_lag) {
                    (lowest_lag, deadline) = (lag, Instant::now() + heal);
                }
                let Some(obstacle) = obstacle(&described, ends) else { return Ok(()) };
                obstacle
            }
            Err(error) if error.is_not_found() => return Err(error.into()),
            Err(error) => told(error.into()),
        };
        if Instant::now() > deadline {
            return Err(Failure::failed(format!("queue {} finished no record for {heal:?}: {obstacle}", queue.name)));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns why a queue is not known to have finished all acknowledged records.
fn obstacle(described: &QueueDescription, ends: &BTreeMap<i32, i64>) -> Option<String> {
    if let Some(missing) = ends.keys().find(|number| described.partitions.iter().all(|it| it.partition != **number)) {
        return Some(format!("it does not have partition {missing}"));
    }
    described.partitions.iter().find_map(|partition| {
        let number = partition.partition;
        let Some(progress) = &partition.progress else {
            return Some(format!("partition {number}: {}", partition.error.as_deref().unwrap_or("unknown")));
        };
        // A deposed leader may report no lag although it lacks records.
        let is_behind = ends.get(&number).is_some_and(|end| progress.lowest_unfinished <= *end);
        (is_behind || progress.lag > 0).then(|| {
            let state = progress.open_jobs.first().map_or("not read", |job| job.state.as_str());
            let state = progress.stall.as_deref().unwrap_or(state);
            format!("offset {} of partition {number}: {state}", progress.lowest_unfinished)
        })
    })
}

/// Passes each committed record of `topic` to `note` once. After an error it tries again until `deadline`.
async fn read_by(
    deadline: Instant,
    bench: &Workbench,
    client: &Client,
    topic: &str,
    note: impl Fn(&ConsumerRecord),
) -> Outcome {
    let mut next = 0;
    loop {
        let once = |record: &ConsumerRecord| {
            if record.offset >= next {
                next = record.offset + 1;
                note(record);
            }
        };
        match read(bench, client, topic, once).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(PAUSE).await,
            read => return read.map_err(|failure| failure.context(format_args!("cannot read {topic}"))),
        }
    }
}

async fn read(bench: &Workbench, client: &Client, topic: &str, mut note: impl FnMut(&ConsumerRecord)) -> Outcome {
    let ends = client.admin().list_offsets_linearizable(&[(topic, 0, OffsetSpec::End)]).await?;
    let end = ends.first().ok_or_else(|| Failure::failed("the broker named no end"))?.high_watermark;
    let consumer = client.consumer().partition(topic, 0).start_at(StartAt::Earliest).stop_at(StopAt::Offset(end));
    let mut consumer = consumer.isolation(Isolation::ReadCommitted).build().await?;
    let silence = |_| Failure::new(Exit::Unreachable, "no record arrived; --timeout waits longer");
    while let Some(record) =
        tokio::time::timeout(bench.common.timeout, consumer.next_record()).await.map_err(silence)?
    {
        note(&record?);
    }
    Ok(())
}

fn note_letter(bench: &Workbench, queue: &Checked, letter: &ConsumerRecord) {
    let header = letter.headers.iter().rfind(|(key, _)| key == DELIVERIES_HEADER);
    let count = header.and_then(|(_, count)| str::from_utf8(count.as_deref()?).ok()?.parse().ok());
    let why = match (bench.run.decode(letter.value_bytes().unwrap_or_default()), count) {
        (Ok(value), Some(count)) => return queue.history().dead_letter(value, count),
        (Ok(_), None) => "it has no number of deliveries".to_owned(),
        (Err(why), _) => why.to_string(),
    };
    queue.history().damaged(None, format!("the dead letter at offset {}: {why}", letter.offset));
}
