//! Tests that the simulator finds every injected bug, within a maximum number of seeds and with the expected error. A
//! missed bug shows that the simulator does not check the guarantee that the bug violates.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use flowstone_checker::Kind;
use flowstone_simulator::{Fault, Plan, World, take_panic};
use flowstone_storage::injected_bugs::{Bug, inject};

use crate::{archive, journal_model, known_seeds, panics};

/// One row per injected bug: the bug, a substring of the error that the bug must cause, and the maximum number of seeds
/// to try. Each maximum is about ten times the number of seeds that it currently takes to find the bug. The margin is
/// needed because any change to the simulator changes which seed finds a bug. See `tests/simulator/README.md`.
const FOUND_WITHIN: [(Bug, &str, u64); 44] = [
    (Bug::CutWithoutMark, "", 8_000),
    (Bug::AckBeforeFlush, "committed on a quorum", 20),
    (Bug::VoteBeforeFlush, "", 800),
    (Bug::ReleaseOutOfOrder, "committed on a quorum", 30),
    (Bug::ServeBeforeOwnEntry, "", 20),
    (Bug::KeepOverlay, "replay equals", 60),
    (Bug::AnswerBeforeCommit, "acknowledged is committed", 20),
    (Bug::ReadWithoutQuorum, "regression", 500),
    (Bug::IgnoreFailedFlush, "", 900),
    (Bug::TakeStrangersMessages, "", 800),
    (Bug::ForgetVote, "votes are kept", 100),
    (Bug::TrustThePageCache, "", 1_500),
    (Bug::PromoteTooEarly, "promoted has caught up", 500),
    (Bug::VoterWithAmnesia, "", 300),
    (Bug::ForgetMembers, "", 700),
    (Bug::NoDeduplication, "duplicate", 20),
    (Bug::AckNextOffset, "wrong ack", 5),
    (Bug::SkipBatches, "skip", 5),
    (Bug::ReadTwice, "non-monotonic read", 5),
    (Bug::CutValues, "phantom", 5),
    (Bug::SwapValues, "inconsistent offsets", 5),
    (Bug::HideNewRecords, "unseen", 20),
    (Bug::SendBackwards, "non-monotonic send", 5),
    (Bug::ServeUnstable, "pre-committed read", 60),
    (Bug::HideAborted, "aborted read", 60),
    (Bug::ForgetOpenTransactions, "", 100),
    (Bug::TakeOldEpochs, "", 150),
    (Bug::LoseMarkers, "stuck", 150),
    (Bug::WriteUnadded, "", 150),
    (Bug::ForgetNext, "", 150),
    (Bug::KeepPreparing, "", 150),
    (Bug::TakeStaleCommits, "regression", 800),
    (Bug::GiveTwice, "", 200),
    (Bug::AssignOnce, "stuck", 100),
    (Bug::LosePendingOffsets, "", 200),
    (Bug::KeepAbortedOffsets, "lost write", 200),
    (Bug::CommitPendingAtOnce, "", 200),
    (Bug::KeepOlderRecords, "", 50),
    (Bug::DropTombstones, "", 500),
    (Bug::ObeyZombies, "zombie accepted", 300),
    (Bug::TearTransactions, "torn transaction", 150),
    (Bug::GiveControlBatches, "takes no offset", 50),
    (Bug::RepeatMarkers, "", 250),
    (Bug::TakeLateBatches, "", 1_700),
];

/// How a bug of the archive is found.
#[derive(Clone, Copy, Debug)]
enum Search {
    /// Within this number of seeds.
    Seeds(u64),
    Scenario(fn() -> Option<String>),
}

