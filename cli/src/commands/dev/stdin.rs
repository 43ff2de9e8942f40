//! Ends `flowstone dev --for-tests` together with the program that has started it.

use rustix::process::{Signal, getpid, kill_process};
use std::io;

/// Sends SIGTERM to this process once its stdin ends. The system closes a pipe even if its writer is killed.
pub(super) fn stop_at_end() {
    // The runtime would wait for a blocking task when it shuts down, so this is a thread of its own.
    std::thread::spawn(|| {
        // A stdin that cannot be read counts as closed.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        let _ = kill_process(getpid(), Signal::TERM);
    });
}
