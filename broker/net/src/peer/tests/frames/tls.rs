//! Tests of frames inside of TLS.

use flowstone_broker_config::TlsMode;
use flowstone_security::authority::{Authority, Validity};

use super::*;
use crate::tls::Certificates;

/// Returns the settings of a broker that trusts `ca`, and has its certificate for `host`.
fn with_tls(ca: &Authority, host: &str, mode: TlsMode) -> PeerConfig {
    let (folder, issued) =
        (tempfile::tempdir().expect("a folder"), ca.broker(&[host], Validity::days(2)).expect("issued"));
    let file = |name: &str, text: &str| {
        std::fs::write(folder.path().join(name), text).expect("written");
        folder.path().join(name)
    };
    let mut settings = Config::dev("unused", 0);
    settings.tls.certificate = file("certificate", &issued.certificate);
    settings.tls.key = file("key", issued.key.expose());
    settings.tls.ca = file("ca", ca.certificate());
    settings.tls.peers = mode;
    settings.tls.peer_names = vec!["*.brokers.test".to_owned()];
    config().with_tls(&settings, Certificates::load(&settings).expect("usable"))
}

fn authority() -> Authority {
    Authority::create("test", Validity::days(2)).expect("a CA")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_and_large_messages_arrive_in_order_and_a_killed_broker_is_gone() {
    let config = with_tls(&authority(), "127.0.0.1", TlsMode::Required);
    let (mut one, mut two) = two_brokers(config.clone(), config).await;
    let mut messages = Vec::new();
    for (round, bytes) in [100, 10_000, 3 << 20, 100].into_iter().enumerate() {
        for number in 0..5 {
            one.send(&two, vec![numbered(0, 5 * round as u64 + number, bytes)]);
        }
        messages.extend(two.delivered(5).await.remove(&id(1)).expect("of broker 1"));
    }
    assert_complete_and_ordered(&messages, 1, 20);
    until_connected(&one, &mut two).await;
    assert_eq!(two.inlets(), (vec![0, 1], false));
    two.kill().await;
    one.until(|told| matches!(told, NetworkEvent::Gone(_))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_certificate_of_the_named_broker_opens_a_link() {
    let (ca, other_ca) = (authority(), authority());
    let own = || with_tls(&ca, "127.0.0.1", TlsMode::Required);
    for (what, of_sender, of_receiver) in [
        ("no TLS", config(), own()),
        ("no broker's host", with_tls(&ca, "web.test", TlsMode::Required), own()),
        ("another broker's host", with_tls(&ca, "b4.brokers.test", TlsMode::Required), own()),
        ("another CA", with_tls(&other_ca, "127.0.0.1", TlsMode::Required), own()),
        ("a receiver with another host", own(), with_tls(&ca, "b4.brokers.test", TlsMode::Required)),
        ("a receiver without TLS", own(), config()),
    ] {
        let (mut one, mut two) = two_brokers(of_sender, of_receiver).await;
        one.send(&two, vec![heartbeat(1)]);
        assert!(matches!(one.next().await, NetworkEvent::Unreachable(_)), "{what}");
        assert!(two.told.try_recv().is_err() && one.network.figures().streams_opened == 0, "{what}");
    }
    let one = receiver(own()).await;
    let mut plain = RawLink::open(&one, &greeting(2)).await;
    plain.read_preface().await;
    assert!(plain.error().await.message.contains("requires TLS"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn optional_tls_has_frames_to_and_from_a_broker_without_a_certificate() {
    let (mut one, mut two) = two_brokers(with_tls(&authority(), "127.0.0.1", TlsMode::Optional), config()).await;
    until_connected(&one, &mut two).await;
    until_connected(&two, &mut one).await;
    assert_eq!((one.inlets(), two.inlets()), ((vec![0], false), (vec![0], false)));
}
