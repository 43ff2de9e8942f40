//! The route that locks jobs for its caller, and returns them with their receipts.

use std::io::Write as _;
use std::time::Duration;

use bytes::Bytes;
use flowstone_client::Queue;
use flowstone_client::queue::{Outcome, Receipt, Taken};
use flowstone_client::security::{Operation, Resource};
use flowstone_notation::record_json::{self, Shown};
use flowstone_notation::{Decoding, RecordView};
use flowstone_registry::{Decoder, Part};
use http::StatusCode;
use serde_json::json;

use super::{JOBS_MAX, open};
use crate::call::Call;
use crate::failure::Failure;
use crate::records::memory::Memory;
use crate::records::page::PAGE_BYTES_MAX;
use crate::records::request::{shown, wait};
use crate::records::schemas;
use crate::records::slots::Counted;
use crate::response::response;
use crate::route::Answer;

const WORKER_NAME_BYTES_MAX: usize = 255;

/// Jobs that are locked, and that the caller will not get. Dropping it gives them back, so that they do not wait for
/// their locks to expire, and lose no attempt.
struct Unsent {
    queue: Queue,
    receipts: Vec<Receipt>,
}

impl Drop for Unsent {
    fn drop(&mut self) {
        let jobs: Vec<_> = self.receipts.iter().map(|receipt| (*receipt, Outcome::GiveBack)).collect();
        if !jobs.is_empty()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let queue = self.queue.clone();
            // If this fails, the locks expire.
            runtime.spawn(async move { drop(queue.settle(&jobs).await) });
        }
    }
}

pub(super) async fn take(call: Call) -> Answer {
    call.has_no_body().await?;
    let (shown, wait) = (shown(&call.query)?, wait(&call.query)?.unwrap_or(Duration::ZERO));
    let count = call.query.get("count")?.unwrap_or(1);
    if !(1..=JOBS_MAX).contains(&count) {
        return Err(Failure::invalid(format!("`count` takes 1 to {JOBS_MAX}")));
    }
    let worker = call.query.get("worker")?.unwrap_or_else(|| format!("http-{:08x}", rand::random::<u32>()));
    if !(1..=WORKER_NAME_BYTES_MAX).contains(&worker.len()) {
        return Err(Failure::invalid(format!("`worker` takes a name of 1 to {WORKER_NAME_BYTES_MAX} bytes")));
    }
    let (queue, state, principal) = (open(&call)?, &call.shared.records, call.visitor.principal());
    let queue = queue.worker_name(worker).bytes_max(PAGE_BYTES_MAX);
    let slot = state.streams.take(principal, 1)?;
    let mut decoder = Decoder::new(schemas::registry(&call)?);
    // A broker that lacks memory locks nothing. Waiting takes none.
    let mut memory = Memory(state.memory.take(principal, 0)?);
    memory.admit().await?;
    memory.resize(0)?;

    let taken = tokio::select! {
        biased;
        reason = call.visitor.revoked(Operation::Read, Resource::group(call.name("queue"))) => Err(reason),
        taken = queue.take(count, wait) => taken,
    }?;
    let mut unsent = Unsent { queue, receipts: taken.jobs.iter().map(|job| job.receipt).collect() };
    taken.jobs.iter().for_each(|job| Decoding::note_view(&mut decoder, &(&job.record).into(), &Part::ALL));
    // Each record whose schema is missing tells why.
    let _ = decoder.load().await;
    let (text, sent) = write(&taken, shown, &decoder);
    memory.resize(text.len())?;
    unsent.receipts.drain(..sent);
    let body = Bytes::from_owner(Counted(memory.keep_with(text), slot));
    Ok(response(StatusCode::OK, "application/json", body.into()))
}

/// Returns the answer, and the number of jobs in it. These are the first ones that fit, and at least one.
fn write(taken: &Taken, shown: Shown, decoder: &Decoder) -> (Vec<u8>, usize) {
    let (mut text, mut sent) = (b"{\"jobs\":[".to_vec(), 0);
    let lock_ms = taken.lock_time.as_millis();
    for job in &taken.jobs {
        let (record, before) = (RecordView::from(&job.record), text.len());
        text.extend((sent > 0).then_some(b','));
        record_json::write_shown(&record, shown, &mut text);
        record_json::add_decoded(&Decoding::new(&record, Some(decoder)), shown, &mut text);
        text.pop();
        // Writing to memory cannot fail.
        let _ = write!(
            text,
            ",\"receipt\":\"{}\",\"deliveries\":{},\"is_alone\":{},\"lock_ms\":{lock_ms}}}",
            job.receipt, job.deliveries, job.is_alone
        );
        if sent > 0 && text.len() > PAGE_BYTES_MAX {
            text.truncate(before);
            break;
        }
        sent += 1;
    }
    let missing: Vec<_> =
        taken.troubles.iter().map(|error| Failure::from(error.clone()).message().to_owned()).collect();
    let _ = writeln!(text, "],\"deliveries_max\":{},\"missing\":{}}}", taken.deliveries_max, json!(missing));
    (text, sent)
}
