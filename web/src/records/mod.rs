//! The routes that write and read records.
//!
//! ```text
//! request --> range --> reading -------------------------------> page, events or export
//!                         |-- merge + windows (by time) --|
//!                         |-- flow (as records arrive)  --|-- feed --> scan
//!                         |-- indexed (one key)         ------------> scan
//! ```
//!
//! A [`cursor::Cursor`] holds all positions of a reader, so any broker can answer its next request. The [`shelf`] only
//! saves that broker from fetching the same batches again.

mod body;
mod commit;
mod copies;
mod csv;
mod cursor;
mod delay;
mod download;
mod erasures;
mod events;
mod export;
mod feed;
mod flow;
mod indexed;
mod jobs;
mod kept;
mod keys;
mod lane;
mod memory;
mod merge;
mod offsets;
pub(crate) mod once;
mod page;
mod placement;
mod produce;
mod producer;
mod proxy;
mod range;
mod read;
mod reading;
mod request;
mod resend;
mod scan;
mod schemas;
mod shelf;
pub(crate) mod slots;
mod sql;
pub(crate) mod state;
mod tasks;
mod topic;
mod versions;
mod webhook;
mod windows;

use http::Method;

use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::new(Method::GET, "topics/{topic}/records", request::PARAMETERS, read::records),
        Route::new(Method::POST, "topics/{topic}/records", &["keep_partitions", "delay"], produce::records),
        Route::new(Method::GET, "topics/{topic}/placement", &["key", "key_base64"], placement::placement),
        Route::new(Method::GET, "topics/{topic}/value", download::PARAMETERS, download::value),
        Route::new(Method::POST, "topics/{topic}/value", webhook::PARAMETERS, produce::value).taking_other_parameters(),
        Route::new(Method::GET, "topics/{topic}/key", download::PARAMETERS, download::key),
        Route::new(Method::GET, "topics/{topic}/offsets", &["at", "partition"], offsets::find),
        Route::new(Method::POST, "topics/{topic}/resend/preview", &[], resend::preview),
        Route::new(Method::POST, "topics/{topic}/resend", &[], resend::send),
        Route::new(Method::POST, "queues/{queue}/retry", &["dry_run"], resend::retry),
        Route::new(Method::POST, "sql", &[], sql::query),
        Route::new(Method::GET, "erasures", &[], erasures::under_way),
        Route::new(Method::POST, "erasures", &["dry_run"], erasures::erase),
        Route::new(Method::POST, "erasures/status", &["omit_keys", "search"], erasures::status),
        Route::new(Method::POST, "groups/{group}/commit", &[], commit::cursor),
        Route::new(Method::GET, "subjects/{subject}/example", &["version"], schemas::example),
    ];
    routes.extend(keys::routes());
    routes.extend(jobs::routes());
    routes
}
