//! One connection of a client: receives requests, has them handled, and sends the responses in order.
//!
//! Kafka handles one request of a connection at a time, and clients rely on that. Here, too, a request waits until the
//! one before it is answered. `Produce` is an exception: the next batches are appended while earlier ones wait to be
//! replicated to a majority, also past a `Metadata` request between them. The next request is read from the socket in
//! advance, so a disconnect is noticed even while a response is being prepared.
//!
//! No request starts during a login, or while the client has to pause because of a quota (see [`super::throttle`]). If
//! the client's login stops being valid, the requests that have started are answered, and the connection is closed.

use std::collections::VecDeque;
use std::future::{poll_fn, ready};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Buf;
use bytestring::ByteString;
use flowstone_broker_net::sockets::buffer_space::Reserved;
use flowstone_broker_net::sockets::busy_poll::BusyPoll;
use flowstone_broker_net::sockets::connections::{CallGuard, ConnectionCalls};
use flowstone_broker_net::sockets::rare::Rare;
use flowstone_broker_node::access::{Usage, WorkClock, WriteTurn};
use flowstone_broker_node::metrics::clients::{Port, Visit};
use flowstone_broker_node::records::write::Writer;
use flowstone_kafka::messages::{ApiVersionsRequest, ProduceRequest};
use flowstone_kafka::{
    ApiKey, ErrorCode, Frame, RequestBody, RequestError, RequestHeader, encode_response, parse_request,
};
use flowstone_protocol::Error;
use futures::FutureExt;
use futures::future::{BoxFuture, poll_immediate};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, split};
use tokio::time::{sleep, timeout};

use super::api_versions::{api_versions, unknown_version};
use super::backlog::{Backlog, REQUESTS_MAX};
use super::call::Call;
use super::closed::Closed;
use super::dispatch::{Answer, Handled, handle, is_served};
use super::frames::{Accept, FrameError, Frames, LOGIN_BYTES_MAX, Received};
use super::metrics::ConnectionSeries;
use super::records::produce::{Begun, Producing};
use super::sasl::{Outcome, Reply, Sasl, Turn};
use super::server::Server;
use super::session::Session;
use super::share::ShareConnection;
use super::throttle::{ReadPace, Throttle, produced};

/// Maximum number of `Produce` requests of a connection that are handled at the same time.
const PRODUCES_MAX: usize = 64;
/// Size of the open requests up to which more than [`PRODUCES_MAX`] start while batches wait for parcels. librdkafka
/// sends a request for each batch, hundreds in the time of one parcel. They would queue up in the socket for seconds.
const GATHERED_BYTES_MAX: usize = 64 << 20;
/// The least that a request counts for in that size, so that their number is limited too.
const GATHERED_BYTES_MIN: usize = 16 << 10;
/// Maximum size of a `Metadata` request that waits among them.
const PASSED_METADATA_BYTES_MAX: usize = 4 << 10;
/// Time that a client gets to read the last bytes of a connection that the broker closes.
const LAST_RESPONSE_TIME: Duration = Duration::from_secs(1);
/// Maximum size of a response in one piece that is sent with a plain write, which costs less than a vectored one.
const PLAIN_WRITE_BYTES_MAX: usize = 4 << 10;

/// A request that has arrived and is not handled yet.
struct Arrived {
    header: RequestHeader,
    /// Undecoded body of the request; `None` for an `ApiVersions` request in a version that the broker does not know.
    body: Option<RequestBody>,
    /// Size of the request as it was received, in bytes.
    bytes: usize,
    reserved: Reserved,
    at: Instant,
}

/// A request that is being handled.
struct Open {
    api: ApiKey,
    version: i16,
    arrived: Instant,
    /// What the request counts for in [`Connection::open_bytes`].
    bytes: usize,
    handling: Handling,
    /// Guard that keeps the connection from counting as idle while this request is being handled.
    call: CallGuard,
}

