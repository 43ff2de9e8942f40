//! The receiving end of a link with frames. One task reads, decodes and delivers.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use flowstone_protocol::peer as pb;
use flowstone_protocol::{BrokerId, Error, ErrorCode};
use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use super::super::config::APPEND_LINKS_MAX;
use super::super::inbound::{self, Inbound, MESSAGES_PER_TURN};
use super::super::shared::{Inlet, NetworkState};
use super::super::wire;
use super::pulse::Pulse;
use super::reader::{Next, Progress, Reader};
use super::writer::Writer;
use super::{PREFACE_BYTES, number_in};
use crate::sockets::buffer_space::{BufferSpace, Reserved};
use crate::sockets::connections::GuardedSocket;
use crate::sockets::rare::Rare;
use crate::sockets::receiving::PROGRESS_BYTES_MIN;

/// Serves a link until it ends, or until `drained` completes. Large frames reserve their memory in `space`.
pub(crate) async fn serve(
    shared: Arc<NetworkState>,
    socket: GuardedSocket,
    space: BufferSpace,
    drained: impl Future<Output = ()>,
) {
    let _not_idle = socket.calls().begin();
    let closing_timeout = shared.config.hello_timeout;
    let mut receiver = Receiver {
        socket,
        reader: Reader::new(),
        writer: Writer::new(shared.append_links_wanted()),
        pulse: Pulse::of_receiver(&shared.config),
        space,
        held: Reserved::default(),
        waiting: None,
        stalled: None,
        shared,
    };
    let (mut drained, mut is_drained) = (Rare::new(Box::pin(drained)), false);
    let error = tokio::select! {
        biased;
        () = &mut drained => {
            is_drained = true;
            Some(Error::shutting_down())
        }
        error = receiver.run() => error,
    };
    let Some(error) = error else { return };
    let hurry = async {
        if !is_drained {
            drained.await;
        }
    };
    // The link ends whether or not the sender learns why.
    tokio::select! {
        biased;
        _ = timeout(closing_timeout, receiver.close(&error)) => {}
        () = hurry => {}
    }
}

/// Why a link ends.
enum Stop {
    Closed,
    /// The sender has sent nothing for too long.
    Silent,
    Refused(Error),
}

