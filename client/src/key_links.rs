//! The `Keys/Exchange` streams of a client: one to each broker, opened at first use and again after a failure.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use flowstone_protocol::pb;
use tokio::sync::{mpsc, oneshot};

use crate::address::ServerAddress;
use crate::connection::ConnectionSettings;
use crate::connection::wire::{self, Outgoing};
use crate::error::{Error, ErrorCode, Result};
use crate::locked;
use crate::quota_kind::QuotaKind;
use crate::waiting::Waits;

/// The streams of one client. Dropping this ends them.
#[derive(Debug, Default)]
pub(crate) struct KeyLinks(Mutex<HashMap<ServerAddress, Link>>);

#[derive(Debug)]
struct Link {
    /// Requests that wait for the connection. Their number is bounded by the program's calls: pings end a connection
    /// that takes none.
    requests: mpsc::UnboundedSender<pb::KeyRequest>,
    last_request: u64,
    callers: Callers,
}

/// Senders of the answers to a stream's requests, by request id; `None` once the stream has ended. The lock is held
/// only to access the map.
type Callers = Arc<Mutex<Option<BTreeMap<u64, oneshot::Sender<Result<pb::KeyResult>>>>>>;

impl KeyLinks {
    /// Sends `request` to the broker at `address`. The receiver gets the result, or the error that ended the stream.
    pub(crate) fn send(
        &self,
        settings: &ConnectionSettings,
        waits: &Arc<Waits>,
        address: &ServerAddress,
        request: pb::KeyRequest,
    ) -> oneshot::Receiver<Result<pb::KeyResult>> {
        let (caller, answer) = oneshot::channel();
        let mut links = locked(&self.0);
        if let Some(link) = links.get_mut(address).filter(|link| !link.requests.is_closed())
            && let Some(callers) = &mut *locked(&link.callers)
        {
            link.last_request += 1;
            callers.insert(link.last_request, caller);
            // If the stream has just ended, its task answers the caller.
            drop(link.requests.send(pb::KeyRequest { request_id: link.last_request, ..request }));
            return answer;
        }
        let (requests, unsent) = mpsc::unbounded_channel();
        let callers = Arc::new(Mutex::new(Some(BTreeMap::from([(1, caller)]))));
        drop(requests.send(pb::KeyRequest { request_id: 1, ..request }));
        links.insert(address.clone(), Link { requests, last_request: 1, callers: callers.clone() });
        tokio::spawn(run(settings.clone(), waits.clone(), address.clone(), unsent, callers));
        answer
    }
}

/// Serves one stream, and then fails the requests that it has not answered.
async fn run(
    settings: ConnectionSettings,
    waits: Arc<Waits>,
    address: ServerAddress,
    unsent: mpsc::UnboundedReceiver<pb::KeyRequest>,
    callers: Callers,
) {
    let mut error = serve(&settings, &waits, &address, unsent, &callers).await;
    tracing::debug!(%address, %error, "the stream for keys ended");
    let unanswered = locked(&callers).take().unwrap_or_default();
    for caller in unanswered.into_values() {
        drop(caller.send(Err(error.clone())));
        // A broker answers all requests before the one that is too large, and reads none after it.
        if error.code() == ErrorCode::MessageTooLarge && error.is_of_broker() {
            error = Error::new(ErrorCode::Overloaded, "another request was too large, and ended the stream; try again");
        }
    }
}

/// Opens the stream, and passes its answers to their callers. Returns the error that ends it.
async fn serve(
    settings: &ConnectionSettings,
    waits: &Arc<Waits>,
    address: &ServerAddress,
    mut unsent: mpsc::UnboundedReceiver<pb::KeyRequest>,
    callers: &Callers,
) -> Error {
    let channel = match settings.connect(address).await {
        Ok(channel) => channel,
        Err(error) => return error,
    };
    let requests = futures::stream::poll_fn(move |context| {
        unsent.poll_recv(context).map(|request| request.as_ref().map(Outgoing::new))
    });
    let mut answers =
        match wire::open(channel, "/flowstone.v1.Keys/Exchange", requests, settings.message_bytes_max).await {
            Ok(answers) => answers,
            Err(status) => return Error::from_status(address, status),
        };
    loop {
        let response: pb::KeyResponse = match answers.message().await {
            Some(Ok(response)) => response,
            Some(Err(status)) => return Error::from_status(address, status),
            None => return Error::unreachable(format!("the broker at {address} ended the stream")),
        };
        if response.throttled_ms > 0 {
            waits.throttled(address, QuotaKind::Requests, response.throttled_ms);
        }
        for result in response.results {
            let caller = locked(callers).as_mut().and_then(|callers| callers.remove(&result.request_id));
            if let Some(caller) = caller {
                drop(caller.send(result.error.as_ref().map(Error::from_detail).map_or(Ok(result), Err)));
            }
        }
    }
}
