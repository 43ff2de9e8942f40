//! The sending end of a link with frames.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll, Waker, ready};

use flowstone_protocol::Error;
use flowstone_protocol::peer as pb;
use prost::Message;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, timeout_at};

use super::super::end::End;
use super::super::link::Link;
use super::super::packer::Packer;
use super::super::shared::NetworkState;
use super::outlet::Outlet;
use super::pulse::Pulse;
use super::reader::{Next, Reader, SMALL_BYTES_MAX};
use super::writer::Writer;
use super::{PREFACE_BYTES, number_in};
use crate::sockets::stream::ByteStream;

/// A connection on which the other broker has accepted a link.
pub(crate) struct FrameLink {
    outlet: Outlet,
    reader: Reader,
    /// Number of links for appends that the other broker can make use of.
    pub(crate) append_links: usize,
}

impl FrameLink {
    /// Connects, waits until the other broker has accepted the link, and checks that broker's identity.
    pub(crate) async fn open(link: &Link, shared: &NetworkState, address: &str) -> Result<Self, End> {
        let mut socket = shared.connect(address).await?;
        let (mut writer, mut reader) = (Writer::new(link.number), Reader::new());
        writer.put_message(&pb::StreamMessage { hello: Some(shared.hello_to(link.to)), ..Default::default() });
        let deadline = Instant::now() + shared.config.hello_timeout;
        let exchanged = timeout_at(deadline, exchange_prefaces(&mut socket, &mut writer)).await;
        let append_links = exchanged.unwrap_or_else(|_| Err(no_preface("there is no answer")))?.into();
        let answer = timeout_at(deadline, poll_fn(|cx| poll_answer(&mut reader, &mut socket, cx, || {}))).await;
        shared.check_answer(link.to, address, &answer.map_err(|_| End::unanswered(address))??)?;
        writer.set_referrer(shared.parcels.referrer(link.to));
        let outlet = Outlet { socket, writer, task: Waker::noop().clone(), has_sent: false };
        Ok(Self { outlet, reader, append_links })
    }

    /// Lends the socket to the shards, and sends what they queue until the connection ends. Returns why it ended.
    pub(crate) async fn pump(self, link: &Link, shared: &NetworkState) -> End {
        *link.outlet.lock() = Some(self.outlet);
        let mut pump = Pump {
            link,
            shared,
            packer: Packer::default(),
            reader: self.reader,
            pulse: Pulse::of_sender(&shared.config),
        };
        poll_fn(|cx| pump.work(cx).err().map_or(Poll::Pending, Poll::Ready)).await
    }
}

/// Sends what `writer` has, and returns the number in the other side's preface.
async fn exchange_prefaces(socket: &mut ByteStream, writer: &mut Writer) -> Result<u8, End> {
    let ended = |error: io::Error| match End::from(error) {
        End::Gone(why) => no_preface(&why),
        end => end,
    };
    poll_fn(|cx| writer.poll_flush(socket, cx)).await.map_err(ended)?;
    let mut preface = [0; PREFACE_BYTES];
    socket.read_exact(&mut preface).await.map_err(ended)?;
    number_in(preface).ok_or_else(|| no_preface("the answer is in another protocol"))
}

/// A proxy for HTTP/2 or a port for clients may close the connection, answer in its own protocol, or wait for more.
fn no_preface(why: &str) -> End {
    End::Broken(format!(
        "no link was opened ({why}); if the broker runs, check that its `advertise.peer` leads to its `listen.peer`, and \
         that proxies between the brokers pass plain TCP"
    ))
}

/// Reads up to the next answer, and calls `heard` whenever bytes arrive. An answer with an error ends the link.
fn poll_answer(
    reader: &mut Reader,
    socket: &mut ByteStream,
    cx: &mut Context<'_>,
    mut heard: impl FnMut(),
) -> Poll<Result<pb::StreamAnswer, End>> {
    loop {
        let answer = match reader.take(SMALL_BYTES_MAX) {
            Ok(Next::SignOfLife) => continue,
            Ok(Next::NeedsBytes) => {
                ready!(reader.poll_fill(socket, cx))?;
                heard();
                continue;
            }
            Ok(Next::Small(content)) => pb::StreamAnswer::decode(content).ok(),
            Ok(Next::Large(_) | Next::NeedsSpace(_)) | Err(_) => None,
        };
        return Poll::Ready(match answer {
            Some(pb::StreamAnswer { error: Some(error), .. }) => Err(End::Refused(Error::from_detail(&error))),
            Some(answer) => Ok(answer),
            None => Err(End::Broken("the remote side is not a broker".to_owned())),
        });
    }
}

/// The task's own part of an open link. Dropping it closes the connection.
struct Pump<'a> {
    link: &'a Link,
    shared: &'a NetworkState,
    packer: Packer,
    reader: Reader,
    pulse: Pulse,
}

impl Pump<'_> {
    /// Does all that is possible without waiting, and has the task woken when there is more.
    fn work(&mut self, cx: &mut Context<'_>) -> Result<(), End> {
        let Self { link, shared, packer, reader, pulse } = self;
        let mut outlet = link.outlet.lock();
        let outlet = outlet.as_mut().expect("only the pump takes the outlet away");
        outlet.task.clone_from(cx.waker());
        let has_ticked = pulse.has_ticked(cx);
        // This comes before writing, because an answer says better than a failed write why the link has ended.
        if poll_answer(reader, &mut outlet.socket, cx, || pulse.heard())?.is_ready() {
            return Err(End::second_answer());
        }
        if has_ticked {
            if pulse.is_silent() {
                return Err(End::Broken(format!("no sign of life for over {:?}", shared.config.keepalive_timeout)));
            }
            packer.report_overflow(link, shared);
            if !std::mem::take(&mut outlet.has_sent) {
                outlet.writer.put_sign_of_life();
            }
        }
        loop {
            let has_messages = packer.has_messages(link, shared, cx);
            if outlet.writer.poll_flush(&mut outlet.socket, cx)?.is_pending() || !has_messages {
                return Ok(());
            }
            packer.pack(link, shared, |messages| outlet.put(&shared.counters, messages));
        }
    }
}

impl Drop for Pump<'_> {
    fn drop(&mut self) {
        *self.link.outlet.lock() = None;
    }
}