impl From<io::Error> for Stop {
    fn from(_: io::Error) -> Self {
        Self::Closed
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

struct Receiver {
    shared: Arc<NetworkState>,
    socket: GuardedSocket,
    reader: Reader,
    writer: Writer,
    pulse: Pulse,
    space: BufferSpace,
    /// Buffer space of the large frame that is arriving.
    held: Reserved,
    /// Size of the large frame that waits for buffer space, and its reservation. Nothing is read meanwhile.
    waiting: Option<(u32, BoxFuture<'static, Reserved>)>,
    /// How far an unfinished frame had arrived when it last made enough progress, and when that was seen.
    stalled: Option<(Progress, Instant)>,
}

impl Receiver {
    /// Runs the link. Returns the error that the sender should learn; `None` if the connection is closed.
    async fn run(&mut self) -> Option<Error> {
        let hello_timeout = self.shared.config.hello_timeout;
        let (stop, from): (Stop, Option<BrokerId>) = match timeout(hello_timeout, self.greet()).await {
            Ok(Ok(mut inbound)) => {
                let stop = poll_fn(|cx| self.work(&mut inbound, cx).err().map_or(Poll::Pending, Poll::Ready)).await;
                (stop, inbound.sender())
            }
            Ok(Err(stop)) => (stop, None),
            Err(_) => (Stop::Refused(inbound::unidentified(hello_timeout)), None),
        };
        match stop {
            Stop::Closed => None,
            Stop::Silent => {
                let timeout = self.shared.config.keepalive_timeout;
                let why = format!("the other broker has received nothing on the link for over {timeout:?}");
                Some(Error::new(ErrorCode::TimedOut, why))
            }
            Stop::Refused(error) => {
                self.shared.refused("a link from another broker", from, &error);
                Some(error)
            }
        }
    }

    /// Reads the preface and the hello, and checks the sender.
    async fn greet(&mut self) -> Result<Inbound, Stop> {
        let mut preface = [0; PREFACE_BYTES];
        self.socket.read_exact(&mut preface).await?;
        let connection = self.socket.calls();
        self.shared.check_connection(&connection, false)?;
        let Some(number) = number_in(preface).filter(|number| *number <= APPEND_LINKS_MAX) else {
            return Err(inbound::invalid("follows a preface that this release does not know").into());
        };
        let mut inbound = Inbound::new(Arc::clone(&self.shared), Inlet::Frames(number), Some(connection));
        while inbound.sender().is_none() {
            poll_fn(|cx| self.poll_frame(&mut inbound, cx)).await?;
        }
        Ok(inbound)
    }

    /// Does all that is possible without waiting, and has the task woken when there is more.
    fn work(&mut self, inbound: &mut Inbound, cx: &mut Context<'_>) -> Result<(), Stop> {
        inbound.check_superseded(cx)?;
        let has_ticked = self.pulse.has_ticked(cx);
        if has_ticked {
            self.writer.put_sign_of_life();
        }
        // A full socket wakes the task when it has room.
        let _ = self.writer.poll_flush(&mut self.socket, cx)?;
        for turn in 1.. {
            if self.poll_frame(inbound, cx)?.is_pending() {
                break;
            }
            if turn == MESSAGES_PER_TURN {
                cx.waker().wake_by_ref();
                break;
            }
        }
        if has_ticked { self.check_sender() } else { Ok(()) }
    }

    /// Handles one frame.
    fn poll_frame(&mut self, inbound: &mut Inbound, cx: &mut Context<'_>) -> Poll<Result<(), Stop>> {
        let (bytes, received) = loop {
            if let Some((bytes, reserving)) = &mut self.waiting {
                self.held = ready!(reserving.as_mut().poll(cx));
                self.reader.begin_large(*bytes);
                self.waiting = None;
            }
            match self.reader.take(inbound.bytes_max())? {
                Next::SignOfLife => return Poll::Ready(Ok(())),
                Next::Small(content) => break (content.len(), wire::decode(content)),
                Next::Large(content) => {
                    self.held = Reserved::default();
                    break (content.len(), wire::decode(content));
                }
                Next::NeedsSpace(bytes) => match self.space.try_reserve(bytes) {
                    Some(reserved) => {
                        self.held = reserved;
                        self.reader.begin_large(bytes);
                    }
                    None => self.waiting = Some((bytes, Box::pin(self.space.reserve(bytes)))),
                },
                Next::NeedsBytes => {
                    ready!(self.reader.poll_fill(&mut self.socket, cx))?;
                    self.pulse.heard();
                }
            }
        };
        if let Some(answer) = inbound.take(received, bytes)? {
            self.writer.put_message(&answer);
        }
        Poll::Ready(Ok(()))
    }

    /// Ends the link if the sender is silent, or holds buffer space with a frame that hardly advances.
    fn check_sender(&mut self) -> Result<(), Stop> {
        if self.waiting.is_some() {
            // It is this broker that does not read.
            self.pulse.heard();
            self.stalled = None;
            return Ok(());
        }
        if self.pulse.is_silent() {
            return Err(Stop::Silent);
        }
        let message_timeout = self.shared.config.limits.message_timeout;
        match (self.reader.progress(), self.stalled) {
            (Some(now), Some((then, since)))
                if now.frame == then.frame && now.bytes < then.bytes + PROGRESS_BYTES_MIN =>
            {
                if since.elapsed() >= message_timeout {
                    let why = format!("a frame was not finished within {message_timeout:?} (limits.message_timeout)");
                    return Err(Error::new(ErrorCode::TimedOut, why).into());
                }
            }
            (now, _) => self.stalled = now.map(|now| (now, Instant::now())),
        }
        Ok(())
    }

    /// Tells the sender why the link ends, and reads until it closes the connection. Closing with unread bytes would
    /// reset the connection, which the sender takes for the end of this process.
    async fn close(self, error: &Error) -> io::Result<()> {
        let Self { mut socket, mut writer, reader, held, waiting, .. } = self;
        drop((reader, held, waiting));
        writer.put_message(&pb::StreamAnswer { hello: None, error: Some(error.to_detail()) });
        poll_fn(|cx| writer.poll_flush(&mut socket, cx)).await?;
        socket.shutdown().await?;
        tokio::io::copy(&mut socket, &mut tokio::io::sink()).await.map(drop)
    }
}
