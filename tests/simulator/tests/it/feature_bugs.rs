//! Tests that the simulator finds every injected bug of mirrors and of the key index.

use std::time::Duration;

use flowstone_simulator::{Cleanup, Fault, IndexPlan, MirrorPlan, Plan, Promotion, World};
use flowstone_storage::injected_bugs::{Bug, inject};

use self::Search::{Scenario, Seeds};
use crate::{features, known_seeds, panics};

/// How a bug is found.
#[derive(Clone, Copy, Debug)]
enum Search {
    /// Within this number of seeds, whose settings are changed so that the bug shows sooner.
    Seeds(u64, fn(&mut Plan)),
    Scenario(fn() -> Option<String>),
}

/// One row per bug: the bug, a substring of its error, and how it is found. Each maximum is about ten times the number
/// of seeds that it takes, because any change of the simulator changes which seed finds a bug.
const FOUND: [(Bug, &str, Search); 30] = [
    (Bug::CopyAtAnyOffset, "mirror:", Seeds(20, |_| {})),
    (Bug::CompareCommittedEnd, "mirror:", Seeds(100, |plan| mirror(plan).copiers = 2)),
    (
        Bug::CopyAfterPromotion,
        "after the promotion",
        Seeds(100, |plan| mirror(plan).promotion = Some(Promotion::Forced)),
    ),
    (Bug::WriteWhileFrozen, "mirror:", Seeds(20, |_| {})),
    (Bug::ForgetWriters, "", Seeds(50, |_| {})),
    (Bug::MirrorTracksProducers, "open transaction", Seeds(50, transact)),
    (
        Bug::CopyOverOwnOffsets,
        "own offset",
        Seeds(30, |plan| {
            transact(plan);
            mirror(plan).has_own_offset = true;
        }),
    ),
    (Bug::CopyAborted, "aborted read", Seeds(20, transact)),
    (
        Bug::SkipEpochCheck,
        "mirror",
        Seeds(100, |plan| {
            (plan.transactional_ids, plan.members, plan.archive, plan.faults) = (0, 0, None, vec![Fault::LoseRecords]);
            mirror(plan).promotion = None;
        }),
    ),
    (
        Bug::SkipSeamCheck,
        "is not equal",
        Seeds(100, |plan| {
            (plan.transactional_ids, plan.members, plan.archive, plan.faults) = (0, 0, None, vec![Fault::LoseRecords]);
            mirror(plan).promotion = None;
            plan.return_from_copy();
        }),
    ),
    (Bug::IgnoreDeletedKeys, "the source's record", Seeds(400, miss_tombstones)),
    (Bug::CopyPastMissedTombstones, "the source's record", Seeds(3_000, miss_tombstones)),
    (
        Bug::EndsBeforeOffsets,
        "offset ahead",
        Seeds(700, |plan| {
            transact(plan);
            (mirror(plan).bytes_per_second, mirror(plan).promotion, plan.faults) = (Some(3_000), None, Vec::new());
        }),
    ),
    (Bug::OffsetsBeforeRecords, "", Seeds(20, transact)),
    (Bug::SyncedAtRoundEnd, "recovery point", Seeds(30, |_| {})),
    (
        Bug::PromoteWhileBehind,
        "promoted early",
        Seeds(150, |plan| {
            mirror(plan).promotion = Some(Promotion::Planned { stops_clients: true, freezes: false });
            mirror(plan).bytes_per_second = Some(1_000);
        }),
    ),
    (Bug::AppendWithoutRecentKeys, "second winner", Seeds(10, |_| {})),
    (Bug::TrustRecentKeysAfterElection, "second winner", Seeds(50, |plan| plan.faults = vec![Fault::Transfer])),
    (Bug::NoAppendId, "conflict for a stored append", Seeds(30, |_| {})),
    (Bug::NoSince, "second winner", Seeds(50, |_| {})),
    (
        Bug::ConflictBeforeSince,
        "conflict without a change",
        Seeds(100, |plan| {
            (index(plan).cleanup, plan.faults) =
                (Cleanup::None, vec![Fault::Transfer, Fault::StarveIndex, Fault::RotRun]);
        }),
    ),
    (Bug::TrustIncompleteHistory, "conflict for a stored append", Seeds(100, |plan| compact(plan, &[]))),
    (Bug::LookupWithoutQuorum, "stale read", Seeds(400, |plan| plan.faults = vec![Fault::CutLeader, Fault::Pause])),
    (Bug::LookupBeforeIndexed, "stale read", Seeds(50, |_| {})),
    (Bug::IndexAborted, "wrong answer", Seeds(10, |plan| index(plan).has_transactions = true)),
    (
        Bug::GoneRecordIsAbsent,
        "wrong answer",
        Seeds(200, |plan| {
            compact(plan, &[]);
            index(plan).slow_reads_permille = 200;
        }),
    ),
    (
        Bug::MergeDropsTombstones,
        "",
        Seeds(200, |plan| {
            compact(plan, &[]);
            index(plan).settings.table_log_bytes = 300;
        }),
    ),
    (Bug::KeepIndexPastTombstones, "", Seeds(100, |plan| compact(plan, &[Fault::StarveIndex]))),
    (
        Bug::TrustDamagedRuns,
        "",
        Seeds(100, |plan| {
            plan.faults = vec![Fault::RotRun];
            index(plan).settings.block_entries = 4;
        }),
    ),
    (Bug::KeepRunsOfOtherLog, "keys:", Scenario(features::runs_are_of_another_log)),
];