/// One row per bug of the archive: the bug, a substring of its error, and how it is found. A bug that is harmless
/// because a second rule covers for it is injected together with the bug that breaks that rule.
const OF_ARCHIVE: [(&[Bug], &str, Search); 26] = [
    (&[Bug::CompleteDespiteLoss], "is called complete", Search::Scenario(archive::known_loss_waits_for_its_repair)),
    (&[Bug::OffloadLostRecords], "has deleted its copy", Search::Scenario(archive::known_loss_waits_for_its_repair)),
    (&[Bug::OffloadBeforeCheckpoint], "local or archived", Search::Seeds(100)),
    (&[Bug::ForgetArchivedAborts], "keyed", Search::Seeds(50)),
    (&[Bug::CompactAboveCatalog], "keyed", Search::Seeds(50)),
    (&[Bug::OffloadPartOfCleaned], "keyed:", Search::Scenario(archive::replica_is_cleaner_than_the_archive)),
    (&[Bug::UploadIncompatible], "keyed", Search::Seeds(700)),
    (&[Bug::ReplaceNewestFirst], "keyed", Search::Seeds(100)),
    (&[Bug::BackupWithoutPause], "torn transaction", Search::Seeds(100)),
    // The transaction is torn, or missing although it was committed before the recovery point.
    (&[Bug::PauseBeforeMarkers], "TransactionWrite", Search::Seeds(1500)),
    (&[Bug::PauseUnconfirmed], "torn transaction", Search::Seeds(200)),
    (&[Bug::CutBeforeOffsets], "offset ahead", Search::Scenario(archive::offsets_are_committed_during_a_backup)),
    (&[Bug::CutBeforeNames, Bug::SweepAtOnce], "is deleted", Search::Scenario(archive::upload_ends_during_a_sweep)),
    (&[Bug::ListAfterBackup, Bug::SweepAtOnce], "needed files", Search::Seeds(50)),
    (&[Bug::ManifestFirst], "does not load", Search::Seeds(10)),
    (&[Bug::SweepMissedPartitions], "needed files", Search::Seeds(200)),
    (&[Bug::SweepIgnoresHolds], "needed files", Search::Seeds(30)),
    (&[Bug::TopicsBeforeRestoreBegan], "before the restore has begun", Search::Seeds(10)),
    (&[Bug::RestoreWithoutAborts], "a transaction is open", Search::Seeds(70)),
    (&[Bug::ProposeInLaterTerm], "which is missing", Search::Scenario(archive::upload_outlasts_its_term)),
    (&[Bug::CheckBeforeHold], "a hold names", Search::Scenario(archive::hold_comes_after_the_sweep)),
    (&[Bug::HoldsBeforeExpiry], "a hold names", Search::Scenario(archive::hold_comes_during_the_sweep)),
    (&[Bug::CutWithoutQuorum], "recovery point", Search::Scenario(archive::deposed_leader_is_asked_for_its_cut)),
    (&[Bug::BackupWithoutBegan], "it goes back", Search::Scenario(archive::manifest_comes_late)),
    (&[Bug::CompactDuringBackup], "not complete", Search::Scenario(archive::writes_go_on_during_a_backup)),
    (&[Bug::KeepCutOfOldTerm, Bug::UploadIncompatible], "keyed", Search::Scenario(archive::tail_outlasts_its_term)),
];

/// Returns the settings of a run that searches for `bug`. Enables coordinators or compaction if the bug needs them.
fn plan(bug: Bug, seed: u64) -> Plan {
    let mut plan = Plan::plain(seed);
    let at_any_reader = [Bug::AckNextOffset, Bug::SkipBatches, Bug::ReadTwice, Bug::CutValues, Bug::SwapValues];
    let at_any_client = [Bug::HideNewRecords, Bug::SendBackwards, Bug::GiveControlBatches];
    if bug >= Bug::ServeUnstable && !at_any_reader.contains(&bug) && !at_any_client.contains(&bug) {
        plan.coordinate();
    }
    if bug == Bug::DropTombstones {
        // After a jump of a clock, a reader may miss a deletion even without this bug.
        (plan.keyed, plan.clock_drift) = (true, false);
        plan.faults.retain(|fault| *fault != Fault::ClockJump);
    }
    plan
}

/// Runs one seed in search of `bug`. Returns the violated guarantee or the panic message, or `None` if the run passed.
fn broken(bug: Bug, seed: u64) -> Option<String> {
    match catch_unwind(AssertUnwindSafe(|| World::new(plan(bug, seed)).run())) {
        Ok(report) => report.broken,
        Err(_) => Some(take_panic().unwrap_or_default()),
    }
}

