//! Finds the service that answers a call.

use std::collections::HashMap;
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;

use flowstone_broker_net::sockets::receiving::PUBLIC_BYTES_MAX;
use http::{Request, Response};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::service::Routes;

use crate::bodies::Sizes;
use crate::calls::{Call, Parts};
use crate::{
    admin, archive, auth, autopilot, bundles, coordinators, copies, groups, keys, log, mirrors, queues, rehearsals,
    schemas, security, spaces, standard, transactions, usage,
};

/// Maximum size of a response of the service `Log`, apart from those of `Produce` and `Fetch`. The metadata of very many
/// partitions comes close to it.
const METADATA_BYTES_MAX: usize = 64 << 20;

/// All gRPC services of a broker that has joined its cluster.
pub(crate) struct Services {
    parts: Arc<Parts>,
    calls: HashMap<&'static str, (&'static Call, Sizes)>,
    /// Health and reflection. It also refuses unknown calls.
    standard: Routes,
}

impl Services {
    pub(crate) fn new(parts: Parts) -> Self {
        let (calls, standard) = (calls(parts.node.config.limits.admin_request_bytes), standard::routes(&parts.node));
        Self { parts: Arc::new(parts), calls, standard }
    }

    /// Answers `call`, which the server has authenticated.
    pub(crate) async fn answer(&self, call: Request<Body>) -> Response<Body> {
        usage::note_connection(&self.parts.node, &call);
        if let Some((known, sizes)) = self.calls.get(call.uri().path()) {
            return known.answer(&self.parts, call, *sizes).await;
        }
        let mut standard = self.standard.clone();
        let Ok(()) = poll_fn(|cx| Service::<Request<Body>>::poll_ready(&mut standard, cx)).await;
        let Ok(response) = standard.call(call).await;
        response
    }
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Services").finish_non_exhaustive()
    }
}

/// Returns Flowstone's calls by path. `request_bytes_max` is the setting `limits.admin_request_bytes`.
fn calls(request_bytes_max: usize) -> HashMap<&'static str, (&'static Call, Sizes)> {
    let usual = Sizes { request_bytes_max, response_bytes_max: usize::MAX };
    let tables = [
        (log::CALLS, Sizes { response_bytes_max: METADATA_BYTES_MAX, ..usual }),
        (auth::CALLS, Sizes { request_bytes_max: PUBLIC_BYTES_MAX, ..usual }),
        (admin::CALLS, usual),
        (admin::HISTORY_CALLS, usual),
        (archive::CALLS, usual),
        (autopilot::CALLS, usual),
        (bundles::CALLS, usual),
        (coordinators::CALLS, usual),
        (copies::CALLS, Sizes { request_bytes_max: request_bytes_max.max(keys::MANY_KEYS_BYTES_MAX), ..usual }),
        (groups::CALLS, usual),
        (groups::STREAMS, usual),
        (keys::CALLS, usual),
        (keys::MANY_KEYS_CALLS, Sizes { request_bytes_max: request_bytes_max.max(keys::MANY_KEYS_BYTES_MAX), ..usual }),
        (mirrors::CALLS, usual),
        (mirrors::STREAMS, usual),
        (queues::CALLS, usual),
        (queues::MIRROR_CALLS, usual),
        (queues::STREAMS, usual),
        (schemas::CALLS, Sizes { request_bytes_max: request_bytes_max.max(schemas::REQUEST_BYTES_MAX), ..usual }),
        (rehearsals::CALLS, usual),
        (security::CALLS, usual),
        (spaces::CALLS, usual),
        (transactions::CALLS, usual),
        (usage::CALLS, usual),
    ];
    let mut calls = HashMap::new();
    for (table, sizes) in tables {
        calls.extend(table.iter().map(|call| (call.path, (call, sizes))));
    }
    calls
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use flowstone_api::unary::PUBLIC_PATHS;

    use super::*;

    #[test]
    fn each_call_of_the_proto_files_has_a_row() {
        assert_eq!(calls(1).into_keys().collect::<BTreeSet<_>>(), PUBLIC_PATHS.iter().copied().collect());
    }
}
