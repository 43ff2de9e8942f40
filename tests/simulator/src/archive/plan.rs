//! Settings of a run with an archive. Objects are small and intervals short, so that a run of seconds sees much.

use std::time::Duration;

use flowstone_archive::UploadSettings;
use flowstone_archive::backup::Timing;
use flowstone_archive::cache::CacheSettings;
use flowstone_basics::random::Random;
use flowstone_coordination::config::archive::{LOCAL_BYTES, LOCAL_MS};

use crate::names::Kind;

/// The settings of a topic that may limit its local records.
pub(super) const LOCAL_LIMITS: [&[(&str, &str)]; 4] =
    [&[], &[(LOCAL_BYTES, "1")], &[(LOCAL_BYTES, "6000")], &[(LOCAL_MS, "1000")]];

/// Settings of a run's archive.
#[derive(Debug, Clone)]
pub struct ArchivePlan {
    /// Time from which the operator tries to enable the archive.
    pub enabled_at: Duration,
    /// The setting `backup.retention`.
    pub backups_kept: Duration,
    /// Longest time between two sweeps that the operator starts. Such sweeps weaken the rule that only a second sweep
    /// deletes an object, so that other rules must hold by themselves.
    pub extra_sweeps_within: Option<Duration>,
    /// Share of the store's requests, in thousandths, that fail; as many are slow.
    pub store_faults_permille: u64,
    /// Whether a failed request is sent again, as real stores do after a passing failure.
    pub has_retries: bool,
    /// Whether some calls between brokers are late by up to half a second.
    pub has_late_calls: bool,
    /// Whether topics may be created with a local limit.
    pub has_local_limits: bool,
    /// Whether the compacted topic gets transactions that are aborted.
    pub has_aborts: bool,
    /// Share of dirty bytes, in thousandths, at which the compacted topic is compacted.
    pub dirty_permille: u32,
    /// Whether the restore begins with the store as it was when the faults ended. Otherwise it is a drill beside the
    /// living cluster.
    pub is_disaster: bool,
    /// Sizes and times of uploads.
    pub uploads: UploadSettings,
    /// Times of backups.
    pub timing: Timing,
    pub(super) cache: CacheSettings,
    /// Time at which the temporary topic is created, if the run lasts that long.
    pub temporary_at: Duration,
    /// The topic that the operator restores beside itself.
    pub(crate) copied: Kind,
    /// Whether this is the cluster into which a run restores its backup.
    pub(crate) is_restored: bool,
}

impl ArchivePlan {
    /// Returns settings without faults and with long timeouts. Only a scenario starts backups and sweeps.
    pub fn calm() -> Self {
        let (drawn, minute) = (Self::drawn(&mut Random::for_purpose(0, 22)), Duration::from_secs(60));
        Self {
            enabled_at: Duration::ZERO,
            backups_kept: Duration::ZERO,
            extra_sweeps_within: None,
            store_faults_permille: 0,
            has_late_calls: false,
            has_local_limits: false,
            dirty_permille: 50,
            is_disaster: false,
            uploads: UploadSettings {
                round: drawn.uploads.round,
                request_timeout: minute,
                ..UploadSettings::default()
            },
            timing: Timing { call: minute, tick: 60 * minute, ..Timing::default() },
            temporary_at: Duration::MAX,
            ..drawn
        }
    }

    /// Returns settings for a run that only uploads and offloads records.
    pub(crate) fn without_backups(random: &mut Random) -> Self {
        let (drawn, calm) = (Self::drawn(random), Self::calm());
        Self {
            enabled_at: Duration::ZERO,
            extra_sweeps_within: None,
            timing: calm.timing,
            temporary_at: Duration::MAX,
            ..drawn
        }
    }

    /// Returns settings for a run with all features. Its backups begin at once, and their steps are far apart.
    pub(crate) fn of_combined(random: &mut Random) -> Self {
        let (drawn, pause) = (Self::drawn(random), Duration::from_secs(1));
        Self {
            enabled_at: Duration::ZERO,
            backups_kept: Duration::from_secs(60),
            extra_sweeps_within: None,
            store_faults_permille: drawn.store_faults_permille / 4,
            has_late_calls: true,
            is_disaster: false,
            timing: Timing { pause, call: pause * 5 / 2, recent: Duration::from_secs(60), ..drawn.timing },
            ..drawn
        }
    }

    pub(super) fn drawn(random: &mut Random) -> Self {
        let millis = Duration::from_millis;
        let pause = millis([200, 600][random.index(2)]);
        Self {
            enabled_at: if random.one_in(3) { random.millis(2_500, 5_000) } else { Duration::ZERO },
            backups_kept: millis([0, 1_000, 3_000][random.index(3)]),
            extra_sweeps_within: random.one_in(4).then_some(millis(600)),
            store_faults_permille: [0, 5, 20][random.index(3)],
            has_retries: false,
            has_late_calls: random.one_in(2),
            has_local_limits: true,
            has_aborts: true,
            dirty_permille: [50, 500][random.index(2)],
            is_disaster: random.one_in(2),
            uploads: UploadSettings {
                memory_bytes: [16 << 10, 1 << 20][random.index(2)],
                object_bytes_max: [2 << 10, 64 << 10][random.index(2)],
                block_bytes: [600, 4 << 10, 4 << 10][random.index(3)],
                keys_bytes_max: [1 << 10, 16 << 10][random.index(2)],
                wait_max: millis([700, 60_000][random.index(2)]),
                tails_max: [2, 256][random.index(2)],
                backlog_bytes_max: [16 << 10, 1 << 20][random.index(2)],
                round: millis(250),
                backoff_min: millis(50),
                backoff_max: millis(1_000),
                request_timeout: millis(2_000),
                ..UploadSettings::default()
            },
            timing: Timing {
                pause,
                call: pause * 5 / 2,
                part: millis(2_000),
                store: millis(2_000),
                retry: millis(400),
                tick: millis(250),
                recent: millis(1_500),
            },
            cache: CacheSettings {
                ahead_bytes_max: 2 << 10,
                unread_max: millis(500),
                failing_max: millis(1_000),
                ..CacheSettings::new([4 << 10, 64 << 10][random.index(2)])
            },
            temporary_at: if random.one_in(2) { random.millis(0, 4_000) } else { Duration::MAX },
            copied: if random.one_in(2) { Kind::Records } else { Kind::Temporary },
            is_restored: false,
        }
    }
}