/// The work for an open request.
enum Handling {
    Produce { begun: Begun, correlation_id: i32, is_answered: bool, throttle: Throttle },
    Other(BoxFuture<'static, Handled>),
}

impl Open {
    /// Returns the result once the request is handled. It must be the connection's oldest.
    fn poll(&mut self, producing: &mut Producing, cx: &mut Context<'_>) -> Poll<Handled> {
        match &mut self.handling {
            Handling::Other(handled) => handled.poll_unpin(cx),
            Handling::Produce { begun, correlation_id, is_answered, throttle } => {
                producing.poll_written(begun, cx).map(|mut written| match written.error {
                    Some(error) if !*is_answered => Err(Closed::Refused(error.message)),
                    _ if !*is_answered => Ok(None.into()),
                    _ => {
                        written.response.throttle_time_ms = throttle.ms();
                        Ok(Some(encode_response(self.version, *correlation_id, &written.response)?).into())
                    }
                })
            }
        }
    }
}

/// A `Produce` request that has not started.
struct Unstarted {
    call: Arc<Call>,
    correlation_id: i32,
    request: ProduceRequest,
    bytes: usize,
    at: Instant,
}

/// A `Produce` request that waits until a quota's debt is paid. It holds no buffer space.
struct InLine {
    produce: Unstarted,
    /// Gives the pause after the request.
    turn: BoxFuture<'static, Result<Duration, Error>>,
}

/// State of one connection.
struct Connection {
    server: Arc<Server>,
    session: Session,
    calls: ConnectionCalls,
    share_connection: Arc<ShareConnection>,
    /// The `client.id` in the client's last request.
    client_id: ByteString,
    series: ConnectionSeries,
    /// Context of the last `Produce` request. The next one shares it, unless its version, client id or login differs.
    produce_call: Option<Arc<Call>>,
    producing: Producing,
    /// Requests that are being handled, in the order in which their responses must be sent.
    open: VecDeque<Open>,
    /// Size of the requests in `open`.
    open_bytes: usize,
    backlog: Backlog,
    next: Option<Arrived>,
    /// No further request is read while this is set.
    in_line: Option<Box<InLine>>,
    /// Pause imposed on a client that has exceeded a quota. Only urgent requests start during the pause.
    throttle: Throttle,
    writes: WriteTurn,
    reads: Arc<ReadPace>,
    clock: Arc<WorkClock>,
    busy_poll: BusyPoll,
}

/// Serves a client until it closes the connection, or until the broker shuts down. Logs the reason if the broker closes
/// the connection.
pub(super) async fn serve(server: Arc<Server>, calls: ConnectionCalls, socket: impl AsyncRead + AsyncWrite + Send) {
    let (read, mut write) = split(socket);
    let mut frames = Frames::new(read, server.space.clone(), server.node.config.limits.message_timeout);
    // The first bytes show whether the client uses TLS, and with which certificate.
    let session = tokio::select! {
        () = server.node.drained() => return,
        has_bytes = frames.first_bytes() => match has_bytes {
            Ok(true) => Session::new(&server.node.access, calls.clone()),
            Ok(false) => return,
            Err(error) => Err(error.into()),
        },
    };
    match session {
        Ok(session) => {
            let mut connection = Connection::new(Arc::clone(&server), session, calls.clone());
            let clock = Arc::clone(&connection.clock);
            let ended = {
                let exchange = pin!(connection.exchange(&mut frames, &mut write));
                clock.run(exchange).await
            };
            clock.charge(connection.session.caller());
            match ended {
                Ok(()) => connection.finish_writes().await,
                Err(reason) => server.report_closed(calls.peer(), &connection.client_id, &reason),
            }
        }
        Err(reason) => server.report_closed(calls.peer(), "", &reason),
    }
    drop(frames);
    // Tells a TLS client that the connection ends on purpose.
    drop(timeout(LAST_RESPONSE_TIME, write.shutdown()).await);
}

impl Connection {
    fn new(server: Arc<Server>, session: Session, calls: ConnectionCalls) -> Self {
        let writer = Writer::new(Arc::clone(&server.node), session.caller().clone(), Producing::answer);
        Self {
            series: server.metrics.series(""),
            produce_call: None,
            busy_poll: BusyPoll::new(server.node.poller.clone()),
            share_connection: Arc::new(ShareConnection::new(Arc::clone(&server.shares))),
            server,
            session,
            calls,
            client_id: ByteString::new(),
            producing: Producing::new(writer),
            open: VecDeque::new(),
            open_bytes: 0,
            backlog: Backlog::default(),
            next: None,
            in_line: None,
            throttle: Throttle::default(),
            writes: WriteTurn::default(),
            reads: Arc::default(),
            clock: Arc::default(),
        }
    }

