//! The check of producers that parcels hold up.

use super::findings::{Findings, named};
use crate::commands::doctor::facts::Facts;
use flowstone_basics::advice;

const CHECK: &str = "producers";

/// Says nothing about a cluster without such producers, since most clusters use no parcels.
pub(super) fn held_up(facts: &Facts, findings: &mut Findings) {
    if !facts.held_up_producers.is_empty() {
        let what = format!(
            "all five requests are always waiting on a topic with `flowstone.replication=bucket`: {}",
            named(&facts.held_up_producers)
        );
        let remedy = advice!(
            held_up_producer_sends_larger_batches,
            "let them send fewer and larger batches: set `batch.size=1000000` and `linger.ms=100`; if they have that, \
             raise `max.request.size`"
        );
        findings.warning(CHECK, None, what, remedy);
    }
}
