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
//! | `needed_schemas` | adds the subjects that the records need, or says that they were left out |
//! | `doubts` | keeps a comparison that has looked at nothing from being "equal" |

#![forbid(unsafe_code)]

mod calls;
mod doubts;
mod facts;
mod judge;
mod needed_schemas;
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
        let sides = [a, b];
        let meets_kafka = a.is_kafka() || b.is_kafka();
        let view_of_a = View { options, prefix: "", meets_kafka, now_ms };
        let view_of_b = View { prefix: &options.prefix, ..view_of_a };

        // The copy is read first, so that a running original cannot make it look ahead.
        let state_of_b = read::all(b, view_of_b).await;
        let state_of_a = read::all(a, view_of_a).await;
        let mut states = [state_of_a, state_of_b];

        if options.wants(Kind::Records) {
            records::level_bounds(sides, &mut states, options).await;
        }
        if options.records && options.wants(Kind::Erasures) {
            records::drop_needless_erasures(sides, &mut states, options).await;
        }

        let mut of_records = judge::kind(Kind::Records, &states, options);
        let mut named_schemas = None;
        if options.wants(Kind::Records) {
            named_schemas = records::compare(sides, &states, options, on_progress, &mut of_records).await;
        }
        let of_schemas = needed_schemas::judge(sides, &mut states, view_of_a, named_schemas).await;

        let kinds = Kind::ALL.iter().map(|&kind| match kind {
            Kind::Records => of_records.clone(),
            Kind::Schemas => of_schemas.clone(),
            _ => judge::kind(kind, &states, options),
        });
        let mut report = Report::of(kinds.collect());
        doubts::add(sides, &states, options, &mut report).await;
        report
    })
}
