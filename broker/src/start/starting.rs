//! What a starting broker has before it knows its cluster. All steps of the start work on it.

use std::sync::Arc;
use std::time::Instant;

use flowstone_broker_config::{Config, ConfigError};
use flowstone_broker_grpc::server::Gate;
use flowstone_broker_net::sockets::admission::Admission;
use flowstone_broker_net::sockets::buffer_space::BufferSpace;
use flowstone_broker_node::access::{Access, Oidc};
use flowstone_broker_node::cluster::cluster_session::ClusterSession;
use flowstone_broker_node::metrics::Metrics;
use flowstone_broker_node::partitions::open::LocalReplicas;
use flowstone_broker_node::readiness::Readiness;
use futures::future::BoxFuture;

use super::connection_limits::Gauges;
use super::error::StartError;
use super::limited_listeners::LimitedListener;
use super::listeners::{Listeners, warn_of_open_listeners};
use crate::running::BrokerTasks;

/// A broker that is being started. Dropping it stops everything that was started, if the start fails or is cancelled.
#[derive(Debug)]
pub(super) struct Starting {
    pub(super) life: BrokerTasks,
    pub(super) config: Config,
    pub(super) began: Instant,
    pub(super) readiness: Readiness,
    pub(super) replicas: LocalReplicas,
    pub(super) metrics: Arc<Metrics>,
    pub(super) access: Arc<Access>,
    pub(super) admission: Admission,
    pub(super) session: Arc<ClusterSession>,
    /// Refuses the calls of gRPC clients until it is opened.
    pub(super) gate: Arc<Gate>,
    /// All clients share one budget, whichever protocol they speak.
    pub(super) space: BufferSpace,
    /// The listeners whose limits the cluster can set. The local socket is none of them, so it stays a way in.
    pub(super) limited: Vec<LimitedListener>,
    pub(super) connection_gauges: Gauges,
}

impl Starting {
    /// Sets up metrics, logins and certificates.
    pub(super) fn new(config: Config, listeners: &Listeners) -> Result<Self, StartError> {
        let began = Instant::now();
        let replicas = LocalReplicas::default();
        let readiness = Readiness::new(replicas.clone());
        readiness.hold("metadata", "the broker is starting");
        let mut life = BrokerTasks::new(readiness.clone());
        let metrics = Arc::new(Metrics::default());
        warn_of_open_listeners(&config, listeners);
        let oidc = Oidc::new(&config.oidc).map_err(ConfigError::Conflict)?;
        life.background.extend(oidc.clone().map(|oidc| tokio::spawn(oidc.refresh_forever())));
        let access = Access::new(config.node.id, config.tls.is_on(), oidc);
        access.audit.register(&metrics);
        let admission = Admission::new(&config, Arc::<Access>::clone(&access))?;
        life.keep_certificates(admission.certificates(), &metrics);
        let session = ClusterSession::new(readiness.clone());
        let gate = Gate::new(readiness.clone(), Arc::clone(&session), Arc::clone(&access));
        let space = BufferSpace::new(config.limits.receiving_bytes);
        Ok(Self {
            life,
            config,
            began,
            readiness,
            replicas,
            metrics,
            access,
            admission,
            session,
            gate,
            space,
            limited: Vec::new(),
            connection_gauges: Gauges::default(),
        })
    }

    /// Runs a task in the background until the broker stops.
    pub(super) fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        // The box lets all these tasks share one instance of tokio's code for a task.
        let task: BoxFuture<'static, ()> = Box::pin(task);
        self.life.background.push(tokio::spawn(task));
    }
}
