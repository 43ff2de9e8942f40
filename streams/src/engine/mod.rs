//! Runs the tasks of an app. It knows neither sockets nor clocks: records and time are arguments, and what is to be
//! written is returned. Worker threads, the test driver and the simulator all run this code.
//!
//! A task lives like this:
//!
//! ```text
//!   Changelog::follow ──► Task::start ──► feed, run ──► poll_seal ─────► (the transaction) ──► Task::committed
//!          ▲                                  ▲                                  │                    │
//!          │                                  └──────────────────────────────────┼────────────────────┘
//!          └───────────────────── Task::into_changelogs ◄──── failed or unknown ─┘
//! ```

mod cache;
mod changelog;
mod code;
pub(crate) mod fetch;
mod guard;
pub(crate) mod injected_bugs;
mod input;
mod journal;
mod keyed;
mod ledger;
mod letter;
mod marks;
mod moment;
mod notices;
mod operator;
mod outbox;
mod outlet;
mod pace;
mod queue;
mod scope;
pub(crate) mod shuffle;
mod start;
pub(crate) mod state;
mod task;
mod times;

pub(crate) use cache::{Cache, CacheBudget, value_key};
#[cfg(feature = "cli")]
pub(crate) use changelog::StoredPosition;
pub(crate) use changelog::{Changelog, Followed};
pub(crate) use code::{Code, Decoder, Opener};
pub(crate) use fetch::{ERASED, Fetch, Header, OwnedRecord, Raw};
pub(crate) use guard::catching;
pub(crate) use journal::{AsOf, Bytes, Journal, Replay};
pub(crate) use keyed::{Entry, Keyed, Timer, list, query as keyed_query};
pub(crate) use ledger::{InputRecord, Ledger, StoreRecord};
pub(crate) use letter::LETTER_BYTES_MIN;
pub(crate) use moment::{Moment, Standing, result_id};
pub(crate) use notices::Notice;
pub(crate) use operator::{AfterTick, Operator, Tick};
pub(crate) use outbox::{CORRECTION, Destination, Outbox, Outgoing, header_bytes};
pub(crate) use outlet::Outlet;
pub(crate) use pace::{Pace, Slowest};
pub(crate) use queue::Queue;
pub(crate) use scope::{Found, Origin, Scope};
pub(crate) use start::{Extent, GroupPosition, InputStart, Start, out_of_range};
pub(crate) use state::{State, named, tag};
pub(crate) use task::{Commit, Task, Urgency};
pub(crate) use times::{Timeline, Times};

/// The simulator must repeat a run from its seed, so its maps have a fixed order.
#[cfg(test)]
pub(crate) type HashMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::FixedState>;
#[cfg(not(test))]
pub(crate) type HashMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;

/// Most bytes of key and value in a record of an internal topic.
pub(crate) const RECORD_BYTES_MAX: usize = 1_000_000;

/// Returns `usual`. In this crate's unit tests it returns `small`, which the simulator's few records can reach.
pub(crate) const fn limit(usual: usize, small: usize) -> usize {
    if cfg!(test) { small } else { usual }
}
