//! Events about the partitions of a group member, for programs that keep state per partition.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures::Stream;
use tokio::sync::mpsc;

use crate::group::shared::{Guard, Notice};

/// A change to the partitions that a group member reads. Partitions are given as topic and partition number.
#[derive(Debug)]
#[non_exhaustive]
pub enum GroupEvent {
    /// The member reads these partitions from now on. Their positions are known, and can be changed with
    /// [`GroupConsumer::seek`](crate::GroupConsumer::seek).
    Assigned(Vec<(String, i32)>),
    /// Partitions are being revoked from this member, and the consumer returns no more of their records. They move to
    /// other members when the [`Revocation`] is dropped. Until then the program can finish and commit its work.
    Revoking(Revocation),
    /// These partitions may already be assigned to another member. This member cannot commit offsets for them any more.
    Lost(Vec<(String, i32)>),
}

/// Partitions that are moving from this member to others. The move waits until this value is dropped, but no longer
/// than the rebalance timeout. After that the group continues without this member.
#[derive(Debug)]
#[must_use = "dropping it releases the partitions"]
pub struct Revocation {
    partitions: Vec<(String, i32)>,
    /// Releases the revoked partitions to the group when dropped.
    _guard: Guard,
}

impl Revocation {
    /// Returns the revoked partitions, as topic and partition number.
    pub fn partitions(&self) -> &[(String, i32)] {
        &self.partitions
    }

    /// Releases the revoked partitions so that other members can take them over. Equivalent to dropping the value.
    pub fn done(self) {}
}

impl From<Notice> for GroupEvent {
    fn from(notice: Notice) -> Self {
        match notice {
            Notice::Assigned(partitions) => Self::Assigned(partitions),
            Notice::Revoking(guard, partitions) => Self::Revoking(Revocation { partitions, _guard: guard }),
            Notice::Lost(partitions) => Self::Lost(partitions),
        }
    }
}

/// Stream of a group member's events, starting when the stream was created. The stream ends when the membership ends,
/// when [`GroupConsumer::events`](crate::GroupConsumer::events) is called again, or when more than a thousand events
/// are unread.
#[derive(Debug)]
pub struct GroupEvents {
    receiver: mpsc::Receiver<Notice>,
}

impl GroupEvents {
    pub(crate) fn new(receiver: mpsc::Receiver<Notice>) -> Self {
        Self { receiver }
    }

    /// Returns the next event; `None` after the stream has ended.
    pub async fn next(&mut self) -> Option<GroupEvent> {
        self.receiver.recv().await.map(GroupEvent::from)
    }
}

impl Stream for GroupEvents {
    type Item = GroupEvent;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<GroupEvent>> {
        self.receiver.poll_recv(context).map(|notice| notice.map(GroupEvent::from))
    }
}
