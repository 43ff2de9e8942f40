//! Keeps the tables that each process has whole current.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicIsize, Ordering};

use flowstone_client::{Client, Consumer, OnOutOfRange, StartAt, StopAt};
use tokio::task::JoinSet;

use crate::engine::catching;
#[cfg(feature = "registry")]
use crate::engine::{OwnedRecord, Raw};
use crate::error::{Error, ErrorKind, Result, panic_message};
use crate::plan::Plan;
#[cfg(feature = "registry")]
use crate::registry::Role;

const PREFETCH_BYTES: usize = 1 << 20;

/// Reads each table to its end, and adds a task to `tasks` that follows it.
pub(super) async fn load(client: &Client, plan: &Arc<Plan>, tasks: &mut JoinSet<Result<()>>) -> Result<()> {
    let bytes = Arc::new(AtomicIsize::new(0));
    for (index, copy) in plan.copies.iter().enumerate() {
        let settings = client.consumer().topic(&copy.topic).prefetch_bytes(PREFETCH_BYTES);
        let settings = settings.on_out_of_range(OnOutOfRange::Earliest).leader_checks(true);
        let mut loading = settings.clone().stop_at(StopAt::End).build().await?;
        read(client, &mut loading, plan, index, &bytes).await?;
        let following = loading
            .positions()
            .into_iter()
            .fold(settings, |settings, at| settings.partition_at(&*at.topic, at.partition, StartAt::Offset(at.offset)));
        let (mut following, plan, bytes) = (following.build().await?, plan.clone(), bytes.clone());
        let client = client.clone();
        tasks.spawn(async move { read(&client, &mut following, &plan, index, &bytes).await });
    }
    Ok(())
}

/// Applies records until the consumer ends. `bytes` is the size of all such tables.
#[cfg_attr(not(feature = "registry"), expect(unused_variables, reason = "the client looks up schemas"))]
async fn read(client: &Client, consumer: &mut Consumer, plan: &Plan, index: usize, bytes: &AtomicIsize) -> Result<()> {
    let (copy, bytes_max) = (&plan.copies[index], plan.settings.memory_bytes / 4);
    while let Some(batch) = consumer.next_batch().await {
        let batch = batch?;
        #[cfg(feature = "registry")]
        let wire = plan.catalog.find(&Role::Copy(index));
        #[cfg(feature = "registry")]
        if let Some(wire) = wire {
            let mut ids = std::collections::BTreeSet::new();
            wire.add_missing(&batch, None, &mut ids);
            plan.catalog.wait_for(client, &ids, &format!("the table `{}` of app `{}`", copy.topic, plan.name)).await;
        }
        for record in &batch {
            let (topic, partition, offset) = (&copy.topic, record.partition(), record.offset());
            let apply = || {
                catching(plan.settings.is_guarded, || {
                    #[cfg(feature = "registry")]
                    if let Some(wire) = wire {
                        return (copy.apply)(Raw::from(record).plain(wire, OwnedRecord::from(record).headers)?.raw());
                    }
                    (copy.apply)(record.into())
                })
            };
            let applied = catch_unwind(AssertUnwindSafe(apply)).map_err(|panic| {
                let place = format!("offset {offset} of partition {partition} of topic `{topic}`");
                Error::new(ErrorKind::Step, format!("`everywhere` panicked at {place}: {}", panic_message(&*panic)))
            })?;
            let grown = applied.or_else(|reason| {
                let message = format!(
                    "`everywhere` cannot take the record at offset {offset} of partition {partition} of topic `{topic}`: \
                     {reason}"
                );
                // Each process reads the record at each start, so it would be a dead letter many times.
                match plan.settings.dead_letters {
                    Some(_) => tracing::warn!("{message}; it is skipped"),
                    None => return Err(Error::new(ErrorKind::BadRecord, message)),
                }
                Ok(0)
            })?;
            if bytes.fetch_add(grown, Ordering::Relaxed) + grown > bytes_max as isize {
                let message = format!(
                    "with `{topic}`, the tables that each process has whole need more than {bytes_max} bytes, a quarter of \
                     the app's memory; raise `memory`, or read it with `table`"
                );
                return Err(Error::new(ErrorKind::Setup, message));
            }
        }
    }
    Ok(())
}
