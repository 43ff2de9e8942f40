//! Compares a broker's file `history` with what its release read there.
//!
//! The file covers only one day. So its times are moved up to the present before the broker opens it, and its layout
//! stays as the release wrote it. `docs/internals/formats.md` describes the layout.

use std::fs;

use flowstone_client::{Client, HistoryOf, HistorySpan};
use flowstone_test_support::stores::{Store, items, text};
use flowstone_test_worlds::cluster::{present, until};
use serde_json::Value;

const TICK_MS: i64 = 5000;
/// Ticks of the longest step. A shift is a multiple of it, so that each point stays whole.
const LONGEST_STEP: i64 = 120;
const HEADER_BYTES: usize = 16;
/// For the broker, for topics and for groups: the number of series, and the rings for the hour and for the day. A ring
/// is the ticks of its step, and its number of points.
const LAYOUTS: [(usize, [(i64, i64); 2]); 3] =
    [(6, [(1, 720), (60, 288)]), (4, [(6, 120), (120, 144)]), (3, [(6, 120), (120, 144)])];

/// A file whose latest sample is 10 to 20 minutes old.
pub(super) struct Recent {
    shift_ms: i64,
}

impl Recent {
    /// Moves the times in the file, if the store says what its history has.
    pub(super) fn make(store: &Store) -> Option<Recent> {
        store.expected.get("history")?;
        let path = store.path("broker-1/history");
        let mut bytes = fs::read(&path).expect("the store has the file");
        let latest = i64::from_le_bytes(*bytes[HEADER_BYTES..].first_chunk().expect("a tick"));
        let shift = ((present().get() / TICK_MS - latest) / LONGEST_STEP - 1) * LONGEST_STEP;

        let mut rest = Fields(&mut bytes[HEADER_BYTES..]);
        rest.move_time(shift);
        for _start in 0..rest.count() {
            rest.move_time(shift * TICK_MS);
        }
        for (series, rings) in LAYOUTS {
            for _item in 0..rest.count() {
                let name_bytes = rest.count();
                rest.take(name_bytes);
                rest.move_time(shift);
                rest.move_time(shift);
                rest.count();
                let has_rings = rest.take(1)[0] != 0;
                for (step, points) in rings.into_iter().filter(|_| has_rings) {
                    let [all, turned] = [points, shift / step % points].map(|count| 4 * series * count as usize);
                    rest.take(all).rotate_right(turned);
                }
            }
        }
        assert_eq!(rest.0.len(), 4, "only the checksum is left");
        let (body, checksum) = bytes.split_last_chunk_mut().expect("a checksum");
        *checksum = crc32fast::hash(body).to_le_bytes();
        fs::write(path, bytes).expect("it is writable");
        Some(Recent { shift_ms: shift * TICK_MS })
    }

    /// Checks that each query returns the points that the release returned.
    pub(super) async fn expect(&self, client: &Client, queries: &Value) {
        for query in items(queries) {
            let span = if query["span"] == "day" { HistorySpan::Day } else { HistorySpan::Hour };
            let of = match (query["topic"].as_str(), query["group"].as_str()) {
                (Some(topic), _) => HistoryOf::Topics(vec![topic.to_owned()]),
                (_, Some(group)) => HistoryOf::Groups(vec![group.to_owned()]),
                _ => HistoryOf::Cluster,
            };
            let read = async || client.admin().read_history(of.clone(), span).await.map_err(|error| error.to_string());
            let history = until("the history", read).await;
            for point in items(&query["points"]) {
                let at_ms = point[1].as_i64().expect("a time") + self.shift_ms;
                let number = (at_ms - history.first_ms) / i64::from(history.step_ms);
                let found = history.items[0].series[text(&point[0])][number as usize].unwrap_or_default();
                let expected = point[2].as_f64().expect("a value");
                assert!((found - expected).abs() <= expected / 100.0, "{of:?}, {span:?}: {point} is {found}");
            }
        }
    }
}

/// The part of the file that has not been passed.
struct Fields<'a>(&'a mut [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, bytes: usize) -> &'a mut [u8] {
        self.0.split_off_mut(..bytes).expect("the file goes on")
    }

    fn count(&mut self) -> usize {
        u32::from_le_bytes(*self.take(4).first_chunk().expect("four bytes")) as usize
    }

    /// Adds `shift` to a time. Zero stands for no time, and stays.
    fn move_time(&mut self, shift: i64) {
        let field: &mut [u8; 8] = self.take(8).first_chunk_mut().expect("eight bytes");
        let time = i64::from_le_bytes(*field);
        if time != 0 {
            *field = (time + shift).to_le_bytes();
        }
    }
}