fn mirror(plan: &mut Plan) -> &mut MirrorPlan {
    plan.mirror.as_mut().expect("the plan has mirrors")
}

fn index(plan: &mut Plan) -> &mut IndexPlan {
    plan.index.as_mut().expect("the plan has an index")
}

fn transact(plan: &mut Plan) {
    (plan.transactional_ids, plan.members) = (1, 1);
    plan.faults.retain(|fault| *fault != Fault::LoseRecords);
}

fn miss_tombstones(plan: &mut Plan) {
    compact(plan, &[Fault::CutClients]);
    (plan.producers, plan.transactional_ids, plan.members) = (0, 0, 0);
    (mirror(plan).copiers, mirror(plan).promotion, mirror(plan).bytes_per_second) = (1, None, Some(1_000));
}

/// Makes compaction of the indexed topic quick, and allows only these faults.
fn compact(plan: &mut Plan, faults: &[Fault]) {
    (plan.segment_bytes, plan.archive, plan.faults) = (600, None, faults.to_vec());
    let index = index(plan);
    (index.cleanup, index.begins_at) =
        (Cleanup::Compact { tombstones_kept: Duration::from_millis(100) }, Duration::ZERO);
}

/// Returns a seed that finds `bug`, and the error.
fn find(bug: Bug, what: &str, search: Search) -> Option<(u64, String)> {
    let (seeds, change) = match search {
        Seeds(seeds, change) => (seeds, change),
        Scenario(scenario) => return scenario().filter(|found| found.contains(what)).map(|found| (0, found)),
    };
    let has_mirror = Bug::OF_MIRRORS.contains(&bug);
    let needs_index = matches!(bug, Bug::CopyPastMissedTombstones | Bug::IgnoreDeletedKeys);
    known_seeds::search(&format!("{bug:?}"), seeds, |seed| {
        let mut plan = Plan::with_features(seed, has_mirror, !has_mirror || needs_index);
        change(&mut plan);
        World::new(plan).run().broken.filter(|found| found.contains(what))
    })
}

fn expect_found(bugs: &[Bug]) {
    let _recording = panics::record();
    let is_missed = |bug: &&Bug| {
        let &(bug, what, search) = FOUND.iter().find(|row| row.0 == **bug).expect("each bug has a row");
        inject(Some(bug));
        let found = find(bug, what, search);
        inject(None);
        eprintln!("{bug:?}: {:?}", found.as_ref().map(|(seed, found)| (seed, found.lines().next())));
        found.is_none()
    };
    let missed: Vec<_> = bugs.iter().filter(is_missed).collect();
    assert!(missed.is_empty(), "not found, or told as something else: {missed:?}");
}

#[test]
fn every_broken_rule_of_mirrors_is_found() {
    expect_found(&Bug::OF_MIRRORS);
}

#[test]
fn every_broken_rule_of_the_key_index_is_found() {
    expect_found(&Bug::OF_KEYS);
}
