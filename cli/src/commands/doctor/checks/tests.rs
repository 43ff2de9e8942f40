//! Tests the checks on the facts of a healthy cluster, with one fault added at a time.

use super::all;
use super::brokers::LONG;
use crate::commands::doctor::Verdict;
use crate::commands::doctor::certificates::Expiry;
use crate::commands::doctor::facts::{
    Broker, BrokerInfo, ControllerView, Facts, Health, Locality, Probe, ProbeFailure,
};
use crate::commands::doctor::keys::Samples;
use crate::connect::http::Answer;

fn told(id: i32) -> BrokerInfo {
    BrokerInfo {
        id,
        cluster: "c".to_owned(),
        feature_level: 1,
        uptime_ms: LONG + 1,
        clock_ahead: Some((3, 1)),
        admin_address: None,
        brokers: Vec::new(),
    }
}

fn asked(id: i32) -> Probe {
    Probe { address: format!("b{id}:7070"), place: Locality::Elsewhere, told: Ok(told(id)) }
}

fn broker(id: i32) -> Broker {
    let metrics = "flowstone_process_open_files 10\nflowstone_process_open_files_max 1000\n";
    Broker {
        id,
        version: "0.1.0".to_owned(),
        asked: asked(id),
        ready: Ok(Answer { status: 200, body: "ready\n".to_owned() }),
        metrics: Ok(metrics.to_owned()),
    }
}

/// Returns the facts that `flowstone doctor` would collect from a cluster of three healthy brokers.
fn sound() -> Facts {
    let heard =
        |id| ControllerView { id, is_alive: true, disk_free: 80 << 30, disk_total: 100 << 30, detail: String::new() };
    Facts {
        origin: "--server".to_owned(),
        servers: vec![asked(1)],
        brokers: (1..=3).map(broker).collect(),
        health: Ok(Health {
            controller: Some(1),
            partitions: 12,
            brokers: (1..=3).map(heard).collect(),
            ..Health::default()
        }),
        hanging: Ok(Vec::new()),
        certificates: Vec::new(),
        few_replicas: Default::default(),
        keys: Samples::default(),
        held_up_producers: Vec::new(),
        own_spaces: Vec::new(),
        far_readers: Default::default(),
    }
}

#[test]
fn certificate_is_reported_from_30_days_before_its_end() {
    let with = |days: i64| {
        let what = "the certificate of broker 2".to_owned();
        move |facts: &mut Facts| facts.certificates.push(Expiry { what, broker: Some(2), left_ms: days * 86_400_000 })
    };
    assert_eq!(found(with(31)), []);
    check(with(29), Verdict::Warning, "certificates", &["broker 2 expires in 29d", "`tls.certificate`"]);
    check(with(-1), Verdict::Problem, "certificates", &["expired 1d"]);
}

/// Builds test input that describes a healthy cluster, modifies it with `change`, and runs all checks of
/// `flowstone doctor` on it. Returns the findings that are not `ok`.
fn found(change: impl FnOnce(&mut Facts)) -> Vec<(Verdict, &'static str, String)> {
    let mut facts = sound();
    change(&mut facts);
    let wrong = all(&facts).into_iter().filter(|finding| finding.result != Verdict::Ok);
    wrong.map(|finding| (finding.result, finding.check, format!("{}; {}", finding.what, finding.remedy))).collect()
}

#[track_caller]
fn check(change: impl FnOnce(&mut Facts), result: Verdict, name: &str, says: &[&str]) {
    let found = found(change);
    let [(found_result, check, text)] = &found[..] else { panic!("not one finding: {found:?}") };
    assert_eq!((*found_result, *check), (result, name), "{text}");
    for part in says {
        assert!(text.contains(part), "`{part}` is missing: {text}");
    }
}

#[test]
fn topics_without_a_sample_are_unknown() {
    let keys = Samples { left_out: 2, error: Some("denied".to_owned()), ..Samples::default() };
    check(|facts| facts.keys = keys, Verdict::Unknown, "keys", &["2 topics were not sampled: denied"]);
}

#[test]
fn healthy_cluster_has_one_ok_for_each_check() {
    assert_eq!(found(|_| {}), []);
    let findings = all(&sound());
    let mut checks: Vec<_> = findings.iter().map(|finding| finding.check).collect();
    checks.dedup();
    assert_eq!(checks.len(), findings.len());
    assert_eq!(checks.len(), 11);
}

