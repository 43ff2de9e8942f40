//! Prints messages on stderr, asks questions on the terminal, and detects a closed stdout.

use crate::failure::{Failure, Outcome};
use crate::output::status::{self, PATIENCE};
use flowstone_platform::process;
use std::io::{self, BufRead, IsTerminal, Write};
use tokio::sync::oneshot;

/// Waits until the program that reads stdout has closed it. This lets `consume | head -1` end even if no more records
/// arrive. Never returns if stdout is a file.
pub(crate) async fn stdout_closed() {
    let (closed, is_closed) = oneshot::channel();
    // Use a thread, because the runtime's polling would make stdout non-blocking for every process that shares it. The
    // thread ends with the process.
    std::thread::spawn(move || {
        process::wait_until_closed(io::stdout());
        let _ = closed.send(());
    });
    let _ = is_closed.await;
}

/// Returns whether the program that reads stdout has closed it.
pub(crate) fn is_stdout_closed() -> bool {
    process::is_closed(io::stdout())
}

/// Prints a message on stderr. Ignores errors, such as a closed stderr.
pub(crate) fn say(what: std::fmt::Arguments<'_>) {
    status::print_above(what);
}

/// Prints a progress message on stderr, unless the process is a background job of a terminal.
pub(crate) fn remark(what: std::fmt::Arguments<'_>) {
    if !status::in_background() {
        say(what);
    }
}

/// Waits for `future` and returns its output. Prints the text `what` once if the wait takes more than a second.
pub(crate) async fn waiting_for<F: Future>(what: impl FnOnce() -> String, future: F) -> F::Output {
    let mut future = std::pin::pin!(future);
    tokio::select! {
        biased;
        done = &mut future => return done,
        () = tokio::time::sleep(PATIENCE) => remark(format_args!("{}", what())),
    }
    future.await
}

/// Returns whether [`confirm`] would ask.
pub(crate) fn would_ask(yes: bool) -> bool {
    !yes && io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Like [`confirm`], for `losses` that cannot be undone: without a terminal, only `yes` confirms them.
///
/// # Errors
/// Fails if there are losses, and they were not confirmed.
pub(crate) fn confirm_losses(losses: &[String], yes: bool) -> Outcome {
    if losses.is_empty() || yes {
        return Ok(());
    }
    if !would_ask(yes) {
        let losses = losses.join("; ");
        return Err(Failure::usage(format!("nothing was changed: {losses}; use --yes if that is meant")));
    }
    losses.iter().for_each(|loss| say(format_args!("warning: {loss}")));
    confirm("This cannot be undone. Change the settings all the same?", yes)
}

/// Asks the user to confirm an action. Succeeds without asking if `yes` is set or there is no terminal.
///
/// # Errors
/// Fails if the answer was not yes.
pub(crate) fn confirm(question: &str, yes: bool) -> Outcome {
    if !would_ask(yes) {
        return Ok(());
    }
    let _ = write!(io::stderr(), "{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer).map_err(|error| Failure::failed(format!("cannot read: {error}")))?;
    if matches!(answer.trim(), "y" | "Y" | "yes") {
        Ok(())
    } else {
        Err(Failure::failed("nothing was changed; answer y, or use --yes"))
    }
}