    /// Receives requests and sends responses until the connection ends.
    async fn exchange(
        &mut self,
        frames: &mut Frames<impl AsyncRead + Unpin>,
        write: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), Closed> {
        let mut drained = Rare::new(self.server.node.drained());
        let mut drains = false;
        loop {
            if let Some(first) = self.next.take_if(|next| is_login(next.header.api) && self.open.is_empty()) {
                self.session.check_not_ended()?;
                let drained = self.server.node.drained();
                tokio::select! {
                    logged_in = Box::pin(self.log_in(first, frames, write)) => logged_in?,
                    () = drained => return Ok(()),
                }
            }
            self.start_next()?;
            let is_full = self.open.len() == REQUESTS_MAX && self.producing.waits_for_parcel();
            if self.backlog.note(is_full, Instant::now) {
                self.server.node.note_held_up(&self.calls);
            }
            if self.open.is_empty() {
                self.session.check_not_ended()?;
                if drains {
                    return Ok(());
                }
            }
            let (accept, may_read) = (self.accept(), self.next.is_none() && self.in_line.is_none());
            // A client that pauses is not idle.
            let _pausing = (self.throttle.is_set() || self.in_line.is_some()).then(|| self.calls.begin());
            // An urgent request may be due, and still wait for the one before it.
            let has_turn = self.open.is_empty() && !self.producing.is_backed_up();
            let pause = if has_turn { self.pause_of_next() } else { self.throttle };
            tokio::select! {
                biased;
                handled = next_handled(&mut self.producing, &mut self.open) => {
                    let Some(handled) = handled else { continue };
                    let Open { api, version, arrived, bytes, call, .. } =
                        self.open.pop_front().expect("it was just handled");
                    self.open_bytes -= bytes;
                    let Answer { response, throttle } = handled?;
                    // The pause for a fetch's bytes applies only to further records.
                    if !matches!(api, ApiKey::Fetch | ApiKey::ShareFetch) {
                        self.throttle = self.throttle.max(throttle);
                    }
                    let error = response.as_ref().map_or(ErrorCode::NONE, Frame::first_error);
                    self.server.metrics.handled(&mut self.series, api, version, arrived, error);
                    if let Some(response) = response {
                        self.busy_poll.answered();
                        let holds_space =
                            frames.holds_space() || self.next.as_ref().is_some_and(|next| !next.reserved.is_empty());
                        self.send(write, response, holds_space).await?;
                    }
                    drop(call);
                }
                () = &mut drained, if !drains => drains = true,
                () = pause.passed(), if pause.is_set() => {
                    if self.throttle.is_over() {
                        self.throttle = Throttle::default();
                    }
                }
                turn = next_turn(&mut self.in_line), if !self.session.has_ended() => {
                    let InLine { produce, .. } = *self.in_line.take().expect("it has just got its turn");
                    let pause = turn.map_err(|error| Closed::OverQuota(error.message))?;
                    self.throttle = self.throttle.max(Throttle::lasting(pause));
                    self.start_produce(produce, Reserved::default());
                }
                received = frames.next(accept), if may_read && !drains => match received? {
                    Some(received) => self.receive(received)?,
                    None => return Ok(()),
                },
                () = self.session.ends() => {}
            }
        }
    }

    /// Returns which requests may be read from the socket now: only login messages, only small requests, or all.
    fn accept(&self) -> Accept {
        if self.session.needs_login() {
            return Accept::Login;
        }
        // A pause, or a request other than `Produce`, may take minutes. A large frame behind it must not hold buffer
        // space for so long.
        let starts_soon = !self.throttle.is_set() && self.open.front().is_none_or(|first| first.api == ApiKey::Produce);
        if starts_soon { Accept::All } else { Accept::Small }
    }

    /// Returns the pause that the next request must wait for.
    fn pause_of_next(&self) -> Throttle {
        self.next.as_ref().map_or(self.throttle, |next| self.throttle.of_request(next.header.api, next.at))
    }

