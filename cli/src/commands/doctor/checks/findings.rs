//! Collects the findings of the checks, and formats the counts and lists in their texts.

use crate::commands::doctor::facts::METRICS_REFUSED;
use crate::commands::doctor::{Finding, Verdict};
use flowstone_basics::{Advice, advice};

/// Maximum number of names that `flowstone doctor` lists in one message. Longer lists end with "and N more".
const NAMED_MAX: usize = 5;

pub(super) struct Findings(pub(super) Vec<Finding>);

impl Findings {
    pub(super) fn add(
        &mut self,
        check: &'static str,
        result: Verdict,
        broker: Option<i32>,
        what: String,
        remedy: Advice,
    ) {
        self.0.push(Finding { check, result, broker, what, remedy: remedy.into() });
    }

    pub(super) fn problem(&mut self, check: &'static str, broker: Option<i32>, what: String, remedy: Advice) {
        self.add(check, Verdict::Problem, broker, what, remedy);
    }

    pub(super) fn warning(&mut self, check: &'static str, broker: Option<i32>, what: String, remedy: Advice) {
        self.add(check, Verdict::Warning, broker, what, remedy);
    }

    pub(super) fn unknown(&mut self, check: &'static str, broker: Option<i32>, what: String, remedy: Advice) {
        self.add(check, Verdict::Unknown, broker, what, remedy);
    }

    /// Records that the check named `check` has passed, with `what` as the text for the user. Does nothing if that
    /// check already has a finding.
    pub(super) fn ok_unless_found(&mut self, check: &'static str, what: String) {
        if self.0.iter().all(|finding| finding.check != check) {
            self.add(check, Verdict::Ok, None, what, Advice::NONE);
        }
    }
}

pub(super) fn count(count: usize, one: &str, more: &str) -> String {
    if count == 1 { format!("1 {one}") } else { format!("{count} {more}") }
}

/// Formats a list of names, shortening a long one with "and N more".
pub(super) fn named(names: &[String]) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let first = names[..names.len() - more].join(", ");
    if more > 0 { format!("{first} and {more} more") } else { first }
}

/// Records that `check` has no result for some brokers, because their admin listeners did not answer or refused the
/// request. Each entry of `unknown` names one such broker and the reason.
pub(super) fn not_asked(check: &'static str, unknown: &[String], findings: &mut Findings) {
    if !unknown.is_empty() {
        let remedy = if unknown.iter().all(|reason| reason.ends_with(METRICS_REFUSED)) {
            advice!(
                secured_brokers_are_examined_with_a_login,
                "use TLS (--ca) and a login that may describe the cluster"
            )
        } else {
            advice!(
                closed_admin_port_is_reached,
                "run this on the broker's machine, or open `listen.admin` to this one"
            )
        };
        findings.unknown(check, None, named(unknown), remedy);
    }
}
