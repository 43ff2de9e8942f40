//! The routes with which a worker takes the jobs of a queue, and settles them.
//!
//! The broker keeps nothing between the two: a receipt names the record and its lock.

mod settle;
mod take;

use flowstone_client::Queue;
use flowstone_client::security::{Operation, Resource};
use http::Method;

use crate::call::Call;
use crate::failure::Failure;
use crate::route::Route;

/// Maximum number of jobs that one request takes or settles.
const JOBS_MAX: usize = 1_000;

pub(super) fn routes() -> [Route; 2] {
    [
        Route::new(Method::POST, "queues/{queue}/take", &["count", "wait", "worker", "decode", "cut"], take::take),
        Route::new(Method::POST, "queues/{queue}/settle", &[], settle::settle),
    ]
}

/// Returns the queue of the request's path, if the visitor may work on it. The leaders check its topics.
fn open(call: &Call) -> Result<Queue, Failure> {
    let name = call.name("queue");
    call.visitor.check(Operation::Read, &Resource::group(name))?;
    // The queue's description shows the address of each worker.
    Ok(call.client()?.queue(name))
}