#[test]
fn advertised_address_must_reach_its_broker_from_here() {
    use Verdict::{Problem, Warning};
    let silent = |reason: ProbeFailure| move |facts: &mut Facts| facts.brokers[1].asked.told = Err(reason);
    let name = "addresses";
    check(
        silent(ProbeFailure::NoName("not known".to_owned())),
        Problem,
        name,
        &["broker 2", "cannot resolve the name", "DNS"],
    );
    let refused = || ProbeFailure::Unreachable("connection refused".to_owned());
    check(silent(refused()), Problem, name, &["b2:7070: connection refused", "firewall"]);
    check(
        |facts| {
            silent(refused())(facts);
            facts.health.as_mut().expect("health").brokers[1].is_alive = false;
        },
        Problem,
        name,
        &["start it"],
    );
    check(silent(ProbeFailure::Hangs), Problem, name, &["b2:7070 accepts connections but does not answer", "load"]);
    let other = || ProbeFailure::NoBroker("broken pipe".to_owned());
    check(silent(other()), Problem, name, &["b2:7070 is not a broker's client port", "advertise.client"]);
    check(
        silent(ProbeFailure::Refused("it is starting".to_owned())),
        Problem,
        name,
        &["b2:7070 answers: it is starting"],
    );
    check(|facts| facts.brokers[1].asked.told = Ok(told(3)), Problem, name, &["broker 3 answers", "advertise.client"]);
    check(
        |facts| facts.brokers[1].asked.told = Ok(BrokerInfo { cluster: "d".to_owned(), ..told(2) }),
        Problem,
        name,
        &["another cluster", "(d)"],
    );
    let loopback = |facts: &mut Facts| {
        let asked = &mut facts.brokers[1].asked;
        (asked.address, asked.place) = ("127.0.0.1:7070".to_owned(), Locality::Loopback);
    };
    check(
        |facts| {
            loopback(facts);
            facts.brokers[1].asked.told = Err(refused());
        },
        Problem,
        name,
        &["127.0.0.1:7070, which points to this machine", "advertise.client"],
    );
    check(
        |facts| {
            loopback(facts);
            facts.servers[0].place = Locality::Here;
        },
        Warning,
        name,
        &["only this machine"],
    );
    // A loopback address that leads to the right broker is fine. That happens with a tunnel, or if all brokers run
    // on this machine.
    assert_eq!(found(loopback), []);
    assert_eq!(
        found(|facts| {
            loopback(facts);
            facts.servers[0].place = Locality::Loopback;
        }),
        []
    );
}

#[test]
fn checks_are_unknown_if_every_client_port_is_full() {
    let found = found(|facts| {
        for broker in &mut facts.brokers {
            broker.asked.told = Err(ProbeFailure::NoBroker("connection reset".to_owned()));
        }
    });
    let unknown: Vec<&str> = found.iter().filter(|it| it.0 == Verdict::Unknown).map(|it| it.1).collect();
    assert_eq!(unknown, ["readiness", "versions", "clocks", "open files", "restarts"]);
    assert!(found[0].2.contains("`limits.connections`") && found[0].2.contains("admin.sock"), "{found:?}");
}

#[test]
fn unreachable_or_foreign_server_address_is_reported() {
    let refused = || Err(ProbeFailure::Unreachable("refused".to_owned()));
    check(|facts| facts.servers[0].told = refused(), Verdict::Problem, "server", &["b1:7070", "--server"]);
    let second = |told| Probe { address: "x:1".to_owned(), place: Locality::Elsewhere, told };
    check(|facts| facts.servers.push(second(refused())), Verdict::Warning, "server", &["x:1"]);
    let other = Ok(BrokerInfo { cluster: "d".to_owned(), ..told(1) });
    check(|facts| facts.servers.push(second(other)), Verdict::Problem, "server", &["another cluster"]);
}

#[test]
fn clock_difference_beyond_limit_is_reported() {
    use Verdict::Warning;
    let set = |facts: &mut Facts, at: usize, ahead, exact| {
        facts.brokers[at].asked.told = Ok(BrokerInfo { clock_ahead: Some((ahead, exact)), ..told(at as i32 + 1) });
    };
    check(|facts| set(facts, 1, -5_000, 1), Warning, "clocks", &["broker 2 is 5s behind", "NTP"]);
    check(|facts| set(facts, 1, 90_000, 1), Warning, "clocks", &["1m30s ahead of"]);
    assert_eq!(found(|facts| set(facts, 1, 1_500, 600)), [], "the answer took too long to tell");
    let all = |facts: &mut Facts| (0..3).for_each(|at| set(facts, at, 60_000 + at as i64, 2));
    check(all, Warning, "clocks", &["this machine's clock is 1m00s behind all brokers"]);
}

