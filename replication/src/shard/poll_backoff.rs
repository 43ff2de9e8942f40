//! Makes polling rare while it finds nothing. Polling means looking for a message in a loop instead of sleeping.

/// Size up to which a write is worth polling for. For a larger one, waking a thread is a small part of the work.
pub const POLLED_WRITE_BYTES_MAX: usize = 16 << 10;
/// Maximum number of waits without polling after a poll has found nothing.
pub(crate) const SKIPS_MAX: u32 = 255;

/// Decides during which waits a thread polls. Each poll that finds nothing doubles the number of waits that are skipped.
#[derive(Debug, Default)]
pub struct PollBackoff {
    /// Number of waits between the last poll and the next one. 0 if the last poll found a message.
    skips: u32,
    skips_left: u32,
}

impl PollBackoff {
    /// Returns whether to poll now. Call it once per wait.
    pub fn is_due(&mut self) -> bool {
        let is_due = self.skips_left == 0;
        self.skips_left = self.skips_left.saturating_sub(1);
        is_due
    }

    /// Notes whether a poll has found a message.
    pub fn polled(&mut self, has_found: bool) {
        self.skips = if has_found { 0 } else { (2 * self.skips + 1).min(SKIPS_MAX) };
        self.skips_left = self.skips;
    }
}
