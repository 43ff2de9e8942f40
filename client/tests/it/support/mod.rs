//! Helpers of the client tests: a fake broker that fails on command, and a proxy that cuts connections.

pub(crate) mod fake_broker;
pub(crate) mod fake_cluster;
pub(crate) mod proxy;

use flowstone_test_support::free_address;

use crate::testkit::TestBroker;

/// Starts a real broker on a reserved port, which no other test can take while the broker restarts.
pub(crate) async fn restartable(settings: &[(&str, &str)]) -> TestBroker {
    let address = free_address().to_string();
    TestBroker::with_config(&[settings, &[("listen.client", &*address)]].concat()).await.unwrap()
}
