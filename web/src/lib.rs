//! The HTTP API of Flowstone, whose contract is `openapi.json`; the schema registry's API; and the console's pages.
//!
//! This crate is an ordinary user of the client crate. Each request comes with a [`Visitor`], and all calls to brokers
//! are made as that visitor: there is no service account. Leaders and coordinators check them as they check any
//! client's.
//!
//! The crate never knows the broker, sockets, TLS or logins. The broker's listener has authenticated a request, and
//! refused those of other websites, before it arrives here.

#![forbid(unsafe_code)]

mod admin;
mod call;
mod clients;
mod console;
mod document;
mod encoding;
mod failure;
mod headers;
mod manual;
mod pages;
mod query;
mod records;
mod registry;
mod response;
mod route;
mod visitor;

use std::sync::Arc;

use axum::body::Body;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Request, Response};

use self::call::{Call, Shared};
use self::clients::Clients;
use self::encoding::BodySpace;
use self::failure::Failure;
use self::query::Query;
use self::records::once::Scope;
pub use self::records::slots::Slots;
pub use self::registry::paths::{is_of_registry, is_public_in_registry};
pub use self::route::Route;
pub use self::visitor::{Sharing, Visitor};

/// The beginning of every path of the API.
const API: &str = "/api/v1/";

/// Limits of one broker's API.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum size of a request's body.
    pub request_bytes: usize,
    /// Maximum number of open streams. One user gets half of them.
    pub streams: usize,
    /// Maximum number of running searches. One user gets half of them.
    pub searches: usize,
}

/// The API and the console of one broker. Clones share their clients and limits.
#[derive(Clone)]
pub struct Web {
    routes: Arc<[Route]>,
    registry_routes: Arc<[Route]>,
    shared: Arc<Shared>,
}

impl Web {
    /// Creates the API. It starts no task and opens no connection before the first request.
    pub fn new(limits: Limits) -> Self {
        let (bodies, records) = (BodySpace::new(limits.request_bytes), records::state::State::new(&limits));
        let shared = Shared { limits, clients: Clients::default(), bodies, records };
        Self { routes: Self::routes().into(), registry_routes: registry::routes().into(), shared: Arc::new(shared) }
    }

    /// Returns the open streams, with their limit.
    pub fn streams(&self) -> Slots {
        self.shared.records.streams.clone()
    }

    /// Returns the running searches, with their limit.
    pub fn searches(&self) -> Slots {
        self.shared.records.searches.clone()
    }

    /// Makes the routes of records take schemas from another registry instead of the cluster's. Only the first call counts.
    pub fn use_registry(&self, remote: flowstone_registry::Remote) {
        let _ = self.shared.records.other_registry.set((remote.clone(), flowstone_registry::Registry::remote(remote)));
    }

    /// Returns the routes below `/api/v1/` that act as a visitor. The broker's listener serves `session` itself.
    pub fn routes() -> Vec<Route> {
        records::routes().into_iter().chain(admin::routes()).collect()
    }

    /// Answers one request as `visitor`. Dropping the future, or the body of its response, ends the work.
    #[inline(never)]
    pub fn answer(&self, visitor: Arc<dyn Visitor>, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        let web = self.clone();
        let (head, body) = request.into_parts();
        if is_of_registry(&head) {
            return Box::pin(
                async move { registry::answer(&web.registry_routes, web.shared, visitor, head, body).await },
            );
        }
        Box::pin(async move { web.dispatch(visitor, head, body).await.unwrap_or_else(Failure::into_response) })
    }

    async fn dispatch(&self, visitor: Arc<dyn Visitor>, head: Parts, body: Body) -> Result<Response<Body>, Failure> {
        let Some(path) = head.uri.path().strip_prefix(API).filter(|path| *path != pages::CONTRACT) else {
            return pages::answer(&head).await;
        };
        let mut query = Query::parse(head.uri.query().unwrap_or_default())?;
        let (route, names) = route::find(&self.routes, &head.method, path, &mut query)?;
        if !route.takes_other_parameters {
            query.refuse_all_but(route.parameters)?;
        }
        let wants_once = !head.method.is_safe() && Scope::is_asked_for(&head.headers);
        let call = Call::new(visitor, names, query, head.headers, body, Arc::clone(&self.shared));
        let mut response = route.handle(call).await?;
        if wants_once {
            Scope::None.tell(&mut response);
        }
        Ok(response)
    }
}
