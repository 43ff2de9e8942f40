//! The calls that only a copier makes. `mirror.proto` and `copies.proto` describe them.

use std::fmt;

use flowstone_protocol::{BrokerId, pb};
use futures::future::BoxFuture;
use futures::stream;
use tokio::sync::mpsc;

use super::Mirrors;
use crate::address::ServerAddress;
use crate::connection::wire::{self, Incoming, Outgoing};
use crate::error::{Error, Result};

/// Number of the field `batches` in an `AppendCopiedRequest`.
const BATCHES_FIELD: u32 = 6;

/// A copier's calls to its destination. All but the stream are retried until the client's request timeout.
#[derive(Clone, Debug)]
pub struct Copying(pub(super) Mirrors);

macro_rules! calls {
    ($($name:ident($request:ident) -> $response:ident;)*) => {
        impl Copying {$(
            #[doc = concat!("Sends a `", stringify!($request), "`.")]
            #[inline(never)]
            pub fn $name(&self, request: pb::$request) -> BoxFuture<'_, Result<pb::$response>> {
                Box::pin(async move { self.0.cluster.call_admin(&request).await })
            }
        )*}
    };
}

calls! {
    list(ListMirrorsRequest) -> ListMirrorsResponse;
    create_topic(CreateMirrorTopicRequest) -> CreateMirrorTopicResponse;
    change_source(ChangeMirrorSourceRequest) -> ChangeMirrorSourceResponse;
    copy_offsets(CopyOffsetsRequest) -> CopyOffsetsResponse;
    copy_queue(CopyQueueRequest) -> CopyQueueResponse;
    list_queues(ListQueuesRequest) -> ListQueuesResponse;
    queue_progress(GetQueueProgressRequest) -> GetQueueProgressResponse;
    report(ReportMirrorRequest) -> ReportMirrorResponse;
    end(EndMirrorRequest) -> EndMirrorResponse;
    register(RegisterMirrorRequest) -> RegisterMirrorResponse;
    forget(ForgetMirrorRequest) -> ForgetMirrorResponse;
    read_order(ReadErasureOrderRequest) -> ReadErasureOrderResponse;
    erasure_progress(GetErasureProgressRequest) -> GetErasureProgressResponse;
}

impl Copying {
    /// Asks the cluster for the leader of each partition of a topic.
    #[inline(never)]
    pub fn leaders<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, Result<Vec<Option<BrokerId>>>> {
        Box::pin(async move {
            let topic = self.0.cluster.ask_for_topic(topic).await?;
            Ok(topic.leaders.iter().map(|leader| leader.map(BrokerId::new)).collect())
        })
    }

    /// Returns the leaders of a topic as the client last heard of them; none if it has not heard of the topic.
    pub fn known_leaders(&self, topic: &str) -> Vec<Option<BrokerId>> {
        let snapshot = self.0.cluster.snapshot();
        let leaders = snapshot.topic(topic).into_iter().flat_map(|topic| topic.leaders.iter());
        leaders.map(|leader| leader.map(BrokerId::new)).collect()
    }

    /// Opens a stream of `AppendCopied` to `broker`, on a connection of its own. Makes one attempt.
    #[inline(never)]
    pub fn append_stream(&self, broker: BrokerId) -> BoxFuture<'_, Result<(AppendSender, AppendResults)>> {
        Box::pin(async move {
            let cluster = &self.0.cluster;
            let address = cluster.snapshot().address(broker.get()).cloned();
            let address =
                address.ok_or_else(|| Error::unreachable(format!("the address of broker {broker} is not known")))?;
            let (sender, mut receiver) = mpsc::unbounded_channel();
            let requests = stream::poll_fn(move |context| receiver.poll_recv(context));
            let (settings, within) = (cluster.settings(), cluster.request_timeout());
            let opened = tokio::time::timeout(within, async {
                let (channel, path) = (settings.connect(&address).await?, "/flowstone.v1.Mirrors/AppendCopied");
                let opened = wire::open(channel, path, requests, settings.message_bytes_max).await;
                opened.map_err(|status| Error::from_status(&address, status))
            });
            let late = |_| Error::unreachable(format!("the broker at {address} did not answer in {within:?}"));
            let answers = opened.await.map_err(late)??;
            Ok((AppendSender(sender), AppendResults { address, answers }))
        })
    }
}

/// The sending half of a stream of `AppendCopied`. Its user limits the bytes that are not answered.
#[derive(Debug)]
pub struct AppendSender(mpsc::UnboundedSender<Outgoing>);

impl AppendSender {
    /// Queues a request. Returns false if the stream has ended.
    pub fn send(&self, mut request: pb::AppendCopiedRequest) -> bool {
        let batches = std::mem::take(&mut request.batches);
        self.0.send(Outgoing::with_payload(&request, BATCHES_FIELD, batches)).is_ok()
    }
}

/// The receiving half of a stream of `AppendCopied`.
pub struct AppendResults {
    address: ServerAddress,
    answers: Incoming,
}

impl AppendResults {
    /// Waits for the next results. An error ends the stream. Cancel-safe.
    pub async fn next(&mut self) -> Result<Vec<pb::AppendCopiedResult>> {
        match self.answers.message::<pb::AppendCopiedResponse>().await {
            Some(Ok(response)) => Ok(response.results),
            Some(Err(status)) => Err(Error::from_status(&self.address, status)),
            None => Err(Error::unreachable(format!("the broker at {} ended the stream", self.address))),
        }
    }
}

impl fmt::Debug for AppendResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AppendResults").field("address", &self.address).finish_non_exhaustive()
    }
}
