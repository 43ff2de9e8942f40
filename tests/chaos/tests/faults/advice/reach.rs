//! Advice about addresses, certificates, logins and refused connections.

use super::operator::{DOCTOR, HEALTH, Operator, command_in, until};
use flowstone_chaos::free_address;
use std::net::TcpStream;

#[test]
fn wrong_servers_are_corrected() {
    let other = Operator::of(1);
    let kafka = free_address().to_string();
    let mut operator = Operator::prepare(1);
    operator.set(1, &format!("listen.kafka={kafka}"));
    let mut operator = operator.started();
    for (wrong, text) in [
        (other.addresses[&1].clone(), "give addresses of one cluster"),
        (kafka, "name the port of `listen.client`"),
        (unresolvable(), "correct the name"),
    ] {
        operator.addresses.insert(2, wrong);
        operator.is_told(DOCTOR, text);
        operator.addresses.remove(&2);
        operator.is_mended();
    }
}

/// Returns an address whose name is too long for the DNS, so that no server is asked for it.
fn unresolvable() -> String {
    format!("{}.invalid:7070", "x".repeat(64))
}

#[test]
#[ignore = "long: waits for brokers that cannot be reached"]
fn wrong_advertised_addresses_are_corrected() {
    let kafka = free_address().to_string();
    let mut operator = Operator::of(4);
    let own = operator.addresses[&4].clone();
    for (wrong, text) in [
        (operator.addresses[&1].clone(), "to an address by which clients reach it"),
        (kafka.clone(), "is not a broker's client port"),
        (free_address().to_string(), "allow connections from here (firewall"),
        (unresolvable(), "make the name resolvable here"),
    ] {
        operator.restart(4, &format!("advertise.client={wrong} listen.kafka={kafka}"));
        assert!(operator.is_told(DOCTOR, text).contains("set `advertise.client` of broker 4"));
        operator.restart(4, &format!("advertise.client={own}"));
        operator.is_mended();
    }
}

#[test]
#[ignore = "long: waits until a broker loads new certificates"]
fn expiring_certificates_are_replaced() {
    let mut operator = Operator::prepare(1);
    let issue = |operator: &Operator, days: u32| {
        for (kind, name) in [("broker", "127.0.0.1"), ("client", "admin")] {
            operator.ok(&format!("cert create-{kind} {name} --name new --days {days}"));
            for end in ["crt", "key"] {
                let to = operator.path(&format!("{kind}.{end}"));
                std::fs::rename(operator.path(&format!("new.{end}")), to).expect("renamed");
            }
        }
    };
    operator.ok("cert create-ca");
    issue(&operator, 5);
    for (key, file) in [("certificate", "broker.crt"), ("key", "broker.key"), ("ca", "ca.crt"), ("client_ca", "ca.crt")]
    {
        operator.set(1, &format!("tls.{key}={}", operator.path(file).display()));
    }
    operator.start(1);
    let login = "--ca ca.crt --cert client.crt --key client.key";
    let doctor = format!("doctor {login}");
    operator.sees(&doctor, "replace the files of `tls.certificate` and `tls.key`");
    operator.sees(&doctor, "replace it with a new one");
    issue(&operator, 365);
    operator.sees(&doctor, "expires first, in 36");
    operator.ok(&format!("cluster health {login}"));
}

/// Returns the flag by which a command reaches broker 1 without a port and without a login.
fn by_socket(operator: &mut Operator) -> String {
    format!("--server unix:{}", operator.data_dir(1).join("admin.sock").display())
}

#[test]
fn secured_brokers_are_examined_with_a_login() {
    let mut operator = Operator::prepare(2);
    for kind in ["ca", "broker 127.0.0.1 --name broker", "client admin"] {
        operator.ok(&format!("cert create-{kind}"));
    }
    for id in [1, 2] {
        for (key, file) in
            [("certificate", "broker.crt"), ("key", "broker.key"), ("ca", "ca.crt"), ("client_ca", "ca.crt")]
        {
            operator.set(id, &format!("tls.{key}={}", operator.path(file).display()));
        }
        operator.start(id);
    }
    let socket = by_socket(&mut operator);
    until("a healthy cluster", || operator.run(&format!("{HEALTH} {socket}")));
    operator.ok(&format!("user create admin --role admin --no-password {socket}"));
    operator.ok(&format!("cluster config set security.access=enforce {socket}"));
    operator.sees(&format!("{DOCTOR} {socket}"), "add --ca and a login for the others");
    operator.sees(&format!("{DOCTOR} {socket}"), "use TLS (--ca) and a login");
    let examined = operator.ok(&format!("{DOCTOR} {socket} --ca ca.crt --cert admin.crt --key admin.key"));
    assert!(!examined.contains("unknown"), "{examined}");
}

#[test]
#[ignore = "long: each of its restarts waits for idle connections"]
fn refused_clients_are_admitted() {
    let mut operator = Operator::of(1);
    let socket = by_socket(&mut operator);
    let health = format!("{HEALTH} {socket}");
    let crowd = |operator: &Operator| [(); 12].map(|()| TcpStream::connect(&operator.addresses[&1]).expect("queued"));
    operator.restart(1, "limits.connections=8 limits.handshake_timeout=1h");
    let _held = crowd(&operator);
    operator.is_told(&health, "raise `limits.connections`");
    operator.restart(1, "limits.connections=100");
    let _held = crowd(&operator);
    operator.is_mended();

    // A note stays for five minutes after the last refusal, or until a restart.
    operator.ok(&format!("quota set 127.0.0.1 --connections 2 {socket}"));
    let _held = crowd(&operator);
    let advice = operator.sees(&health, "or raise its quota");
    assert!(advice.contains("stop the client that opens too many"));
    operator.sees(&format!("{} {socket}", command_in(&advice, "quota list")), "127.0.0.1");
    operator.ok(&format!("quota set 127.0.0.1 --connections 100 {socket}"));
    operator.ok(HEALTH);

    operator.ok(&format!("cluster config set security.access=enforce {socket}"));
    operator.restart(1, "limits.connections=8");
    let _held = crowd(&operator);
    operator.sees(&health, "stop the client that does not log in");
    operator.restart(1, "limits.connections=100");
    let _held = crowd(&operator);
    assert!(!operator.ok(&health).contains("has refused"));
}
