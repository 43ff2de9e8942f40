//! The status line on stderr, which shows a command's progress or what it is waiting for.
//!
//! | source | on a terminal | otherwise |
//! |---|---|---|
//! | [`tell`], [`during`] | a "waiting for" line, which is erased before the next output | one line for each wait |
//! | [`Progress`] | a line that stays below other messages | nothing |
//! | [`LongWait`] | the same as [`Progress`] | a few lines |

use flowstone_basics::text::printable;
use flowstone_client::Wait;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use rustix::termios::tcgetwinsize;
use std::fmt::{self, Display};
use std::io::{self, IsTerminal, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Time after which a command shows what it is waiting for.
pub(super) const PATIENCE: Duration = Duration::from_secs(1);
/// Minimum time between two "waiting for" messages if stderr is not a terminal.
const SAY_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// Escape sequence that erases the current terminal line.
const CLEAR: &str = "\r\x1b[K";

/// Code that prints to stderr holds this lock while it writes.
static DRAWN: Mutex<Drawn> = Mutex::new(Drawn { is_waiting: false, bar: None });

/// Content of the status line on the terminal.
struct Drawn {
    /// Whether a "waiting for" line is on the terminal.
    is_waiting: bool,
    /// The progress line on the terminal, if any.
    bar: Option<ProgressBar>,
}

impl Drawn {
    fn erase_waiting(&mut self) {
        if std::mem::take(&mut self.is_waiting) {
            let _ = write!(io::stderr(), "{CLEAR}");
        }
    }
}

fn drawn() -> MutexGuard<'static, Drawn> {
    DRAWN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Erases the "waiting for" line. Must be called before anything else is written to the terminal.
pub(crate) fn clear() {
    drawn().erase_waiting();
}

/// Prints a message on stderr, in place of the "waiting for" line and above the progress line. Ignores errors.
pub(super) fn print_above(what: fmt::Arguments<'_>) {
    let mut drawn = drawn();
    drawn.erase_waiting();
    // Messages repeat names and texts that other people have chosen.
    let what = Vec::from_iter(what.to_string().split('\n').map(printable)).join("\n");
    let write = || {
        let _ = writeln!(io::stderr().lock(), "{what}");
    };
    match &drawn.bar {
        Some(bar) if in_foreground() => bar.suspend(write),
        _ => write(),
    }
}

/// Shows what the client is waiting for.
pub(crate) fn tell(wait: &Wait) {
    show(wait);
}

/// Awaits `future`. If that takes more than a second, shows the message `what` until the future completes.
pub(crate) async fn during<F: Future>(what: &str, future: F) -> F::Output {
    let mut future = std::pin::pin!(future);
    tokio::select! {
        biased;
        done = &mut future => return done,
        () = tokio::time::sleep(PATIENCE) => show(what),
    }
    let done = future.await;
    clear();
    done
}

fn show(wait: impl Display) {
    // While this process is a background job, the shell uses the terminal.
    if in_background() {
        return;
    }
    let mut drawn = drawn();
    let mut stderr = io::stderr().lock();
    // Ignore errors, such as a closed stderr.
    let _ = match columns() {
        Some(columns) => {
            drawn.is_waiting = true;
            write!(stderr, "{CLEAR}{}", fitting(wait, columns)).and_then(|()| stderr.flush())
        }
        None => writeln!(stderr, "{wait}"),
    };
}

/// Returns the width of the terminal in characters, or `None` if stderr is not a terminal.
fn columns() -> Option<usize> {
    let stderr = io::stderr();
    if !stderr.is_terminal() {
        return None;
    }
    let columns = tcgetwinsize(&stderr).map_or(0, |size| usize::from(size.ws_col));
    Some(if columns == 0 { 80 } else { columns })
}

/// Truncates a "waiting for" message to the terminal's width, because a wrapped line could not be erased later.
fn fitting(wait: impl Display, columns: usize) -> String {
    let text = format!("{wait} ...");
    if text.chars().count() < columns {
        return text;
    }
    text.chars().take(columns.saturating_sub(4)).chain("...".chars()).collect()
}

/// A progress line on stderr. It is drawn only while this process is in the foreground of the terminal, because a
/// background job would overwrite the shell's prompt.
#[derive(Debug)]
pub(crate) struct Progress {
    bar: Option<ProgressBar>,
}

impl Progress {
    pub(crate) fn new() -> Self {
        let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden());
        bar.set_style(ProgressStyle::default_spinner());
        Progress { bar: io::stderr().is_terminal().then_some(bar) }
    }

    /// Creates a progress line that is never drawn.
    pub(crate) fn hidden() -> Self {
        Progress { bar: None }
    }

    /// Updates the text of the progress line.
    pub(crate) fn show(&self, message: impl FnOnce() -> String) {
        let Some(bar) = self.bar.as_ref().filter(|bar| !bar.is_finished()) else { return };
        // Check this at every call, because the user may move a running job with `bg` and `fg`.
        let foreground = in_foreground();
        if foreground == bar.is_hidden() {
            bar.set_draw_target(if foreground { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() });
            drawn().bar = foreground.then(|| bar.clone());
        }
        if foreground {
            bar.set_message(message());
        }
    }

    /// Erases the progress line permanently. If the process runs in the background of a shell, the screen stays
    /// unchanged, so that the shell's prompt is not erased.
    pub(crate) fn clear(&self) {
        if let Some(bar) = &self.bar {
            drawn().bar = None;
            if !in_foreground() {
                bar.set_draw_target(ProgressDrawTarget::hidden());
            }
            bar.finish_and_clear();
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Shows on stderr what a long-running command is waiting for, and limits how often that is printed.
#[derive(Debug)]
pub(crate) struct LongWait {
    progress: Progress,
    said: PrintedNote,
}

impl LongWait {
    /// Creates the display that shows what a command is waiting for. The waiting time is measured from now.
    pub(crate) fn new() -> Self {
        Self { progress: Progress::new(), said: PrintedNote { began: Instant::now(), last: None } }
    }

    /// Shows what the command is waiting for now. `what` is a text such as `3 partitions to move`.
    pub(crate) fn show(&mut self, what: &str) {
        if io::stderr().is_terminal() {
            self.progress.show(|| format!("waiting for {what}"));
        } else if self.said.is_due(what, Instant::now()) {
            print_above(format_args!("waiting for {what}"));
        }
    }
}

#[derive(Debug)]
struct PrintedNote {
    began: Instant,
    last: Option<(Instant, String)>,
}

impl PrintedNote {
    fn is_due(&mut self, what: &str, now: Instant) -> bool {
        let is_due = match &self.last {
            None => now.saturating_duration_since(self.began) >= PATIENCE,
            Some((at, last)) => last != what && now.saturating_duration_since(*at) >= SAY_AGAIN_AFTER,
        };
        if is_due {
            self.last = Some((now, what.to_owned()));
        }
        is_due
    }
}

/// Returns whether stderr is the controlling terminal and this process is its foreground job.
fn in_foreground() -> bool {
    has_foreground() == Some(true)
}

/// Returns whether stderr is the controlling terminal and this process runs as a background job.
pub(super) fn in_background() -> bool {
    has_foreground() == Some(false)
}

/// Returns whether this process is in the foreground of its terminal. Returns `None` if stderr is not that terminal.
fn has_foreground() -> Option<bool> {
    let stderr = io::stderr();
    let foreground = stderr.is_terminal().then(|| rustix::termios::tcgetpgrp(&stderr).ok()).flatten()?;
    Some(foreground == rustix::process::getpgrp())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_text_is_cut_to_one_line() {
        assert_eq!(fitting("waiting for a leader", 80), "waiting for a leader ...");
        let cut = fitting("waiting for a leader of partition 3", 20);
        assert_eq!((cut.as_str(), cut.chars().count()), ("waiting for a le...", 19));
        assert_eq!(fitting("x", 0), "...");
    }

    #[test]
    fn wait_is_shown_after_a_second_and_changes_every_ten() {
        let began = Instant::now();
        let mut said = PrintedNote { began, last: None };
        let mut is_due = |what: &str, seconds: u64| said.is_due(what, began + Duration::from_secs(seconds));
        assert!(!is_due("a", 0));
        assert!(is_due("a", 1));
        assert!(!is_due("b", 2));
        assert!(!is_due("a", 11), "it is the same");
        assert!(is_due("b", 12));
    }
}
