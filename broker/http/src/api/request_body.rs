//! Receives the body of a request within the limits on its size, its memory and its time.

use std::time::Duration;

use axum::body::{Bytes, HttpBody};
use flowstone_broker_net::sockets::buffer_space::{BufferSpace, FREE_BYTES_MAX, Reserved};
use flowstone_protocol::ErrorCode;
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::time::{Instant, timeout, timeout_at};

use super::refusal::Refusal;

/// Number of bytes that a client must send per `limits.message_timeout`, unless its body ends before.
const PROGRESS_BYTES_MIN: usize = 1 << 20;
/// Time for which the rest of a refused body is read and dropped.
const DISCARD_MAX: Duration = Duration::from_secs(2);

/// Receives `body`, which may have `bytes_max` bytes. The returned reservation covers its memory.
pub(super) async fn receive(
    body: &mut Incoming,
    bytes_max: usize,
    space: &BufferSpace,
    patience: Duration,
) -> Result<(Bytes, Reserved), Refusal> {
    let too_large = || {
        let why = format!("the body is larger than {bytes_max} bytes, the limit for this request; send less at once");
        Refusal::new(ErrorCode::MessageTooLarge, why)
    };
    let stated = body.size_hint().exact().map_or(0, |bytes| usize::try_from(bytes).unwrap_or(usize::MAX));
    if stated > bytes_max {
        return Err(too_large());
    }
    let mut reserved = reserve(space, stated, patience).await?;
    let (mut bytes, mut progress_bytes, mut deadline) = (Vec::with_capacity(stated), 0, Instant::now() + patience);
    loop {
        let frame = timeout_at(deadline, body.frame()).await.map_err(|_| {
            let why = "the body has not arrived within `limits.message_timeout`; nothing was done; send it again";
            Refusal::new(ErrorCode::TimedOut, why).with_status(StatusCode::REQUEST_TIMEOUT)
        })?;
        let Some(frame) = frame else { return Ok((bytes.into(), reserved)) };
        let frame = frame.map_err(|error| Refusal::invalid(format!("cannot read the body: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        let total = bytes.len() + data.len();
        if total > bytes_max {
            return Err(too_large());
        }
        // A body of unknown length reserves the most that it may have, so that no two wait for each other's space.
        let must_reserve = total > FREE_BYTES_MAX as usize && reserved.is_empty();
        if must_reserve {
            reserved = reserve(space, bytes_max, patience).await?;
        }
        bytes.extend_from_slice(&data);
        if must_reserve || total >= progress_bytes + PROGRESS_BYTES_MIN {
            (progress_bytes, deadline) = (total, Instant::now() + patience);
        }
    }
}

async fn reserve(space: &BufferSpace, bytes: usize, patience: Duration) -> Result<Reserved, Refusal> {
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
    if let Some(reserved) = space.try_reserve(bytes) {
        return Ok(reserved);
    }
    timeout(patience, space.reserve(bytes)).await.map_err(|_| {
        Refusal::new(ErrorCode::Overloaded, "other requests use all of `limits.receiving_bytes`; try again")
    })
}

/// Reads and drops the rest of a body in the background. Closing a socket with unread bytes would reset it, and a
/// client that is still sending would never see why it is refused.
pub(super) fn discard(mut body: Incoming) {
    if !body.is_end_stream() {
        tokio::spawn(timeout(DISCARD_MAX, async move { while let Some(Ok(_)) = body.frame().await {} }));
    }
}
