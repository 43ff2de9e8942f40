//! Tests that the checker of queues finds each anomaly, and none in what a correct queue may do.

use flowstone_checker::ValueId;
use flowstone_checker::queue::{Answer, History, Kind, Place, Rules, Settlement, Verdict};
use std::collections::HashMap;

/// Judges a story about an ordered queue that allows three deliveries. Its records have their number as their offset.
/// Records 0 and 1 have the same key, and record 2 is poison. They are acknowledged if the story names them.
///
/// | step | means |
/// |---|---|
/// | `get 0.1` | the current worker gets record 0, as delivery 1 |
/// | `accept 0.1`, `release 0.1`, `reject 0.1` | it sends this settlement |
/// | `ok 0.1`, `refused 0.1` | the answer arrives |
/// | `missing 0.1` | the worker gives up waiting for it |
/// | `done 0.1` | `get`, `accept` and `ok` |
/// | `crash 2` | record 2 crashes the current worker, and another starts |
/// | `dead 0.3` | record 0 has a dead letter that states three deliveries |
/// | `output 0` | record 0 has a committed output, and all outputs were read |
/// | `sent 0` | nothing |
/// | `drained` | the queue has finished |
fn judged(story: &str, is_ordered: bool) -> Verdict {
    let mut history = History::new(Rules { deliveries_max: 3, is_ordered });
    for (key, is_poison) in [(7, false), (7, false), (8, true)] {
        history.send(key, is_poison);
    }
    let (mut worker, mut deliveries) = (history.worker(), HashMap::new());
    for step in story.split(", ") {
        let Some((verb, job)) = step.split_once(' ') else {
            assert_eq!(step, "drained");
            history.drained();
            continue;
        };
        let (record, count) = job.split_once('.').unwrap_or((job, "0"));
        let (record, count): (u32, u32) = (record.parse().expect("a record"), count.parse().expect("a count"));
        let (value, place) = (ValueId::new(record.into()), Place { partition: 0, offset: record.into() });
        history.acknowledged(value, Some(place));
        for &verb in if verb == "done" { &["get", "accept", "ok"][..] } else { std::slice::from_ref(&verb) } {
            match verb {
                "get" => {
                    deliveries.insert(job, history.delivered(worker, value, place, count).expect("it was sent"));
                }
                "accept" => history.settling(deliveries[job], Settlement::Accept),
                "release" => history.settling(deliveries[job], Settlement::Release),
                "reject" => history.settling(deliveries[job], Settlement::Reject),
                "ok" => history.answered(deliveries[job], Answer::Confirmed),
                "refused" => history.answered(deliveries[job], Answer::Refused),
                "missing" => history.answered(deliveries[job], Answer::Missing),
                "crash" => {
                    history.crashed(worker, value);
                    worker = history.worker();
                }
                "output" => {
                    history.output(value);
                    history.outputs_read();
                }
                "dead" => history.dead_letter(value, count),
                _ => assert_eq!(verb, "sent"),
            }
        }
    }
    history.judge()
}

fn kinds(verdict: &Verdict) -> Vec<Kind> {
    verdict.counts.keys().copied().collect()
}

#[test]
fn each_anomaly_is_found() {
    for (kind, story) in [
        (Kind::Lost, "sent 0, drained"),
        (Kind::Lost, "get 0.1, release 0.1, ok 0.1, drained"),
        (Kind::Lost, "get 0.1, accept 0.1, refused 0.1, drained"),
        (Kind::Lost, "get 0.1, reject 0.1, ok 0.1, drained"),
        (Kind::Lost, "get 2.1, crash 2, drained"),
        (Kind::Repeated, "done 0.1, done 0.2, drained"),
        (Kind::Repeated, "done 0.1, done 0.2"),
        (Kind::Repeated, "done 0.1, get 0.1"),
        (Kind::Repeated, "get 0.1, done 0.2, get 0.1, drained"),
        (Kind::Repeated, "get 0.1, reject 0.1, ok 0.1, get 0.2, dead 0.1, drained"),
        (Kind::OutOfOrder, "done 1.1, done 0.1, drained"),
        (Kind::OutOfOrder, "get 0.1, done 1.1, accept 0.1, ok 0.1"),
        (Kind::OutOfOrder, "get 0.1, release 0.1, ok 0.1, done 1.1, done 0.2, drained"),
        (Kind::OutOfOrder, "get 0.1, accept 0.1, done 1.1, done 0.2, drained"),
        (Kind::TakenAlong, "get 0.3, get 2.3, crash 2, dead 0.3, dead 2.3, drained"),
        (Kind::TakenAlong, "get 0.3, accept 0.3, get 2.3, crash 2, dead 0.3, dead 2.3, drained"),
        (Kind::EarlyDeadLetter, "get 0.1, release 0.1, ok 0.1, dead 0.1, drained"),
        (Kind::EarlyDeadLetter, "get 2.1, crash 2, dead 2.2, drained"),
        (Kind::TooManyDeliveries, "done 0.4, drained"),
        (Kind::TooManyDeliveries, "get 0.1, get 0.1, get 0.1, done 0.1, drained"),
    ] {
        assert_eq!(kinds(&judged(story, true)), [kind], "{story}");
    }
}

