//! What all connections and requests of the HTTP port share.

use std::fmt;
use std::sync::{Arc, OnceLock};

use axum::body::Body;
use flowstone_broker_config::{Config, ConfigError};
use flowstone_broker_net::sockets::acceptor::Acceptor;
use flowstone_broker_net::sockets::admission::Admission;
use flowstone_broker_net::sockets::buffer_space::BufferSpace;
use flowstone_broker_net::tls::Service;
use flowstone_broker_node::access::Provider;
use flowstone_broker_node::cluster::relay::Relay;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::shared_limits::Limited;
use flowstone_protocol::ErrorCode;
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Request, Response};
use tokio::sync::watch;

use super::refusal::Refusal;
use super::visitor::{LocalSchemas, Visitor};

type Answer = dyn Fn(Visitor, Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync;

/// What answers the requests of the HTTP port, once the broker has admitted and authenticated them.
#[derive(Clone)]
pub struct Site {
    pub(super) answer: Arc<Answer>,
    pub(super) is_of_registry: fn(&Parts) -> bool,
    pub(super) is_public_in_registry: fn(&Parts) -> bool,
    limited: Vec<Arc<dyn Limited>>,
}

impl Site {
    /// Creates a site that calls `answer` for each request. The request's body is in memory. Paths below `/api/v1/`,
    /// except `openapi.json`, need a login if the cluster requires one. All others come with an anonymous visitor.
    pub fn new(
        answer: impl Fn(Visitor, Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync + 'static,
    ) -> Self {
        Self { answer: Arc::new(answer), is_of_registry: |_| false, is_public_in_registry: |_| false, limited: vec![] }
    }

    /// Adds a limit of the site to those that the cluster shows and sets.
    #[must_use]
    pub fn with_limit(mut self, limited: impl Limited + 'static) -> Self {
        self.limited.push(Arc::new(limited));
        self
    }

    /// Marks the requests for which `is_of_registry` holds as those of a schema registry. The port treats them like
    /// those below `/api/v1/`, but refuses them in Confluent's form. They need no login if `is_public` holds too.
    #[must_use]
    pub fn with_registry(self, is_of_registry: fn(&Parts) -> bool, is_public: fn(&Parts) -> bool) -> Self {
        Self { is_of_registry, is_public_in_registry: is_public, ..self }
    }
}

impl fmt::Debug for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Site")
    }
}

/// The HTTP port of one broker, on all its addresses. It answers 503 until it is opened.
#[derive(Debug)]
pub struct Port {
    pub(super) config: Config,
    pub(super) tls: Option<Acceptor>,
    /// Whether permissions are always enforced for clients on other machines.
    pub(super) enforces_for_remote: bool,
    pub(super) space: BufferSpace,
    /// `None` if the console offers no OIDC login.
    pub(super) provider: Option<Provider>,
    pub(super) site: Option<Site>,
    /// Becomes true when the broker stops taking requests.
    pub(super) drain: watch::Receiver<bool>,
    started: OnceLock<Started>,
}

/// The parts of a broker that exist once it has joined its cluster.
#[derive(Debug)]
pub(super) struct Started {
    pub(super) node: Arc<Node>,
    pub(super) relay: Relay,
    pub(super) schemas: LocalSchemas,
}

impl Port {
    /// Creates the port. Without a `site`, it serves only logins.
    ///
    /// # Errors
    /// The settings for the console's OIDC login are unusable.
    pub fn new(
        config: &Config,
        admission: &Admission,
        space: BufferSpace,
        site: Option<Site>,
        drain: watch::Receiver<bool>,
    ) -> Result<Arc<Self>, ConfigError> {
        let provider = Provider::new(config).map_err(ConfigError::Conflict)?;
        let (config, tls) = (config.clone(), admission.acceptor(Service::Http));
        let enforces_for_remote = admission.is_exposed(true);
        Ok(Arc::new(Self { config, tls, enforces_for_remote, space, provider, site, drain, started: OnceLock::new() }))
    }

    /// Starts serving requests. Calling it again has no effect.
    pub fn open(&self, node: &Arc<Node>, relay: Relay, schemas: LocalSchemas) {
        self.started.get_or_init(|| {
            self.site.iter().flat_map(|site| &site.limited).for_each(|limited| node.limits.add(Arc::clone(limited)));
            Started { node: Arc::clone(node), relay, schemas }
        });
    }

    /// Returns the started broker, or 503 if it cannot serve HTTP yet.
    pub(super) fn started(&self) -> Result<&Started, Refusal> {
        let starting = || Refusal::new(ErrorCode::LeaderNotReady, "the broker is starting; its `/readyz` tells more");
        self.started.get().ok_or_else(starting)
    }
}
