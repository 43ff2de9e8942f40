//! Checks whether this machine reaches the brokers: bootstrap addresses, certificates and advertised addresses.

use super::findings::{Findings, count};
use crate::commands::doctor::Verdict;
use crate::commands::doctor::facts::{Broker, BrokerInfo, Facts, Locality, Probe, ProbeFailure};
use crate::connect::IF_FULL;
use crate::values::moment;
use flowstone_basics::{Advice, advice};

/// A certificate that expires within this many milliseconds is reported.
const CERTIFICATE_LEFT_MIN: i64 = 30 * 24 * 60 * 60 * 1_000;

/// Returns the advice for a broker that accepts connections but does not answer.
fn if_stuck() -> Advice {
    advice!(stuck_broker_is_restarted, "check its log, disk and load; restart it if it is stuck")
}

/// Checks that a broker answers at each bootstrap address, and that all these brokers belong to the same cluster.
pub(super) fn servers(facts: &Facts, findings: &mut Findings) {
    const CHECK: &str = "server";
    for server in &facts.servers {
        let address = &server.address;
        match &server.told {
            Ok(told) if Some(told.cluster.as_str()) != facts.cluster() => findings.problem(
                CHECK,
                Some(told.id),
                format!(
                    "{address} is a broker of another cluster ({}) than the first broker that answered",
                    told.cluster
                ),
                advice!(wrong_servers_are_corrected, "give addresses of one cluster; they came from {}", facts.origin),
            ),
            Ok(_) => {}
            Err(silence) => {
                let from = format!("the addresses came from {}", facts.origin);
                let remedy = match silence {
                    ProbeFailure::NoName(_) => advice!(wrong_servers_are_corrected, "correct the name; {from}"),
                    ProbeFailure::NoBroker(_) => advice!(
                        wrong_servers_are_corrected,
                        "name the port of `listen.client`, 7070 unless set; {from}; {IF_FULL}"
                    ),
                    ProbeFailure::Unreachable(_) => {
                        advice!(stopped_broker_is_started, "start the broker, or name another one; {from}")
                    }
                    ProbeFailure::Hangs => if_stuck(),
                    // The broker's answer already says what to do.
                    ProbeFailure::Refused(_) | ProbeFailure::Denied(_) => Advice::NONE,
                };
                let what = unanswered(address, silence);
                let result = if facts.is_reached() { Verdict::Warning } else { Verdict::Problem };
                findings.add(CHECK, result, None, what, remedy);
            }
        }
    }
    let cluster = facts.cluster().unwrap_or_default();
    findings.ok_unless_found(
        CHECK,
        format!(
            "{} of cluster {cluster}",
            count(facts.servers.len(), "address leads to a broker", "addresses lead to brokers")
        ),
    );
}

/// Checks whether a certificate has expired or expires soon. Adds no finding if TLS is not used.
pub(super) fn certificates(facts: &Facts, findings: &mut Findings) {
    const CHECK: &str = "certificates";
    for expiry in facts.certificates.iter().filter(|expiry| expiry.left_ms < CERTIFICATE_LEFT_MIN) {
        let (what, span) = (&expiry.what, moment::span(expiry.left_ms.saturating_abs()));
        let remedy = match expiry.broker {
            Some(_) => advice!(
                expiring_certificates_are_replaced,
                "replace the files of `tls.certificate` and `tls.key`; the broker loads them without a restart"
            ),
            None => advice!(expiring_certificates_are_replaced, "replace it with a new one"),
        };
        if expiry.left_ms < 0 {
            findings.problem(CHECK, expiry.broker, format!("{what} expired {span} ago"), remedy);
        } else {
            findings.warning(CHECK, expiry.broker, format!("{what} expires in {span}"), remedy);
        }
    }
    if let Some(first) = facts.certificates.iter().min_by_key(|expiry| expiry.left_ms) {
        findings.ok_unless_found(CHECK, format!("{} expires first, in {}", first.what, moment::span(first.left_ms)));
    }
}

