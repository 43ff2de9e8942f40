//! Starts a server on each listener.

use std::path::PathBuf;
use std::sync::Arc;

use flowstone_broker_http::api::{self, Port, Site};
use flowstone_broker_kafka::fetch_sessions::FetchSessions;
use flowstone_broker_kafka::metrics::KafkaMetrics;
use flowstone_broker_kafka::server::Server;
use flowstone_broker_kafka::share::Shares;
use flowstone_broker_net::peer::PeerNetwork;
use flowstone_broker_net::sockets::connections::Connections;
use flowstone_broker_net::sockets::listener::Listener;
use flowstone_broker_net::sockets::pipes::Pipes;
use flowstone_broker_node::cluster::peer_service::PeerService;
use flowstone_broker_node::cluster::relay::Relay;
use flowstone_broker_node::node::Node;
use flowstone_broker_queues::Queues;
use tokio::net::TcpListener;

use super::error::StartError;
use super::limited_listeners::LimitedListener;
use super::listeners::bind_local;
use super::starting::Starting;

impl Starting {
    /// Starts serving probes and metrics.
    pub(super) fn serve_admin(&mut self, listener: TcpListener) {
        let serving = flowstone_broker_http::serve(
            listener,
            self.config.clone(),
            self.admission.clone(),
            Arc::clone(&self.access),
            self.readiness.clone(),
            Arc::clone(&self.metrics),
            self.life.stop_admin.subscribe(),
        );
        self.life.admin = Some(self.life.serve("admin", serving));
    }

    /// Starts serving the port for the HTTP API and the console. It answers 503 until it is opened.
    pub(super) fn serve_http(
        &mut self,
        listeners: Vec<TcpListener>,
        site: Option<Site>,
    ) -> Result<Arc<Port>, StartError> {
        let Self { life, config, metrics, admission, space, .. } = self;
        let port = Port::new(config, admission, space.clone(), site, life.drain.subscribe())?;
        let connections = Connections::for_http(config, &metrics.connections, admission);
        if !listeners.is_empty() {
            self.limited.push(LimitedListener::new("listen.http", &connections, &self.connection_gauges));
        }
        for listener in listeners {
            let serving = api::serve(Arc::clone(&port), listener, Arc::clone(&connections), life.cut.subscribe());
            life.serving.push(life.serve("http", serving));
        }
        Ok(port)
    }

    /// Starts serving gRPC on `listener` and on the local socket. Returns the path of that socket, if there is one.
    pub(super) fn serve_clients(&mut self, listener: TcpListener) -> Result<Option<PathBuf>, StartError> {
        let Self { life, config, metrics, admission, gate, space, .. } = self;
        let local = bind_local(config)?;
        let local_socket = local.as_ref().map(|local| local.path().to_owned());
        let counters = &metrics.connections;
        let connections = Connections::for_clients(config, counters, admission);
        self.limited.push(LimitedListener::new("listen.client", &connections, &self.connection_gauges));
        let clients = ("client", Listener::from(listener), connections);
        let local = local.map(|local| ("local", Listener::from(local), Connections::for_local(config, counters)));
        for (name, listener, connections) in std::iter::once(clients).chain(local) {
            let (gate, drains, cuts) = (Arc::clone(gate), life.drain.subscribe(), life.cut.subscribe());
            let serving = flowstone_broker_grpc::server::serve(
                gate,
                config.clone(),
                listener,
                connections,
                space.clone(),
                drains,
                cuts,
            );
            life.serving.push(life.serve(name, serving));
        }
        Ok(local_socket)
    }

    /// Starts serving gRPC to the HTTP users of all brokers. Returns the relay for those of this broker.
    pub(super) fn serve_relayed(&mut self, node: &Node, peers: &PeerService) -> Relay {
        let Self { life, config, metrics, gate, space, .. } = self;
        let (pipes, incoming) = Pipes::new(config, &metrics.connections, life.drain.subscribe(), life.cut.subscribe());
        let (gate, drains) = (Arc::clone(gate), life.drain.subscribe());
        let serving =
            flowstone_broker_grpc::server::serve_incoming(gate, config.clone(), incoming, space.clone(), drains);
        life.serving.push(life.serve("relay", serving));
        self.limited.push(LimitedListener::new("relayed calls", pipes.connections(), &self.connection_gauges));
        peers.serve_relays(pipes.clone());
        Relay::new(node, pipes)
    }

    /// Starts serving Kafka clients. Until then, their connections wait.
    pub(super) fn serve_kafka(
        &mut self,
        node: &Arc<Node>,
        queues: Arc<Queues>,
        listeners: Vec<(Arc<str>, TcpListener)>,
    ) {
        if listeners.is_empty() {
            return;
        }
        let metrics = Arc::new(KafkaMetrics::new(&node.metrics));
        let fetch_sessions = Arc::new(FetchSessions::new(node));
        let shares = Shares::start(queues);
        let connections = Connections::for_kafka(&node.config, &node.metrics.connections, &self.admission);
        self.limited.push(LimitedListener::new("listen.kafka", &connections, &self.connection_gauges));
        for (name, listener) in listeners {
            let (node, space, metrics) = (Arc::clone(node), self.space.clone(), Arc::clone(&metrics));
            let (fetch_sessions, shares) = (Arc::clone(&fetch_sessions), Arc::clone(&shares));
            let server = Arc::new(Server {
                node,
                name,
                space,
                metrics,
                fetch_sessions,
                shares,
                warned: Default::default(),
                informed: Default::default(),
            });
            let (drains, cuts) = (self.life.drain.subscribe(), self.life.cut.subscribe());
            let serving =
                flowstone_broker_kafka::listener::serve(server, listener, Arc::clone(&connections), drains, cuts);
            self.life.serving.push(tokio::spawn(serving));
        }
    }

    /// Begins to answer other brokers on the peer listener. Clients that connect there by mistake get an error that
    /// names `client_address`.
    pub(super) fn serve_peers(
        &mut self,
        network: &Arc<PeerNetwork>,
        listener: TcpListener,
        service: &Arc<PeerService>,
        client_address: String,
    ) {
        let (drains, cuts) = (self.life.drain.subscribe(), self.life.cut.subscribe());
        let (served, service) = (Arc::clone(network), Arc::clone(service));
        let serving = async move { served.serve(listener, service, client_address, drains, cuts).await };
        self.life.peers_serving = Some(self.life.serve("peer", serving));
    }
}
