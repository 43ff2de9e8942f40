//! Warns of moves whose new replicas fill their brokers' disks.

use crate::output;
use crate::output::stdio::say;
use flowstone_client::{Admin, PlannedMove};
use std::collections::BTreeMap;

/// The default of `storage.free_bytes_min`, below which a broker refuses writes.
const FREE_BYTES_MIN: u64 = 16 << 20;
/// Inverse share of a disk below which copies are too small for a warning about `autopilot.disk_max`.
const NEGLIGIBLE: u64 = 1_000;

/// Prints a warning for each disk that `moves` would fill, or leave above `autopilot.disk_max`. Prints nothing for
/// unknown disks.
pub(crate) async fn warn(admin: &Admin, moves: &[PlannedMove]) {
    let incoming = incoming(moves.iter().map(|it| (&it.from[..], &it.to[..], it.bytes)));
    if incoming.is_empty() {
        return;
    }
    let Ok(autopilot) = admin.describe_autopilot().await else { return };
    for broker in &autopilot.brokers {
        let known = (incoming.get(&broker.id), broker.disk_used_bytes, broker.disk_total_bytes);
        let (Some(&bytes), Some(used), Some(total)) = known else { continue };
        let used = if broker.disk_full { total } else { used };
        if let Some(danger) = danger(used, total, bytes, autopilot.disk_max_percent) {
            say(format_args!(
                "warning: with {} of new replicas, the disk of broker {} {danger}; free disk space, or add a broker",
                output::bytes(bytes),
                broker.id
            ));
        }
    }
}

/// Says what `bytes` more do to a disk; `None` if they do no harm.
fn danger(used: u64, total: u64, bytes: u64, percent_max: u32) -> Option<String> {
    let after = used.saturating_add(bytes);
    if after.saturating_add(FREE_BYTES_MIN) > total {
        return Some("will be full: it then refuses writes, and the moves cannot end".to_owned());
    }
    let percent = after.saturating_mul(100).div_ceil(total);
    (percent > u64::from(percent_max) && bytes > total / NEGLIGIBLE)
        .then(|| format!("will be {percent}% full, which is above {percent_max}%"))
}

/// Returns the bytes that each broker with a new replica copies. A move is its brokers before and after, and its bytes.
fn incoming<'a>(moves: impl Iterator<Item = (&'a [i32], &'a [i32], u64)>) -> BTreeMap<i32, u64> {
    let mut incoming = BTreeMap::new();
    for (from, to, bytes) in moves {
        let added: Vec<i32> = to.iter().copied().filter(|id| !from.contains(id)).collect();
        for id in &added {
            *incoming.entry(*id).or_insert(0) += bytes / added.len() as u64;
        }
    }
    incoming
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_replicas_share_the_bytes_of_their_move() {
        let moves: [(&[i32], &[i32], u64); 3] = [(&[1], &[1, 2, 3], 20), (&[1], &[2], 5), (&[1, 4], &[4, 1], 0)];
        assert_eq!(incoming(moves.into_iter()), BTreeMap::from([(2, 15), (3, 10)]));
    }

    #[test]
    fn copies_that_fill_a_disk_or_pass_the_limit_are_a_danger() {
        let told = |used: u64, bytes: u64| danger(used << 20, 200 << 20, bytes << 20, 80).unwrap_or_default();
        assert_eq!([told(100, 60), told(170, 0)], ["", ""]);
        assert_eq!(told(160, 10), "will be 85% full, which is above 80%");
        assert!(told(176, 17).starts_with("will be full") && told(200, 0).starts_with("will be full"));
    }
}
