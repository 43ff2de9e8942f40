//! The endings of the errors of replicas whose files have vanished, but whose records can still be had.

/// Ends the error while the data directory is elsewhere.
pub const PUT_BACK: &str = "put it back, and the broker goes on by itself; do not restart the broker before that";
/// Ends the error while deleted files cannot be written again.
pub const KEEP_RUNNING: &str = "mend that, and do not stop the broker, whose open files still have the records";

/// Returns whether a replica with the error `message` returns with its records once its advice is followed. Such a
/// replica is not lost, although the probes of its disk may fail.
pub fn keeps_records(message: &str) -> bool {
    message.contains(PUT_BACK) || message.contains(KEEP_RUNNING)
}
