//! The standard services of gRPC: health and server reflection.

use flowstone_api::FILE_DESCRIPTOR_SET;
use flowstone_broker_net::sockets::receiving::PUBLIC_BYTES_MAX;
use flowstone_broker_node::node::Node;
use tokio::sync::watch;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

/// Names of the services whose health `grpc.health.v1` reports. The empty name stands for the whole server.
const SERVICES: [&str; 19] = [
    "",
    "flowstone.v1.Log",
    "flowstone.v1.Admin",
    "flowstone.v1.Coordinators",
    "flowstone.v1.Transactions",
    "flowstone.v1.Groups",
    "flowstone.v1.Auth",
    "flowstone.v1.Security",
    "flowstone.v1.Archive",
    "flowstone.v1.Mirrors",
    "flowstone.v1.Keys",
    "flowstone.v1.Copies",
    "flowstone.v1.Autopilot",
    "flowstone.v1.Queues",
    "flowstone.v1.Schemas",
    "flowstone.v1.Usage",
    "flowstone.v1.Rehearsals",
    "flowstone.v1.Spaces",
    "flowstone.v1.Bundles",
];

/// Returns the two services, and spawns the task that keeps the health current.
pub(crate) fn routes(node: &Node) -> Routes {
    let (health, health_service) = tonic_health::server::health_reporter();
    tokio::spawn(tell_health(health, node.drain.clone(), node.stops.clone()));
    let mut routes = Routes::new(health_service.max_decoding_message_size(PUBLIC_BYTES_MAX));
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1();
    match reflection {
        Ok(reflection) => {
            routes = routes.add_service(reflection.max_decoding_message_size(PUBLIC_BYTES_MAX));
        }
        // The descriptors are compiled in, so an error means that the build is broken. The broker can serve without
        // reflection.
        Err(error) => tracing::error!(%error, "server reflection is not available"),
    }
    routes.prepare()
}

/// Reports the health of the gRPC services to `grpc.health.v1`. The services count as not serving while `drain` is
/// true, for example because the broker has no heartbeat session with the controller. When `stops` becomes true,
/// because the broker stops, reports "not serving" a last time and returns.
async fn tell_health(mut health: HealthReporter, mut drain: watch::Receiver<bool>, mut stops: watch::Receiver<bool>) {
    loop {
        let is_over = *stops.borrow_and_update();
        let drains = *drain.borrow_and_update() || is_over;
        let status = if drains { ServingStatus::NotServing } else { ServingStatus::Serving };
        for service in SERVICES {
            health.set_service_status(service, status).await;
            if is_over {
                // Ends the streams of the call `Watch` after they have sent this last status. They never end by
                // themselves.
                health.clear_service_status(service).await;
            }
        }
        if is_over {
            return;
        }
        // An error means that the broker has shut down completely.
        let changed = tokio::select! {
            changed = drain.changed() => changed,
            changed = stops.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_check_response::ServingStatus as Reported;
    use tonic_health::pb::health_client::HealthClient;

    use super::*;

    #[test]
    fn every_public_service_has_a_health() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../protocol/proto/flowstone/v1");
        let mut declared = vec![String::new()];
        for file in std::fs::read_dir(folder).unwrap() {
            let text = std::fs::read_to_string(file.unwrap().path()).unwrap();
            let names = text.lines().filter_map(|line| line.strip_prefix("service ")?.strip_suffix(" {"));
            declared.extend(names.map(|name| format!("flowstone.v1.{name}")));
        }
        declared.sort();
        let mut reported = SERVICES;
        reported.sort_unstable();
        assert_eq!(declared, reported);
    }

    #[tokio::test]
    async fn new_session_makes_services_serve_again() {
        let (health, service) = tonic_health::server::health_reporter();
        let (mut client, drain) = (HealthClient::new(service), watch::Sender::new(false));
        let stops = watch::Sender::new(false);
        tokio::spawn(tell_health(health, drain.subscribe(), stops.subscribe()));
        for (drains, wanted) in [(false, Reported::Serving), (true, Reported::NotServing), (false, Reported::Serving)] {
            drain.send_replace(drains);
            for name in SERVICES {
                let request = HealthCheckRequest { service: name.to_owned() };
                let is_so = async {
                    // A service is unknown until its status has been reported for the first time.
                    while !client.check(request.clone()).await.is_ok_and(|told| told.into_inner().status() == wanted) {
                        tokio::task::yield_now().await;
                    }
                };
                let is_so = tokio::time::timeout(Duration::from_secs(120), is_so).await;
                assert!(is_so.is_ok(), "`{name}` is never told to be {wanted:?}");
            }
        }
    }

    #[tokio::test]
    async fn health_watch_ends_when_the_broker_stops() {
        let (health, service) = tonic_health::server::health_reporter();
        let (mut client, drain, stops) =
            (HealthClient::new(service), watch::Sender::new(false), watch::Sender::new(false));
        tokio::spawn(tell_health(health, drain.subscribe(), stops.subscribe()));
        let watching = async {
            let mut watch = client.watch(HealthCheckRequest::default()).await.expect("a stream").into_inner();
            while watch.message().await.expect("a status").expect("a status").status() != Reported::Serving {}
            stops.send_replace(true);
            let mut last = Reported::Serving;
            while let Some(told) = watch.message().await.expect("no error") {
                last = told.status();
            }
            last
        };
        let last = tokio::time::timeout(Duration::from_secs(120), watching).await.expect("the stream ends");
        assert_eq!(last, Reported::NotServing);
    }
}
