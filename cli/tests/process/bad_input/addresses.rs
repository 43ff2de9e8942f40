//! Tests commands that are given another port of a broker than the one for clients.

use crate::daemon::Setup;
use crate::running::flowstone;
use flowstone_test_support::free_address;

#[test]
fn kafka_port_and_admin_port_are_named_without_waiting_for_timeout() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let kafka = free_address().to_string();
    let broker = Setup::new(&folder.path().join("data")).set(&format!("listen.kafka={kafka}")).start();
    for (server, key) in [(&kafka, "`listen.kafka`"), (&broker.admin, "`listen.admin`")] {
        for command in [&["topic", "list"][..], &["produce", "t"], &["cluster", "health", "--wait", "1h"], &["doctor"]]
        {
            flowstone(&[command, &["--server", server, "--timeout", "1h"]].concat())
                .fails(4, &[server, key, "`listen.client`"]);
        }
    }
    flowstone(&["topic", "list", "--server", &format!("{kafka},{}", broker.server)]).ok();
}

#[test]
fn ports_of_broker_with_tls_are_named_too() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let dir = folder.path().to_str().expect("text");
    flowstone(&["cert", "create-ca", "--dir", dir]).ok();
    flowstone(&["cert", "create-broker", "localhost", "127.0.0.1", "--dir", dir]).ok();
    let kafka = free_address().to_string();
    let ca = format!("{dir}/ca.crt");
    let broker = Setup::new(&folder.path().join("data"))
        .set(&format!("listen.kafka={kafka}"))
        .set(&format!("tls.certificate={dir}/localhost.crt"))
        .set(&format!("tls.key={dir}/localhost.key"))
        .set(&format!("tls.ca={ca}"))
        .start();
    for (server, key) in [(&kafka, "`listen.kafka`"), (&broker.admin, "`listen.admin`")] {
        for tls in [&[][..], &["--ca", &ca]] {
            flowstone(&[&["topic", "list", "--server", server, "--timeout", "1h"][..], tls].concat())
                .fails(4, &[server, key, "`listen.client`"]);
        }
    }
}
