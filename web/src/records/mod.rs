//! The routes that write and read records.
//!
//! ```text
//! request --> range --> reading -------------------------------> page, events or export
//!                         |-- merge + windows (by time) --|
//!                         |-- flow (as records arrive)  --|-- feed --> scan
//!                         |-- indexed (one key)         ------------> scan
//! ```
//!
//! The broker keeps nothing between two requests of a reader: a [`cursor::Cursor`] holds all of its positions.

mod commit;
mod csv;
mod cursor;
mod download;
mod events;
mod export;
mod feed;
mod flow;
mod indexed;
mod keys;
mod memory;
mod merge;
mod offsets;
mod page;
mod produce;
mod range;
mod read;
mod reading;
mod request;
mod scan;
mod slots;
mod tasks;
mod topic;
mod windows;

use http::Method;

pub(crate) use self::produce::SharedProducer;
use self::slots::Slots;
use self::tasks::SearchThreads;
use crate::Limits;
use crate::route::Route;

/// What all reads on one broker share.
pub(crate) struct State {
    streams: Slots,
    searches: Slots,
    memory: Slots,
    search_threads: SearchThreads,
}

impl State {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            streams: Slots::new("reads (limits.http_streams)", limits.streams),
            searches: Slots::new("searches (limits.http_searches)", limits.searches),
            memory: memory::budget(),
            search_threads: SearchThreads::default(),
        }
    }
}

pub(crate) fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::new(Method::GET, "topics/{topic}/records", request::PARAMETERS, read::records),
        Route::new(Method::POST, "topics/{topic}/records", &[], produce::records),
        Route::new(Method::GET, "topics/{topic}/value", download::PARAMETERS, download::value),
        Route::new(Method::POST, "topics/{topic}/value", &["key", "partition", "header"], produce::value),
        Route::new(Method::GET, "topics/{topic}/key", download::PARAMETERS, download::key),
        Route::new(Method::GET, "topics/{topic}/offsets", &["at", "partition"], offsets::find),
        Route::new(Method::POST, "groups/{group}/commit", &[], commit::cursor),
    ];
    routes.extend(keys::routes());
    routes
}
