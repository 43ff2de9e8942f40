//! Picks from a broker's recent events those that concern one space: refused requests, failed logins and pauses.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Instant;

use flowstone_coordination::access::{AccessRules, Operation, Resource};
use flowstone_protocol::pb;

use super::authentication::Access;

/// Maximum number of refusals, and of slowdowns, in a space's description.
const EVENTS_MAX: usize = 100;

impl Access {
    /// Returns this broker's refusals, slowdowns and rates of `space`.
    pub(crate) fn activity(&self, space: &str) -> pb::SpaceActivity {
        let rules = self.rules();
        let is_member = |principal: &str| {
            rules.space_of_user(principal) == Some(space) || rules.owns(&[principal.to_owned()], space)
        };
        let denials = self.audit.denials().into_iter();
        let mut refusals = Vec::from_iter(denials.filter_map(|denial| refusal(&rules, space, denial, is_member)));
        for entry in self.policy.failed_logins.lock().iter() {
            let (principal, address, reason) = &*entry.event;
            refusals.extend(is_member(principal).then(|| pb::SpaceRefusal {
                principal: principal.clone(),
                host: address.map(|address| address.to_canonical().to_string()).unwrap_or_default(),
                action: "log in".to_owned(),
                reason: (*reason).to_owned(),
                count: entry.sum,
                last_ms: entry.last.get(),
            }));
        }
        let mut slowdowns = Vec::new();
        for entry in self.policy.slowdowns.lock().iter() {
            let (principal, brake) = &*entry.event;
            let concerns_space = brake.space.as_ref().map_or_else(|| is_member(principal), |braking| braking == space);
            slowdowns.extend(concerns_space.then(|| pb::SpaceSlowdown {
                principal: principal.clone(),
                limit: brake.to_string(),
                paused_ms: entry.sum,
                last_ms: entry.last.get(),
            }));
        }
        let [in_bytes_per_second, out_bytes_per_second] = self.policy.quotas.rates(space, Instant::now()).map(Some);
        let all =
            pb::SpaceActivity { refusals, slowdowns, in_bytes_per_second, out_bytes_per_second, ..Default::default() };
        newest_events([all])
    }
}

/// Explains a denial by today's rules, if it is of a name in `space`, or of one of its users or owners.
fn refusal(
    rules: &AccessRules,
    space: &str,
    denial: pb::Denial,
    is_member: impl Fn(&str) -> bool,
) -> Option<pb::SpaceRefusal> {
    let operation = Operation::from_pb(denial.operation())?;
    let resource = Resource::from_pb(denial.resource_type(), &denial.name)?;
    let concerns_space = match resource {
        // An owner's commands often ask for the whole cluster first, and then make do with its spaces.
        Resource::Cluster => rules.space_of_user(&denial.principal) == Some(space),
        _ => rules.space_of(resource).is_some_and(|(own, _)| own == space) || is_member(&denial.principal),
    };
    if !concerns_space {
        return None;
    }
    let decision =
        rules.authorize(std::slice::from_ref(&denial.principal), denial.host.parse().ok(), operation, resource);
    let reason = if decision.is_allowed() { "it is allowed by now".to_owned() } else { decision.reason() };
    let action = format!("{operation} {resource}");
    let pb::Denial { principal, host, count, last_ms, .. } = denial;
    Some(pb::SpaceRefusal { principal, host, action, reason, count, last_ms })
}

/// Joins the activity of several brokers: adds equal events up, keeps the newest ones, and takes the highest rates.
pub(crate) fn newest_events(parts: impl IntoIterator<Item = pb::SpaceActivity>) -> pb::SpaceActivity {
    let mut all = pb::SpaceActivity::default();
    let mut refusals = BTreeMap::<_, pb::SpaceRefusal>::new();
    let mut slowdowns = BTreeMap::<_, pb::SpaceSlowdown>::new();
    for part in parts {
        all.in_bytes_per_second = all.in_bytes_per_second.max(part.in_bytes_per_second);
        all.out_bytes_per_second = all.out_bytes_per_second.max(part.out_bytes_per_second);
        for new in part.refusals {
            let key = [&new.principal, &new.host, &new.action, &new.reason].map(String::clone);
            let known = refusals.entry(key).or_insert_with(|| pb::SpaceRefusal { count: 0, ..new.clone() });
            (known.count, known.last_ms) = (known.count + new.count, known.last_ms.max(new.last_ms));
        }
        for new in part.slowdowns {
            let key = [&new.principal, &new.limit].map(String::clone);
            let known = slowdowns.entry(key).or_insert_with(|| pb::SpaceSlowdown { paused_ms: 0, ..new.clone() });
            (known.paused_ms, known.last_ms) = (known.paused_ms + new.paused_ms, known.last_ms.max(new.last_ms));
        }
    }
    all.refusals.extend(refusals.into_values());
    all.refusals.sort_by_key(|refusal| Reverse(refusal.last_ms));
    all.refusals.truncate(EVENTS_MAX);
    all.slowdowns.extend(slowdowns.into_values());
    all.slowdowns.sort_by_key(|slowdown| Reverse(slowdown.last_ms));
    all.slowdowns.truncate(EVENTS_MAX);
    all
}
