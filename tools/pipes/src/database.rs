//! What pipes from and to PostgreSQL share: the keys that name a database, and the lock that admits one runner.

use std::time::Duration;

use flowstone_postgres::{Connection, Target, quote_text};
use flowstone_tool_file::{Table, paths};
use tokio::time::timeout;

use crate::error::{Error, Result};
use crate::pipe::Pipe;

const LOCK_EVERY: Duration = Duration::from_millis(200);
/// Number of tries of a reset. The server ends the session of a runner a moment after the runner.
const RESET_TRIES: usize = 10;

/// After this time without a sign of life, PostgreSQL ends a [watched] session.
const SILENCE_MAX: &str = "60s";

/// Returns the target for a session that holds locks, so that a runner which is frozen loses them.
pub(crate) fn watched(target: Target) -> Target {
    // The last one is for a server that waits to send. No timeout of a statement interrupts that.
    let names = ["idle_session_timeout", "idle_in_transaction_session_timeout", "tcp_user_timeout"];
    names.into_iter().fold(target, |target, name| target.setting(name, SILENCE_MAX))
}

/// Reads the keys `postgres`, `password_file` and `ca`.
pub(crate) fn target(side: &Table<'_>) -> Option<Target> {
    let [password, ca] = ["password_file", "ca"].map(|key| side.text(key, |path| paths::existing(side.folder(), path)));
    let mut target = side.text("postgres", |text| Target::parse(text).map_err(|error| error.to_string()))?;
    if let Some(path) = password {
        target = target.password_file(path);
    }
    if let Some(path) = ca {
        target = target.ca(path);
    }
    Some(target.application_name("flowstone pipe"))
}

/// Stands by until `connection` has the pipe's lock. Returns `false` if the runner is told to stop before that.
pub(crate) async fn lock(pipe: &Pipe, connection: &mut Connection) -> Result<bool> {
    // A statement that waited for the lock would keep vacuum from removing rows for as long as the runner stands by.
    while !try_lock(pipe, connection).await? {
        pipe.stand_by();
        if timeout(LOCK_EVERY, pipe.stopped()).await.is_ok() {
            return Ok(false);
        }
    }
    pipe.take_charge();
    Ok(true)
}

/// Takes the pipe's lock, or fails because a runner has it.
pub(crate) async fn lock_for_reset(pipe: &Pipe, connection: &mut Connection) -> Result<()> {
    for _ in 0..RESET_TRIES {
        if try_lock(pipe, connection).await? {
            return Ok(());
        }
        tokio::time::sleep(LOCK_EVERY).await;
    }
    Err(Error::stop(format!("the pipe {} is running; stop its runners first", pipe.name)))
}

async fn try_lock(pipe: &Pipe, connection: &mut Connection) -> Result<bool> {
    // `hashtextextended` is the same in all sessions of a server, which is all that a lock needs.
    let key = format!("hashtextextended({}, 0)", quote_text(&format!("flowstone pipe {}", pipe.name)));
    let rows = connection.query(&format!("SELECT pg_try_advisory_lock({key})")).await?;
    Ok(rows.first().is_some_and(|row| row.flag(0)))
}
