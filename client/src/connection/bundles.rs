//! Sends the small calls of jobs that run side by side in few requests. `bundles.proto` has the rules.
//!
//! Only an attempt joins a bundle. Retries, timeouts and the choice of the broker stay with each call. The calls of a
//! bundle wait for each other, so only those made inside [`bundling`] join one.

use std::collections::HashSet;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::Poll;

use bytes::Bytes;
use flowstone_api::ErrorStatus;
use flowstone_api::unary::{self, BUNDLED_PATHS, Unary};
use flowstone_protocol::pb;
use flowstone_protocol::pb::bundled_result::Result as Outcome;
use futures::StreamExt;
use futures::channel::oneshot;
use futures::stream::FuturesUnordered;
use tonic::{Code, Status};

use super::any_call::{AnyAttempt, AnyCall};
use super::channel::BrokerChannel;
use crate::address::ServerAddress;
use crate::locked;

/// Maximum number of calls in a bundle. A broker begins that many at once, so none times out behind slow ones.
const CALLS_MAX: usize = 64;
/// Maximum size of the requests in a bundle. A larger request gains nothing by one.
const REQUESTS_BYTES_MAX: usize = 64 << 10;
/// Number of calls that are sent at once to a broker that takes no bundles.
const ALONE_AT_ONCE: usize = 32;

tokio::task_local! {
    /// The bundles that the jobs have begun since they were last polled.
    static UNSENT: Arc<Mutex<Vec<Bundle>>>;
}

/// The brokers that have refused one client's bundles, as those of release 0.5.0 do, with the path of the calls.
#[derive(Debug, Default)]
pub(super) struct Refusals(Mutex<HashSet<(Arc<ServerAddress>, &'static str)>>);

/// Calls of one kind, from one client to one broker.
struct Bundle {
    channel: BrokerChannel,
    path: &'static str,
    response_bytes_max: usize,
    /// It also tells clients apart, which may be different users.
    refusals: Arc<Refusals>,
    calls: Vec<Waiting>,
    bytes: usize,
}

struct Waiting {
    request: Bytes,
    answer: oneshot::Sender<Result<Bytes, Status>>,
}

/// Runs `jobs`. Whenever they all wait, it sends the calls that they have made meanwhile.
pub(crate) async fn bundling<T>(jobs: impl Future<Output = T>) -> T {
    let unsent = Arc::new(Mutex::new(Vec::new()));
    let (mut jobs, mut sent) = (pin!(UNSENT.scope(Arc::clone(&unsent), jobs)), FuturesUnordered::new());
    poll_fn(|context| {
        let polled = jobs.as_mut().poll(context);
        if polled.is_pending() {
            sent.extend(locked(&unsent).drain(..).map(Bundle::send));
            while sent.poll_next_unpin(context) == Poll::Ready(Some(())) {}
        }
        polled
    })
    .await
}

/// Adds one attempt of `call` to a bundle. Returns `None` outside [`bundling`], and for a call that no bundle takes.
pub(super) fn join(
    call: &AnyCall,
    channel: &BrokerChannel,
    response_bytes_max: usize,
    refusals: &Arc<Refusals>,
) -> Option<AnyAttempt> {
    let unsent = UNSENT.try_with(Arc::clone).ok().filter(|_| BUNDLED_PATHS.contains(&call.path))?;
    let mut unsent = locked(&unsent);
    let takes_it = |bundle: &Bundle| {
        (bundle.path, &bundle.channel.address) == (call.path, &channel.address)
            && Arc::ptr_eq(&bundle.refusals, refusals)
            && bundle.calls.len() < CALLS_MAX
            && bundle.bytes + call.message.len() <= REQUESTS_BYTES_MAX
    };
    let at = unsent.iter().rposition(takes_it).unwrap_or_else(|| {
        let (channel, refusals) = (channel.clone(), Arc::clone(refusals));
        unsent.push(Bundle { channel, path: call.path, response_bytes_max, refusals, calls: Vec::new(), bytes: 0 });
        unsent.len() - 1
    });
    let ((answer, answered), decode) = (oneshot::channel(), call.decode);
    unsent[at].calls.push(Waiting { request: call.message.clone(), answer });
    unsent[at].bytes += call.message.len();
    Some(Box::pin(async move { decode(answered.await.map_err(|_| Status::cancelled("its bundle has ended"))??) }))
}

impl Bundle {
    /// Answers all calls.
    async fn send(mut self) {
        let kind = (Arc::clone(&self.channel.address), self.path);
        loop {
            // A call that has timed out must not begin any more.
            self.calls.retain(|call| !call.answer.is_canceled());
            let is_refused = locked(&self.refusals.0).contains(&kind);
            if self.calls.len() < 2 || is_refused {
                return self.send_each_alone().await;
            }
            let requests = self.calls.iter().map(|call| call.request.clone()).collect();
            let request = unary::encode(&pb::BundleRequest { path: self.path.to_owned(), requests });
            let sent = unary::send(self.channel.clone(), pb::BundleRequest::PATH, request, self.response_bytes_max);
            match sent.await.and_then(unary::decode::<pb::BundleResponse>) {
                Ok(response) => self.take_results(response.results),
                Err(status) if status.code() == Code::Unimplemented => {
                    _ = locked(&self.refusals.0).insert(kind.clone())
                }
                // The request or the response is too large. Each of these calls may be repeated.
                Err(status) if status.code() == Code::OutOfRange => return self.send_each_alone().await,
                Err(status) => {
                    return self.calls.into_iter().for_each(|call| _ = call.answer.send(Err(status.clone())));
                }
            }
        }
    }

    /// Answers the calls that have a result, and keeps those that the broker has not begun.
    fn take_results(&mut self, results: Vec<pb::BundledResult>) {
        let is_sound = results.len() == self.calls.len() && results.iter().any(|it| it.result.is_some());
        let mut results = results.into_iter();
        for call in std::mem::take(&mut self.calls) {
            let answer = match results.next().and_then(|it| it.result) {
                _ if !is_sound => Err(Status::internal("the broker's results do not fit the bundle")),
                Some(Outcome::Response(response)) => Ok(response),
                Some(Outcome::Error(detail)) => Err(flowstone_protocol::Error::from_detail(&detail).to_status()),
                None => {
                    self.calls.push(call);
                    continue;
                }
            };
            _ = call.answer.send(answer);
        }
    }

    async fn send_each_alone(self) {
        let Self { channel, path, response_bytes_max, calls, .. } = self;
        let send = move |Waiting { request, answer }| {
            let channel = channel.clone();
            async move {
                if !answer.is_canceled() {
                    _ = answer.send(unary::send(channel, path, request, response_bytes_max).await);
                }
            }
        };
        futures::stream::iter(calls).for_each_concurrent(ALONE_AT_ONCE, send).await;
    }
}
