//! The ways in which state leaves a cluster, and where each one's answers are.

use crate::answer::Answer;
use crate::kind::Kind;
use crate::setting::SettingGroup;
use crate::{backups, comparison, export, mirrors};

/// A way in which a cluster's state is copied or checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// A backup in the archive.
    Backup,
    /// `flowstone cluster restore`.
    ClusterRestore,
    /// `flowstone topic restore`.
    TopicRestore,
    /// `flowstone mirror run`.
    Copier,
    /// `flowstone mirror promote`.
    Promotion,
    /// `flowstone mirror reverse`.
    Reversal,
    /// `flowstone export`.
    Export,
    /// `flowstone cluster compare`, for which "carried" means compared.
    Comparison,
}

impl Way {
    /// All ways, in the order of the manual.
    pub const ALL: &[Way] = &[
        Way::Backup,
        Way::ClusterRestore,
        Way::TopicRestore,
        Way::Copier,
        Way::Promotion,
        Way::Reversal,
        Way::Export,
        Way::Comparison,
    ];

    /// Returns what this way does with `kind`.
    pub fn answer(self, kind: Kind) -> Answer {
        match self {
            Way::Backup => backups::backup(kind),
            Way::ClusterRestore => backups::cluster_restore(kind),
            Way::TopicRestore => backups::topic_restore(kind),
            Way::Copier => mirrors::copier(kind),
            Way::Promotion => mirrors::promotion(kind),
            Way::Reversal => mirrors::reversal(kind),
            Way::Export => export::answer(kind),
            Way::Comparison => comparison::answer(kind),
        }
    }

    /// Returns what this way does with the topic settings of `group`.
    pub fn setting(self, group: SettingGroup) -> Answer {
        match self {
            // These two store the settings as texts, whatever they mean.
            Way::Backup | Way::Export => Answer::Carried,
            Way::ClusterRestore | Way::TopicRestore => backups::restored_setting(group),
            Way::Copier | Way::Promotion | Way::Reversal => mirrors::setting(group),
            Way::Comparison => comparison::setting(group),
        }
    }
}
