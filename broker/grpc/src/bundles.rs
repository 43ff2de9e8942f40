//! The service `flowstone.v1.Bundles`: runs many small calls of other services for one request.
//!
//! HTTP/2 costs more than most such calls themselves. A bundle has one response, so its calls run to their end even if
//! the client reads nothing, as they do alone.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_api::unary::{BUNDLE_CALLS_MAX, BUNDLED_PATHS, Unary, decode, encode};
use flowstone_broker_node::access::{Caller, Usage};
use flowstone_broker_node::metrics::Api;
use flowstone_protocol::pb::bundled_result::Result as Outcome;
use flowstone_protocol::{Error, ErrorCode, pb};
use futures::{FutureExt, StreamExt, stream};

use crate::calls::{Begin, Call, Parts, Serve, run_unary};
use crate::{admin, copies, keys, log, schemas};

/// Number of a bundle's calls that run at the same time.
const AT_ONCE: usize = 64;
/// No call begins after this time, or once the responses have this size. The finished ones would wait for it.
const BEGIN_WITHIN: Duration = Duration::from_millis(250);
const RESPONSES_BYTES_AIM: usize = 1 << 20;

/// The metrics count the calls of a bundle, and not the bundle.
pub(crate) const CALLS: &[Call] = &[Call {
    path: pb::BundleRequest::PATH,
    serve: Serve::Unary {
        api: None,
        begin: |parts, caller, message| {
            let bundle = decode(message)?;
            Ok(Box::pin(async move { Ok(encode(&run(parts, caller, bundle).await?)) }))
        },
    },
}];

async fn run(parts: &Parts, caller: &Caller, bundle: pb::BundleRequest) -> Result<pb::BundleResponse, Error> {
    let Some((api, begin)) = bundled(&bundle.path) else {
        return Err(Error::new(ErrorCode::Unsupported, "a bundle cannot have this kind of call; send each alone"));
    };
    if bundle.requests.len() > BUNDLE_CALLS_MAX {
        let message = format!("the bundle has more than {BUNDLE_CALLS_MAX} calls; send several");
        return Err(Error::new(ErrorCode::InvalidRequest, message));
    }

    let (began, responses_bytes) = (Instant::now(), &AtomicUsize::new(0));
    let answer = move |index: usize, request: Bytes| async move {
        // The first call was charged with the bundle.
        if index > 0 {
            if began.elapsed() >= BEGIN_WITHIN || responses_bytes.load(Ordering::Relaxed) >= RESPONSES_BYTES_AIM {
                return (index, None);
            }
            let wait = caller.throttle(Usage::Requests, 1);
            if !wait.is_zero() {
                tokio::time::sleep(wait).await;
            }
        }
        let outcome = match run_unary(parts, caller, api, begin, request).await {
            Ok(Ok(response)) => {
                responses_bytes.fetch_add(response.len(), Ordering::Relaxed);
                Outcome::Response(response)
            }
            Ok(Err(error)) => Outcome::Error(error.to_detail()),
            Err(malformed) => Outcome::Error(Error::new(ErrorCode::Internal, malformed.message()).to_detail()),
        };
        (index, Some(outcome))
    };

    let mut results = vec![pb::BundledResult::default(); bundle.requests.len()];
    let calls = Vec::from_iter(bundle.requests.into_iter().enumerate().map(|(at, it)| answer(at, it).boxed()));
    let mut outcomes = stream::iter(calls).buffer_unordered(AT_ONCE);
    while let Some((index, outcome)) = outcomes.next().await {
        results[index].result = outcome;
    }
    Ok(pb::BundleResponse { results })
}

/// Returns the row of the call with this path, if a bundle may have it.
fn bundled(path: &str) -> Option<(Option<Api>, Begin)> {
    let tables = [admin::CALLS, copies::CALLS, keys::CALLS, keys::MANY_KEYS_CALLS, log::CALLS, schemas::CALLS];
    let call = tables.into_iter().flatten().find(|call| call.path == path && BUNDLED_PATHS.contains(&path))?;
    match call.serve {
        Serve::Unary { api, begin } => Some((api, begin)),
        Serve::Watch(_) | Serve::Streams(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listed_calls_are_bundled() {
        assert!(BUNDLED_PATHS.iter().all(|path| bundled(path).is_some()));
        assert!([pb::BundleRequest::PATH, pb::DeleteTopicRequest::PATH, ""].iter().all(|path| bundled(path).is_none()));
    }
}