    /// Runs a SASL login, whose first request is `first`. The connection's later requests are then attributed to the
    /// user that has logged in.
    async fn log_in(
        &mut self,
        first: Arrived,
        frames: &mut Frames<impl AsyncRead + Unpin>,
        write: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), Closed> {
        let node = Arc::clone(&self.server.node);
        let (Some(body), mut at) = (first.body, first.at) else { return Err(Closed::NotServed(first.header.api)) };
        let _call = self.calls.begin();
        let mut turn = Sasl::begin(&node.access, self.calls.origin(), self.session.sasl_user(), &first.header, body)?;
        loop {
            let Turn { reply, outcome } = turn;
            if let Outcome::LoggedIn(caller) = &outcome {
                self.session.logged_in(caller.clone())?;
                self.produce_call = None;
                node.note_connection(
                    &self.calls,
                    Visit { port: Port::Kafka, caller, client_id: &self.client_id },
                    None,
                );
                self.producing.replace_writer(Writer::new(Arc::clone(&node), caller.clone(), Producing::answer));
            }
            match reply {
                Reply::Response(api, version, frame) => {
                    self.server.metrics.handled(&mut self.series, api, version, at, frame.first_error());
                    self.send(write, frame, true).await?;
                }
                Reply::Raw(message) => self.send(write, message, true).await?,
            }
            let sasl = match outcome {
                Outcome::Continues(sasl) => sasl,
                Outcome::LoggedIn(_) => return Ok(()),
                Outcome::Failed(why) => return Err(Closed::LoginFailed(why)),
            };
            let received = match timeout(node.config.limits.handshake_timeout, frames.next(Accept::Login)).await {
                Ok(Err(FrameError::TooLongForLogin(bytes))) if sasl.expects_token() => {
                    let head = timeout(node.config.limits.handshake_timeout, frames.discard(bytes)).await;
                    turn = Sasl::refuse_long_token(head.map_err(|_| FrameError::TooLongForLogin(bytes))??, bytes)?;
                    continue;
                }
                Ok(received) => received?.ok_or("the client closed the connection before the login was complete"),
                Err(_) => Err("the client's next message did not arrive within `limits.handshake_timeout`"),
            };
            let received = received.map_err(|why| Closed::LoginFailed(why.to_owned()))?;
            at = received.at;
            turn = sasl.next(received.frame).await?;
        }
    }

    /// Reads the header of a request, and queues the request.
    fn receive(&mut self, Received { frame, reserved, at }: Received) -> Result<(), Closed> {
        let bytes = frame.len();
        let parsed = parse_request(frame);
        let client_id = match &parsed {
            Ok((header, _)) | Err(RequestError::UnknownVersion(header)) => header.client_id.as_deref(),
            Err(RequestError::UnknownApi { client_id, .. }) => client_id.as_deref(),
            Err(RequestError::Malformed(_)) => Some(&*self.client_id),
        };
        let client_id = client_id.unwrap_or_default();
        if *client_id != *self.client_id {
            // A copy, because a slice would keep the whole frame in memory.
            self.client_id = client_id.into();
            self.produce_call = None;
        }
        let (header, body) = match parsed {
            Ok((header, _)) if !is_served(header.api) => return Err(Closed::NotServed(header.api)),
            Ok((header, _)) if is_login(header.api) && bytes > LOGIN_BYTES_MAX => {
                return Err(FrameError::TooLongForLogin(bytes).into());
            }
            Ok((header, body)) => (header, Some(body)),
            Err(RequestError::UnknownVersion(header)) if header.api == ApiKey::ApiVersions => {
                (RequestHeader { version: 0, ..header }, None)
            }
            Err(error) => return Err(error.into()),
        };
        self.next = Some(Arrived { header, body, bytes, reserved, at });
        Ok(())
    }