fn unanswered(address: &str, silence: &ProbeFailure) -> String {
    match silence {
        ProbeFailure::NoName(reason) => format!("{address}: this machine cannot resolve the name ({reason})"),
        // Show the client's message without its question, because the advice answers that.
        ProbeFailure::Unreachable(reason) if reason.contains(address) => reason.replace("; is it running?", ""),
        ProbeFailure::Unreachable(reason) => format!("cannot connect to {address}: {reason}"),
        ProbeFailure::NoBroker(_) => format!("{address} is not a broker's client port, or that port is full"),
        ProbeFailure::Hangs => format!("{address} accepts connections but does not answer"),
        ProbeFailure::Refused(reason) => format!("{address} answers: {reason}"),
        ProbeFailure::Denied(reason) => format!("{address}: {reason}"),
    }
}

/// Checks whether clients on this machine reach every broker at its advertised address.
pub(super) fn addresses(facts: &Facts, findings: &mut Findings) {
    const CHECK: &str = "addresses";
    // If the command reached a broker on another machine, an advertised loopback address does not mean this machine.
    let is_remote = facts.servers.iter().any(|server| server.told.is_ok() && server.place == Locality::Elsewhere);
    let is_remote_or_here =
        facts.servers.iter().any(|server| server.told.is_ok() && server.place != Locality::Loopback);
    for broker in &facts.brokers {
        let Broker { id, asked: Probe { address, place, told }, .. } = broker;
        let advertise = advice!(
            wrong_advertised_addresses_are_corrected,
            "set `advertise.client` of broker {id} to an address by which clients reach it"
        );
        let is_it = |told: &BrokerInfo| told.id == *id && Some(told.cluster.as_str()) == facts.cluster();
        let mut problem = |what: String, remedy: Advice| findings.problem(CHECK, Some(*id), what, remedy);
        match told {
            Ok(told) if is_it(told) => {
                if *place == Locality::Loopback && is_remote_or_here && !is_remote {
                    let what = format!("broker {id} advertises {address}, which only this machine can use");
                    findings.warning(CHECK, Some(*id), what, advertise);
                }
            }
            _ if *place == Locality::Loopback && is_remote => {
                problem(
                    format!("broker {id} advertises {address}, which points to this machine instead of the broker"),
                    advertise,
                );
            }
            Ok(told) if Some(told.cluster.as_str()) != facts.cluster() => problem(
                format!(
                    "broker {id} should be at {address}, where a broker of another cluster answers ({})",
                    told.cluster
                ),
                advertise,
            ),
            Ok(told) => {
                problem(format!("broker {id} should be at {address}, where broker {} answers", told.id), advertise);
            }
            Err(silence @ (ProbeFailure::Refused(_) | ProbeFailure::Denied(_))) if facts.is_local() => {
                let what = format!("broker {id}: {}", unanswered(address, silence));
                findings.unknown(
                    CHECK,
                    Some(*id),
                    what,
                    advice!(
                        secured_brokers_are_examined_with_a_login,
                        "the socket leads to one broker; add --ca and a login for the others"
                    ),
                );
            }
            Err(silence @ ProbeFailure::NoName(_)) => problem(
                format!("broker {id} at {}", unanswered(address, silence)),
                advice!(
                    wrong_advertised_addresses_are_corrected,
                    "make the name resolvable here (DNS, /etc/hosts), or {advertise}"
                ),
            ),
            Err(silence) => {
                let remedy = match (silence, facts.is_heard(*id)) {
                    // The broker's answer already says what to do.
                    (ProbeFailure::Refused(_) | ProbeFailure::Denied(_), _) => Advice::NONE,
                    (ProbeFailure::Hangs, _) => if_stuck(),
                    (ProbeFailure::NoBroker(_), _) => {
                        advice!(wrong_advertised_addresses_are_corrected, "{advertise}; {IF_FULL}")
                    }
                    (_, Some(true)) => {
                        advice!(
                            wrong_advertised_addresses_are_corrected,
                            "the controller receives its heartbeats: allow connections from here (firewall, \
                                 port), or {advertise}"
                        )
                    }
                    (_, Some(false)) => {
                        advice!(stopped_broker_is_started, "the controller gets no heartbeats from it either: start it")
                    }
                    (_, None) => {
                        advice!(swapped_data_directories_are_swapped_back, "start it, or allow connections from here")
                    }
                };
                problem(format!("broker {id}: {}", unanswered(address, silence)), remedy);
            }
        }
    }
    let brokers = count(facts.brokers.len(), "broker answers at its address", "brokers answer at their addresses");
    findings.ok_unless_found(CHECK, brokers);
}