#[test]
fn correct_queue_has_neither_anomaly_nor_doubt() {
    for story in [
        "done 0.1, done 1.1",
        // The answer is slower than the next record, or is lost.
        "get 0.1, accept 0.1, done 1.1, ok 0.1",
        "get 0.1, accept 0.1, done 1.1",
        // The accept is lost.
        "get 0.1, accept 0.1, done 0.2, done 1.1",
        "get 0.1, accept 0.1, missing 0.1, done 0.2, done 1.1",
        // A worker is paused beyond its lock.
        "get 0.1, done 0.2, done 1.1, accept 0.1, refused 0.1",
        // A delivery arrives after its lock has expired.
        "done 0.2, done 1.1, get 0.1, accept 0.1, refused 0.1",
        "get 0.1, reject 0.1, done 1.1, dead 0.1, dead 0.1",
        "get 0.3, release 0.3, ok 0.3, done 1.1, dead 0.3",
        "get 0.1, get 2.1, crash 2, get 2.2, crash 2, done 0.2, get 2.3, crash 2, dead 2.3",
        // No lock of record 0 has expired, so it does not come alone.
        "get 0.1, release 0.1, get 0.2, release 0.2, get 0.3, get 2.1, crash 2, dead 0.3, dead 2.3",
    ] {
        let verdict = judged(&format!("{story}, drained"), true);
        assert!(verdict.anomalies.is_empty() && verdict.doubts.is_empty(), "{story}: {verdict:?}");
    }
    assert_eq!(kinds(&judged("done 1.1, done 0.1, drained", false)), []);
}

#[test]
fn what_cannot_be_checked_is_a_doubt() {
    for (story, doubt) in [
        ("drained", "no record was acknowledged"),
        ("done 0.1", "not seen to finish"),
        ("sent 0, done 1.1", "not seen to finish"),
        ("dead 0.3, drained", "used up their deliveries"),
        // The job was over when its worker crashed.
        ("get 0.3, accept 0.3, missing 0.3, get 2.3, crash 2, dead 0.3, dead 2.3, drained", "used up their deliveries"),
    ] {
        let verdict = judged(story, true);
        let has_doubt = matches!(&verdict.doubts[..], [only] if only.contains(doubt));
        assert!(has_doubt && verdict.anomalies.is_empty(), "{story}: {verdict:?}");
    }
}

#[test]
fn record_that_was_not_sent_or_has_moved_is_wrong() {
    let mut history = History::new(Rules { deliveries_max: 3, is_ordered: false });
    let (worker, value) = (history.worker(), history.send(0, false));
    let at = |offset| Place { partition: 0, offset };
    history.acknowledged(value, Some(at(5)));
    assert_eq!(history.delivered(worker, value, at(6), 1), None);
    for _ in 0..30 {
        assert_eq!(history.delivered(worker, ValueId::new(1), at(7), 1), None);
    }
    let verdict = history.judge();
    assert_eq!((verdict.counts[&Kind::WrongRecord], verdict.anomalies.len()), (31, 20));
}

#[test]
fn verdict_counts_what_happened() {
    let verdict = judged("done 0.1, get 1.1, reject 1.1, get 2.3, crash 2, dead 1.1, dead 2.3, drained", true);
    let Verdict { acknowledged, deliveries, accepted, dead_letters, dead_poison, crashes, .. } = verdict;
    assert_eq!([acknowledged, deliveries, accepted, dead_letters, dead_poison, crashes], [3, 3, 1, 2, 1, 1]);
}

#[test]
fn job_needs_one_output_exactly_if_it_is_accepted() {
    for (story, expected) in [
        ("get 0.1, accept 0.1, missing 0.1, done 0.2, output 0, drained", None),
        ("get 0.1, accept 0.1, missing 0.1, done 0.2, output 0, output 0, drained", Some(Kind::SurplusOutput)),
        ("get 0.1, accept 0.1, refused 0.1, output 0", Some(Kind::SurplusOutput)),
        ("get 0.1, accept 0.1, get 0.2, reject 0.2, dead 0.2, output 0", Some(Kind::SurplusOutput)),
        ("done 0.1, get 1.1, accept 1.1, output 0", None),
        ("done 0.1, get 1.1, accept 1.1, output 0, drained", Some(Kind::MissingOutput)),
    ] {
        assert_eq!(kinds(&judged(story, false)), Vec::from_iter(expected), "{story}");
    }
}

#[test]
fn last_attempt_may_be_repeated_only_if_it_was_interrupted() {
    let repeated = |end: &str| kinds(&judged(&format!("get 0.1, get 0.2, get 0.3, {end}, done 0.3"), true));
    assert_eq!(repeated("crash 2"), []);
    assert_eq!(repeated("release 0.3, ok 0.3"), [Kind::TooManyDeliveries]);
}