    /// Starts to handle the connection's next received request, unless that request must wait, for example for earlier
    /// requests.
    fn start_next(&mut self) -> Result<(), Closed> {
        if !self.pause_of_next().is_over() || self.session.has_ended() {
            return Ok(());
        }
        let may_start = |next: &mut Arrived| {
            let gathers = || self.producing.waits_for_parcel() && self.open_bytes < GATHERED_BYTES_MAX;
            let joins = joins_produces(next) && (self.open.len() < PRODUCES_MAX || gathers());
            let has_turn = self.open.front().is_none_or(|first| joins && first.api == ApiKey::Produce);
            has_turn && !self.producing.is_backed_up()
        };
        let Some(Arrived { header, body, bytes, reserved, at }) = self.next.take_if(may_start) else { return Ok(()) };
        let RequestHeader { api, version, correlation_id: id, .. } = header;
        let mut throttle = Throttle::default();
        if api != ApiKey::ApiVersions {
            if !self.session.admit(api, &self.client_id)? {
                return Ok(());
            }
            let caller = self.session.caller();
            let pause = caller.throttle(Usage::Requests, 1).max(self.clock.charge(caller));
            throttle = Throttle::lasting(pause).of_request(api, at);
            self.throttle = self.throttle.max(throttle);
        }
        let body = match (api, body) {
            (ApiKey::Produce, Some(body)) => {
                let call = self.produce_call(version);
                let produce = Unstarted { call, correlation_id: id, request: body.decode()?, bytes, at };
                return self.admit_produce(produce, reserved);
            }
            (_, body) => body,
        };
        let call = self.call(api, version, throttle);
        let handled = match (api, body) {
            (_, None) => ready(Ok(Some(encode_response(version, id, &unknown_version())?).into())).boxed(),
            (ApiKey::ApiVersions, Some(body)) => {
                let request: ApiVersionsRequest = body.decode()?;
                self.series = self.server.metrics.series(&request.client_software_name);
                let software = format!("{}/{}", request.client_software_name, request.client_software_version);
                let software = (!request.client_software_name.is_empty()).then_some(software.as_str());
                self.note_sender(software);
                ready(Ok(Some(encode_response(version, id, &api_versions(&call, &request))?).into())).boxed()
            }
            // The group copies and limits what it keeps of this request, so the wait for its members needs no space.
            (ApiKey::JoinGroup, Some(body)) => handle(call, id, body).boxed(),
            (_, Some(body)) => handle(call, id, body).inspect(move |_| drop(reserved)).boxed(),
        };
        self.push_open(api, version, at, bytes, Handling::Other(handled));
        Ok(())
    }

    #[inline]
    fn push_open(&mut self, api: ApiKey, version: i16, arrived: Instant, bytes: usize, handling: Handling) {
        let bytes = bytes.max(GATHERED_BYTES_MIN);
        self.open_bytes += bytes;
        self.open.push_back(Open { api, version, arrived, bytes, handling, call: self.calls.begin() });
    }

    /// Returns the context of a request, and notes its sender.
    fn call(&self, api: ApiKey, version: i16, throttle: Throttle) -> Call {
        self.note_sender(None);
        Call {
            node: Arc::clone(&self.server.node),
            caller: self.session.caller().clone(),
            api,
            version,
            client_id: self.client_id.clone(),
            listener: Arc::clone(&self.server.name),
            fetch_sessions: Arc::clone(&self.server.fetch_sessions),
            share_connection: Arc::clone(&self.share_connection),
            throttle,
            reads: Arc::clone(&self.reads),
        }
    }

    /// Returns the context of a `Produce` request. It lacks the pause, which [`Handling::Produce`] has.
    fn produce_call(&mut self, version: i16) -> Arc<Call> {
        let known = self.produce_call.take().filter(|call| call.version == version);
        let call = known.unwrap_or_else(|| Arc::new(self.call(ApiKey::Produce, version, Throttle::default())));
        Arc::clone(self.produce_call.insert(call))
    }

    /// Shows the user and the client id of the latest request in the list of open connections.
    fn note_sender(&self, software: Option<&str>) {
        let visit = Visit { port: Port::Kafka, caller: self.session.caller(), client_id: &self.client_id };
        self.server.node.note_connection(&self.calls, visit, software);
    }

    /// Charges a `Produce` request and starts it, unless it must wait in line.
    fn admit_produce(&mut self, produce: Unstarted, reserved: Reserved) -> Result<(), Closed> {
        let Call { node, caller, .. } = &*produce.call;
        let load = produced(node, caller, &produce.request, produce.bytes);
        let is_answered = produce.request.acks != 0;
        if !produce.request.topic_data.is_empty() && self.writes.must_wait(caller.owed(&load)) {
            let turn = caller.line_up(load, is_answered).map_err(|error| Closed::OverQuota(error.message))?;
            self.in_line = Some(Box::new(InLine { produce, turn }));
        } else {
            self.throttle = self.throttle.max(Throttle::lasting(caller.charge(&load)));
            self.start_produce(produce, reserved);
        }
        Ok(())
    }

    fn start_produce(&mut self, Unstarted { call, correlation_id, request, bytes, at }: Unstarted, reserved: Reserved) {
        let (is_answered, version) = (request.acks != 0, call.version);
        self.busy_poll.received(bytes, is_answered && self.open.is_empty());
        let begun = self.producing.begin(call, request, reserved);
        let handling = Handling::Produce { begun, correlation_id, is_answered, throttle: self.throttle };
        self.push_open(ApiKey::Produce, version, at, bytes, handling);
    }