#[test]
fn cluster_without_majority_is_checked_by_remaining_answers() {
    let found = found(|facts| {
        facts.health = Err("no controller".to_owned());
        facts.hanging = Err("no coordinator".to_owned());
        for broker in &mut facts.brokers[1..] {
            broker.asked.told = Err(ProbeFailure::Unreachable("refused".to_owned()));
            broker.metrics = Err("it does not answer".to_owned());
        }
    });
    let of = |check: &str| found.iter().filter(|finding| finding.1 == check).collect::<Vec<_>>();
    assert_eq!(of("addresses").len(), 2);
    assert!(matches!(of("controller")[..], [(Verdict::Problem, _, text)] if text.contains("(2, 3)")), "{found:?}");
    assert!(matches!(of("partitions")[..], [(Verdict::Unknown, ..)]));
    assert!(of("open files").is_empty(), "{found:?}");
}

#[test]
fn broker_faults_are_reported_by_their_check() {
    use Verdict::{Problem, Unknown, Warning};
    let heard = |change: fn(&mut ControllerView)| {
        move |facts: &mut Facts| change(&mut facts.health.as_mut().expect("health").brokers[0])
    };
    check(heard(|it| it.disk_free = 5 << 30), Warning, "disks", &["broker 1 has 5.0 GiB free of 100.0 GiB"]);
    check(heard(|it| it.is_alive = false), Problem, "controller", &["gets no heartbeats", "listen.peer"]);
    check(heard(|it| it.detail = "its disk failed".to_owned()), Problem, "controller", &["its disk failed"]);
    check(|facts| facts.brokers[0].version = "0.2.0".to_owned(), Warning, "versions", &["0.1.0 on 2, 3"]);
    let metrics = |text: &str| {
        let text = text.to_owned();
        move |facts: &mut Facts| facts.brokers[2].metrics = Ok(text)
    };
    let files = "flowstone_process_open_files 900\nflowstone_process_open_files_max 1000\n";
    check(metrics(files), Warning, "open files", &["broker 3 has 900", "LimitNOFILE"]);
    check(metrics("flowstone_partitions_read_only 2\n"), Problem, "disks", &["is full"]);
    check(metrics("flowstone_replicas_diverged 2\n"), Problem, "restores", &["2 replica(s) of broker 3", "set-aside"]);
    check(metrics("flowstone_directory_outdated 1\n"), Warning, "restores", &["broker 3 is an older copy"]);
    check(|facts| facts.brokers[0].metrics = Err("no way".to_owned()), Unknown, "open files", &["broker 1: no way"]);
    let starting = Answer { status: 503, body: "not ready\npartition t-0: it is being recovered\n".to_owned() };
    check(|facts| facts.brokers[0].ready = Ok(starting), Problem, "readiness", &["t-0: it is being recovered"]);
    let behind = Answer { status: 503, body: "not ready\ncatching up: 1 replica(s) are not in sync yet\n".to_owned() };
    check(|facts| facts.brokers[0].ready = Ok(behind), Warning, "readiness", &["broker 1", "catching up"]);
    let young = |facts: &mut Facts| facts.brokers[0].asked.told = Ok(BrokerInfo { uptime_ms: 12_000, ..told(1) });
    check(young, Warning, "restarts", &["broker 1 started 12s ago"]);
    check(|facts| facts.hanging = Ok(vec!["import".to_owned()]), Warning, "transactions", &["import", "txn abort"]);
    check(
        |facts| facts.few_replicas.two = vec!["pair".to_owned()],
        Warning,
        "replicas",
        &["1 topic has 2 replicas (pair)"],
    );
    let leaderless = |facts: &mut Facts| facts.health.as_mut().expect("health").leaderless = 2;
    check(leaderless, Problem, "partitions", &["2 of 12 partitions have no leader"]);
    let cause = ("records are damaged".to_owned(), "recover".to_owned());
    check(|facts| facts.health.as_mut().expect("health").causes = vec![cause], Problem, "partitions", &["damaged"]);
}
