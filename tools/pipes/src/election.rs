//! Admits one runner of a pipe that has no database to lock: the one that owns the pipe's own topic in a group.

use std::time::Duration;

use flowstone_client::{ErrorCode, Lease, LeaseHolder, LeaseState, OnOutOfRange, StartAt};
use tokio::time::sleep;

use crate::error::{Error, Result};
use crate::pipe::Pipe;

/// Time after which the group gives up a runner that has died.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const LEAVE_MAX: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Stands by until this runner has the pipe, and then runs `work` for as long as it has it.
pub(crate) async fn in_charge(pipe: &Pipe, work: impl Future<Output = Result<()>>) -> Result<()> {
    let group = pipe.client.group(pipe.topic()).topic(pipe.topic()).session_timeout(SESSION_TIMEOUT);
    let mut member = group.start_at(StartAt::Latest).on_out_of_range(OnOutOfRange::Latest).join_for_leases().await?;
    let ended = async {
        let Some(lease) = stand_by(pipe, &mut member).await? else { return Ok(()) };
        pipe.take_charge();
        tokio::select! {
            ended = work => ended,
            lost = hold(&mut member, &lease) => Err(lost),
        }
    };
    let ended = ended.await;
    // Otherwise the next runner waits for the session's end.
    drop(member.leave(LEAVE_MAX).await);
    ended
}

/// Returns `None` if the runner is told to stop.
async fn stand_by(pipe: &Pipe, member: &mut LeaseHolder) -> Result<Option<Lease>> {
    let mut is_told = false;
    loop {
        tokio::select! {
            granted = member.changed() => {
                if let Some(lease) = granted?.pop() {
                    return Ok(Some(lease));
                }
            }
            () = pipe.stopped() => return Ok(None),
            () = sleep(LOOK_EVERY), if !is_told => {
                is_told = pipe.client.admin().describe_group(&pipe.topic()).await?.members.len() > 1;
                if is_told {
                    pipe.stand_by();
                }
            }
        }
    }
}

/// Returns when the lease is no longer held.
async fn hold(member: &mut LeaseHolder, lease: &Lease) -> Error {
    while lease.state() == LeaseState::Held {
        if let Err(error) = member.changed().await {
            return error.into();
        }
    }
    Error::passing("the cluster has not heard from this runner in time, so another may have the pipe")
}

/// Deletes a group of the pipe with its offsets, and returns whether there was one. Fails while the pipe runs.
pub(crate) async fn delete_group(pipe: &Pipe, group: &str) -> Result<bool> {
    match pipe.client.admin().delete_group(group).await {
        Ok(()) => Ok(true),
        Err(error) if error.code() == ErrorCode::UnknownGroup => Ok(false),
        Err(error) if error.code() == ErrorCode::GroupNotEmpty => Err(Error::stop(format!(
            "the pipe {} is running; stop its runners first, and after a kill wait for {SESSION_TIMEOUT:?}",
            pipe.name
        ))),
        Err(error) => Err(error.into()),
    }
}