#[test]
fn every_injected_bug_is_found() {
    let next = AtomicUsize::new(0);
    let missed = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                let _recording = panics::record();
                while let Some(&(bug, what, seeds)) = FOUND_WITHIN.get(next.fetch_add(1, Ordering::Relaxed)) {
                    inject(Some(bug));
                    let mut first = None;
                    let found = known_seeds::search(&format!("{bug:?}"), seeds, |seed| {
                        let found = broken(bug, seed)?;
                        first.get_or_insert_with(|| found.clone());
                        found.contains(what).then_some(found)
                    });
                    inject(None);
                    match found {
                        Some((seed, found)) => {
                            eprintln!("{bug:?}: seed {seed}: {}", found.lines().next().unwrap_or_default())
                        }
                        None => missed.lock().unwrap().push((bug, what, seeds, first)),
                    }
                }
            });
        }
    });
    let missed = missed.into_inner().unwrap();
    assert!(missed.is_empty(), "not found within so many seeds, or told as something else: {missed:#?}");
}

/// Returns the settings of a run that searches for a bug of the archive. Picks seeds with the clients that it needs.
fn archived_plans(bug: Bug) -> impl Iterator<Item = Plan> {
    (0..).map(Plan::archived).filter(move |plan| {
        let is_late = plan.archive.as_ref().is_some_and(|archive| !archive.enabled_at.is_zero());
        match bug {
            Bug::UploadIncompatible => plan.keyed && is_late,
            Bug::ForgetArchivedAborts | Bug::CompactAboveCatalog | Bug::ReplaceNewestFirst => plan.keyed,
            Bug::BackupWithoutPause | Bug::PauseUnconfirmed => plan.transactional_ids > 0 && plan.groups > 1,
            Bug::PauseBeforeMarkers => plan.transactional_ids > 0,
            _ => true,
        }
    })
}

#[test]
fn every_broken_rule_of_the_archive_is_found() {
    let _recording = panics::record();
    let is_found = |(bugs, what, search): &&(&[Bug], &str, Search)| {
        inject(bugs.iter().copied());
        let found = match *search {
            Search::Scenario(scenario) => scenario().map(|found| (0, found)),
            Search::Seeds(seeds) => {
                let plans: Vec<Plan> = archived_plans(bugs[0]).take(seeds as usize).collect();
                known_seeds::search(&format!("{:?}", bugs[0]), seeds, |number| {
                    World::new(plans[number as usize].clone()).run().broken.filter(|found| found.contains(what))
                })
            }
        };
        inject(None);
        eprintln!("{bugs:?}: {:?}", found.as_ref().map(|(seed, found)| (seed, found.lines().next())));
        found.is_some_and(|(_, found)| found.contains(what))
    };
    let missed: Vec<_> = OF_ARCHIVE.iter().filter(|row| !is_found(row)).collect();
    assert!(missed.is_empty(), "not found, or told as something else: {missed:#?}");
}

/// The journal's model test crashes far more often than a whole cluster does, so it finds these bugs sooner.
#[test]
fn every_broken_rule_of_the_journal_is_found() {
    let _recording = panics::record();
    let find = |bug: &Bug| {
        inject(Some(*bug));
        let found = known_seeds::search(&format!("{bug:?}"), 5_000, |seed| {
            catch_unwind(|| journal_model::run(seed)).is_err().then(|| take_panic().unwrap_or_default())
        });
        inject(None);
        eprintln!("{bug:?}: {:?}", found.as_ref().map(|(seed, what)| (seed, what.lines().last())));
        // The seed must fail because of the bug.
        found.inspect(|&(seed, _)| _ = journal_model::run(seed))
    };
    let missed: Vec<_> = Bug::OF_JOURNAL.into_iter().filter(|bug| find(bug).is_none()).collect();
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[test]
fn every_bug_and_anomaly_kind_is_in_table() {
    for bug in Bug::ALL {
        assert!(FOUND_WITHIN.iter().any(|(listed, _, _)| *listed == bug), "{bug:?} is not listed");
    }
    for bug in Bug::OF_ARCHIVE {
        assert!(OF_ARCHIVE.iter().any(|(listed, _, _)| listed.contains(&bug)), "{bug:?} is not listed");
    }
    for kind in Kind::ALL {
        // An invariant finds this anomaly, so the error has the name of the invariant.
        let what = if kind == Kind::ReplayDiffers { "replay equals" } else { kind.as_str() };
        assert!(FOUND_WITHIN.iter().any(|(_, told, _)| *told == what), "no injected bug shows as `{kind}`");
    }
}
