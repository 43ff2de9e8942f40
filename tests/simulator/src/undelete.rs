//! Runs in which the main topic is deleted and comes back, several times, under the usual clients and faults. Its
//! clients keep trying meanwhile, so the usual checks show whether it has all its records, offsets and markers.
//!
//! This module has the operator. `markers` has the brokers' rules for the transactions that end meanwhile, and
//! `spaces` the space in which this happens.

mod markers;
mod spaces;

use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_coordination::metadata::commands::{DeletedCommand, MetadataCommand};

use crate::World;
use crate::coordination::MetadataView;
use crate::messages::Call;
use crate::names::Kind;
use crate::network::Node;
use crate::plan::{Fault, Plan};
use crate::undeletion::OTHER_NAME;

const FIRST_DELETION_AT: Duration = Duration::from_secs(3);

impl Plan {
    /// Derives random settings from a seed, for a run in which a topic is deleted and comes back.
    pub fn with_undelete(seed: u64) -> Self {
        let (plain, mut random) = (Self::plain(seed), Random::for_purpose(seed, 80));
        // These would excuse missing records.
        let faults = plain.faults.iter().filter(|fault| !matches!(fault, Fault::LoseMajority | Fault::Trim));
        Self {
            groups: 2,
            plain_groups: 0,
            producers: 1,
            readers: 1,
            produce_gap: Duration::from_millis(300),
            faulty_for: Duration::from_secs(8 + random.below(6)),
            fault_gap: Duration::from_millis(random.one_of(&[1_000, 2_500, 5_000])),
            faults: faults.copied().collect(),
            relaxed: false,
            keeps_for: None,
            feature_level: flowstone_basics::levels::NEWEST,
            upgrades: false,
            transactional_ids: 2,
            members: random.one_of(&[0, 2, 2]),
            undeletes: true,
            ..plain
        }
    }

    /// Returns how long the cluster keeps a deleted topic. The simulated controller never purges one.
    pub(crate) fn undelete_window(&self) -> Duration {
        if self.undeletes { Duration::from_secs(24 * 60 * 60) } else { Duration::ZERO }
    }

    /// Returns the topics to which the members of the group subscribe, sorted.
    pub(crate) fn subscription(&self) -> Vec<String> {
        let names = [Kind::Records.topic()].into_iter().chain(self.undeletes.then_some(OTHER_NAME));
        names.map(str::to_owned).collect()
    }
}

impl World {
    /// Asks for the deletion or the return of the main topic, if that is due. Once the faults have ended, it must return.
    pub(crate) fn operate_undelete(&mut self) {
        let is_due = self.is_healing || self.now >= self.undeletion.acts_at.max(FIRST_DELETION_AT);
        if !self.plan.undeletes || !is_due {
            return;
        }
        let topic = Kind::Records.topic_id();
        let command = if self.undeletion.is_deleted {
            let name = self.random.one_of(&[Kind::Records.topic(), OTHER_NAME]).to_owned();
            DeletedCommand::Undelete { topic, name, without_erasures: false }
        } else if !self.is_healing {
            DeletedCommand::Delete { topic, by: "User:operator".to_owned() }
        } else {
            return;
        };
        self.call(Node::Clients, Call::Command(MetadataCommand::Deleted(command)));
        if self.counts.undelete_deletions > 0 && !self.is_healing {
            self.change_space();
        }
    }

    /// Handles the newest committed metadata.
    pub(crate) fn on_undelete_metadata(&mut self, view: &MetadataView) {
        let id = Kind::Records.topic_id();
        let is_deleted = view.keeps_deleted(id);
        view.published().with(|table| {
            self.undeletion.has_other_name = table.topic_or_deleted(id).is_some_and(|topic| topic.name == OTHER_NAME);
            self.undeletion.owes_markers = table.owed_markers().next().next().is_some();
        });
        if std::mem::replace(&mut self.undeletion.is_deleted, is_deleted) == is_deleted {
            return;
        }
        self.note("undelete", &[u64::from(is_deleted)], || format!("the topic is deleted: {is_deleted}"));
        // A short deletion is over before some brokers have closed their replicas. A long one outlasts transactions.
        let lasts_max = self.random.one_of(&[300, 2_000, 4_000]);
        self.undeletion.acts_at = self.now + self.random.millis(0, lasts_max);
        if is_deleted {
            self.counts.undelete_deletions += 1;
            self.crash_while_deleted();
        } else {
            self.undeletion.acts_at += self.random.one_of(&[Duration::ZERO, Duration::from_secs(3)]);
            self.counts.undelete_returns += 1;
            self.counts.undelete_returns_above_limit += u64::from(view.published().with(spaces::is_above_limit));
            self.counts.undelete_renames += u64::from(self.undeletion.has_other_name);
        }
    }

    /// Often crashes a broker at about the time at which it closes its replicas.
    fn crash_while_deleted(&mut self) {
        let fault = self.random.one_of(&[Fault::Kill, Fault::PowerOff, Fault::CrashSoon]);
        if self.plan.faults.contains(&fault) && self.random.one_in(2) {
            let after = self.random.millis(0, 1_200);
            self.later(after, move |world| {
                if !world.is_healing {
                    world.inject(fault);
                }
            });
        }
    }
}
