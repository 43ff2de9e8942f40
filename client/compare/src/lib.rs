//! Compares two clusters, an original A and a copy B, in every [`Kind`] of state.
//!
//! A kind is equal only if all of it was read on both sides. The crate uses public APIs, and changes nothing that it
//! compares. It borrows the copier's connections to Kafka, but must never know what a copier or a restore has concluded.
//!
//! | file | does |
//! |---|---|
//! | `read` | turns one cluster into `facts`: named values, and the gaps where something could not be read |
//! | `judge` | turns the facts of both into a `report`. It is pure |
//! | `records` | reads both logs side by side, and compares the checksums of their records |

#![forbid(unsafe_code)]

mod calls;
mod facts;
mod judge;
mod options;
mod read;
mod records;
mod report;
mod side;

use flowstone_inventory::Kind;
use futures::future::LocalBoxFuture;

use self::options::View;
pub use self::options::{Filter, Options};
pub use self::records::Progress;
pub use self::report::{Finding, KindReport, Report, Verdict};
pub use self::side::Side;

/// Compares the copy `b` with the original `a`. Whatever fails is unknown in the report. `now_ms` decides which delays
/// of jobs are over.
#[inline(never)]
pub fn compare<'a>(
    [a, b]: [&'a Side; 2],
    options: &'a Options,
    now_ms: i64,
    on_progress: &'a dyn Fn(Progress),
) -> LocalBoxFuture<'a, Report> {
    Box::pin(async move {
        let meets_kafka = a.is_kafka() || b.is_kafka();
        let view = |prefix| View { options, prefix, meets_kafka, now_ms };
        // The copy is read first, so that a running original cannot make it look ahead.
        let of_b = read::all(b, view(options.prefix.as_str())).await;
        let mut states = [read::all(a, view("")).await, of_b];
        if options.wants(Kind::Records) {
            records::level_bounds([a, b], &mut states, options).await;
        }
        if options.records && options.wants(Kind::Erasures) {
            records::drop_needless_erasures([a, b], &mut states, options).await;
        }
        let mut kinds = Vec::new();
        for &kind in Kind::ALL {
            let mut report = judge::kind(kind, [&states[0][kind], &states[1][kind]], options);
            if kind == Kind::Records && options.wants(kind) {
                records::compare([a, b], &states, options, on_progress, &mut report).await;
            }
            kinds.push(report);
        }
        Report::of(kinds)
    })
}