    /// Sends a response. The client normally has `limits.idle_timeout` to read the response, because a consumer may
    /// process records for minutes between two reads.
    ///
    /// If `holds_space` is true, the client has only `limits.message_timeout`. The flag means that the client's next
    /// request already occupies buffer space, which other clients may be waiting for.
    async fn send(
        &mut self,
        write: &mut (impl AsyncWrite + Unpin),
        mut response: impl Buf,
        holds_space: bool,
    ) -> Result<(), Closed> {
        let node = &self.server.node;
        let (silence_max, key) = if holds_space {
            (node.config.limits.message_timeout, "`limits.message_timeout`")
        } else {
            (node.config.limits.idle_timeout, "`limits.idle_timeout`")
        };
        let mut too_late = pin!(async {
            node.drained().await;
            sleep(LAST_RESPONSE_TIME).await;
        });
        let mut is_sent = false;
        while !is_sent {
            let mut part = pin!(write_part(write, &mut response));
            // The socket nearly always has space, and then no timer is needed.
            if let Some(written) = poll_immediate(part.as_mut()).await {
                is_sent = written?;
                continue;
            }
            tokio::select! {
                biased;
                written = timeout(silence_max, part) => {
                    is_sent = written.map_err(|_| Closed::NotRead(key))??;
                }
                () = &mut too_late => return Err(Closed::NotRead("one second after the broker began to shut down")),
                // A batch that is not driven would block the queue for its shard's buffer space.
                () = poll_fn(|cx| {
                    self.producing.drive(cx);
                    Poll::Pending
                }) => {}
            }
        }
        Ok(())
    }

    /// Passes the batches that a disconnected client has already sent to the shards (threads) that run their
    /// partitions. This is needed because a producer with `acks=0` may close the connection right after sending its
    /// last batch.
    async fn finish_writes(mut self) {
        self.open.clear();
        poll_fn(|cx| {
            self.producing.drive(cx);
            if self.producing.is_idle() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

const fn is_login(api: ApiKey) -> bool {
    matches!(api, ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
}

/// Writes as much of `response` as the socket takes. Returns whether all of it has been sent.
async fn write_part(write: &mut (impl AsyncWrite + Unpin), response: &mut impl Buf) -> std::io::Result<bool> {
    let written = if response.remaining() <= response.chunk().len().min(PLAIN_WRITE_BYTES_MAX) {
        let written = write.write(response.chunk()).await?;
        response.advance(written);
        written
    } else {
        write.write_buf(response).await?
    };
    if written == 0 {
        return Err(std::io::ErrorKind::WriteZero.into());
    }
    if response.has_remaining() {
        return Ok(false);
    }
    // TLS keeps the last bytes in its own buffer while the socket is full.
    write.flush().await.map(|()| true)
}

/// Returns whether a request may be opened while earlier `Produce` requests wait for their commits.
///
/// After a failover, a producer asks for metadata many times a second, between its batches. If each such request held up
/// the batches behind it, each would cost a whole commit, and on slow disks the producer would time out.
fn joins_produces(request: &Arrived) -> bool {
    match request.header.api {
        ApiKey::Produce => true,
        ApiKey::Metadata => request.bytes <= PASSED_METADATA_BYTES_MAX,
        _ => false,
    }
}

/// Waits until the request in line may start. Never completes without one. Cancel-safe.
async fn next_turn(in_line: &mut Option<Box<InLine>>) -> Result<Duration, Error> {
    match in_line {
        Some(in_line) => in_line.turn.as_mut().await,
        None => std::future::pending().await,
    }
}

/// Waits for the result of the oldest of the connection's unanswered requests, `open`.
///
/// Meanwhile, passes the batches that are queued in `producing` on to their partitions. The connection starts no
/// request while batches are queued, so this returns `None` as soon as the last one has been passed on.
async fn next_handled(producing: &mut Producing, open: &mut VecDeque<Open>) -> Option<Handled> {
    let was_backed_up = producing.is_backed_up();
    poll_fn(|cx| {
        producing.drive(cx);
        match open.front_mut().map(|oldest| oldest.poll(producing, cx)) {
            Some(Poll::Ready(handled)) => Poll::Ready(Some(handled)),
            _ if was_backed_up && !producing.is_backed_up() => Poll::Ready(None),
            _ => Poll::Pending,
        }
    })
    .await
}
