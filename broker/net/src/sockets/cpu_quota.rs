//! Reads the processor time that this process's control group may use, to decide whether threads may poll.
//!
//! The kernel stops all threads of a group that has used up its quota, until the next period begins. A period has 100 ms
//! by default. So polling under a tight quota would cost far more latency than it saves.
//! [`std::thread::available_parallelism`] cannot decide this: it does not say whether its result is a quota.

/// Returns whether the CPU quota is large enough for a broker with `shards` shard threads to poll.
pub fn allows_polling(shards: usize) -> bool {
    let Some(quota_cores) = flowstone_platform::machine::cpu_quota_cores() else { return true };
    let needed_cores = cores_for_polling(shards);
    if quota_cores < needed_cores {
        tracing::info!(quota_cores, needed_cores, "`storage.busy_poll` has no effect: the CPU quota is too small");
    }
    quota_cores >= needed_cores
}

/// Returns the cores that polling needs: one per shard, one for a socket thread, and one for all other threads.
fn cores_for_polling(shards: usize) -> f64 {
    shards as f64 + 2.0
}
