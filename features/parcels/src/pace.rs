//! Predicts whether the next parcel will pay, so that no batch waits for a parcel that is never put.

use std::time::Instant;

use flowstone_protocol::BrokerId;

use crate::reason::Reason;
use crate::settings::Settings;

/// Longest pause after parcels that did not pay, in intervals.
const PAUSE_MAX: u32 = 32;
/// Longest lull that earlier traffic makes up for, in intervals.
const LULL_MAX: u128 = 8;

/// The rate of a broker's batches. It needs no timer: an interval ends with the first batch after its time.
#[derive(Default)]
pub(crate) struct Pace {
    interval: Option<Interval>,
    /// Bytes by which the latest intervals have exceeded their price; `None` if they have not reached it. Without a
    /// surplus, each stall of a producer would send the following interval directly.
    surplus: Option<u128>,
    /// Length of the pause if the next parcel does not pay, in intervals; 0 if the last parcel has paid.
    pause: u32,
    paused_until: Option<Instant>,
}

struct Interval {
    began: Instant,
    bytes: usize,
    loaders: Vec<BrokerId>,
}

impl Pace {
    /// Counts a batch. Returns why it should not open a parcel, if there is a reason.
    pub(crate) fn count(
        &mut self,
        bytes: usize,
        loaders: &[BrokerId],
        settings: &Settings,
        now: Instant,
    ) -> Option<Reason> {
        let length = settings.gather;
        if let Some(last) = self.interval.take_if(|it| now >= it.began + length) {
            // Silence has made the interval longer, and so raises its price. Bursts then count if they are large enough.
            let price = settings.price(last.loaders.len()) as u128;
            let owed = (price * (now - last.began).as_nanos()).div_ceil(length.as_nanos().max(1));
            let brought = self.surplus.unwrap_or(0) + last.bytes as u128;
            self.surplus = brought.checked_sub(owed).map(|surplus| surplus.min(price * LULL_MAX));
        }
        let interval = self.interval.get_or_insert_with(|| Interval { began: now, bytes: 0, loaders: Vec::new() });
        interval.bytes += bytes;
        for loader in loaders {
            if !interval.loaders.contains(loader) {
                interval.loaders.push(*loader);
            }
        }
        if self.surplus.is_none() {
            return Some(Reason::Quiet);
        }
        self.paused_until.is_some_and(|until| now < until).then_some(Reason::TooSmall)
    }

    /// Notes whether a parcel has paid. One that has not may be due to a stall. Each further one in a row doubles a
    /// pause.
    ///
    /// A producer with few small requests under way is fast until its batches wait, and then cannot fill a parcel.
    /// Without the pause it would wait in every second interval, and save nothing.
    pub(crate) fn closed(&mut self, has_paid: bool, settings: &Settings, now: Instant) {
        self.paused_until = (!has_paid).then(|| now + settings.gather * self.pause);
        self.pause = if has_paid { 0 } else { (self.pause * 2).clamp(2, PAUSE_MAX) };
    }
}
