//! Keeps the text of documents, which may be much larger than the memory, and reports the size after each edit.
//!
//! ```text
//! flowstone topic create edits -p 6 && flowstone topic create sizes -p 6
//! cargo run -p flowstone-streams --example large_state -- /tmp/documents-1
//! echo 'readme:Hello. ' | flowstone produce edits -k :
//! ```
//!
//! Start it several times, each with a state folder of its own. `FLOWSTONE_SERVER` names the brokers.
//!
//! | what is lost | where the state is then |
//! |---|---|
//! | a process | in its folder: the next start reads only the changes since |
//! | a machine | on a standby, which takes over without reading it again |
//! | all machines | in the brokers' changelog, from which an empty folder is filled |
//!
//! To restart the processes without a pause, stop one with SIGTERM or Ctrl-C and start it again. Go on with the next
//! one when no process is catching up.

#![allow(clippy::print_stdout, reason = "a program talks on stdout")]

use std::time::Duration;

use flowstone_streams::{App, BoxError, Client, TaskState, TaskStatus, Topic, json, text};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};

/// The state of one key. It must fit into a record, of 1 MB.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Document {
    text: String,
    edits: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct Size {
    bytes: usize,
    edits: u64,
}

/// The key is a document's name, and the value is text to append.
const EDITS: Topic<String, String> = Topic::new("edits", text());
const SIZES: Topic<String, Size> = Topic::new("sizes", json());

/// A standby that lacks fewer offsets than this counts as current.
const CURRENT_BELOW: u64 = 100;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let folder = std::env::args().nth(1).ok_or("name a folder for the state")?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let client = Client::connect(std::env::var("FLOWSTONE_SERVER").unwrap_or("localhost:7070".into())).await?;

    let app = App::new("documents").state_dir(folder).standbys(1);
    app.stream(EDITS)
        .fold("texts", |document: &mut Document, edit| {
            document.text.push_str(&edit);
            document.edits += 1;
        })
        .changes()
        .map(|document| Size { bytes: document.text.len(), edits: document.edits })
        .to(SIZES);

    let running = app.start(&client).await?;
    let mut printed = String::new();
    loop {
        tokio::select! {
            error = running.failed() => return Err(error.into()),
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            () = tokio::time::sleep(Duration::from_millis(200)) => {}
        }
        let line = summary(&running.status());
        if line != printed {
            println!("{line}");
            printed = line;
        }
    }
    // This commits and leaves the group, so the standbys take over without waiting for a timeout.
    Ok(running.stop().await?)
}

fn summary(tasks: &[TaskStatus]) -> String {
    let is_current = |task: &&TaskStatus| task.lag.is_some_and(|lag| lag < CURRENT_BELOW);
    let running = tasks.iter().filter(|task| task.state == TaskState::Running).count();
    let standby = tasks.iter().filter(|task| task.state == TaskState::Standby).filter(is_current).count();
    format!("tasks: {running} running, {standby} on standby, {} catching up", tasks.len() - running - standby)
}
