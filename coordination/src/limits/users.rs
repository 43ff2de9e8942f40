//! Finds who uses most of a limit.
//!
//! The cluster does not store who has created a group or a transactional id. But a client that makes up names gives
//! them one beginning, as in `import-17` and `import-18`. Such names count together, as a *family*.

use std::cmp::Reverse;
use std::sync::Arc;

use flowstone_protocol::pb;

/// Maximum number of users that are named.
const NAMED_MAX: usize = 3;

/// One name's part of a limit.
#[derive(Clone, Debug)]
pub(super) struct Share {
    pub(super) name: Arc<str>,
    pub(super) used: usize,
}

/// Names with the same beginning.
#[derive(Clone, Copy)]
struct Family<'a> {
    /// Sorted by name, and never empty.
    members: &'a [Share],
    /// Length of the common beginning, in bytes.
    prefix_bytes: usize,
}

/// Returns the largest shares, the largest first.
pub(super) fn largest(mut shares: Vec<Share>) -> Vec<pb::LimitUser> {
    shares.sort_unstable_by(|a, b| b.used.cmp(&a.used).then_with(|| a.name.cmp(&b.name)));
    shares.chunks(1).take(NAMED_MAX).map(|members| Family { members, prefix_bytes: 0 }.to_pb()).collect()
}

/// Returns the largest families, the largest first.
pub(super) fn largest_families(mut shares: Vec<Share>) -> Vec<pb::LimitUser> {
    shares.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let mut families = Vec::new();
    let mut undivided: Vec<Family<'_>> = branches(&shares, 0).collect();
    while let Some(family) = undivided.pop() {
        // `prod.` says little if most of it is `prod.import-`. But `import-` says more than each of its numbers.
        let half = family.used() / 2;
        let parts = || branches(family.members, family.prefix_bytes);
        if !family.is_one_name() && parts().any(|part| part.used() > half) {
            undivided.extend(parts());
        } else {
            families.push(family);
        }
    }
    families.sort_by_cached_key(|family| (Reverse(family.used()), Arc::clone(&family.members[0].name)));
    families.into_iter().take(NAMED_MAX).map(Family::to_pb).collect()
}

/// Divides sorted names by the word that follows their first `common` bytes.
fn branches(shares: &[Share], common: usize) -> impl Iterator<Item = Family<'_>> {
    let runs = shares.chunk_by(move |a, b| first_word(&a.name[common..]) == first_word(&b.name[common..]));
    runs.map(move |members| Family { members, prefix_bytes: common + first_word(&members[0].name[common..]).len() })
}

/// Returns the letters or the digits with which `text` begins, and the punctuation after them.
fn first_word(text: &str) -> &str {
    let rest = if text.starts_with(char::is_numeric) {
        text.trim_start_matches(char::is_numeric)
    } else {
        text.trim_start_matches(char::is_alphabetic)
    };
    let rest = rest.trim_start_matches(|letter: char| !letter.is_alphanumeric());
    &text[..text.len() - rest.len()]
}

impl Family<'_> {
    fn used(self) -> usize {
        self.members.iter().map(|share| share.used).sum()
    }

    fn is_one_name(self) -> bool {
        self.members[0].name == self.members[self.members.len() - 1].name
    }

    fn to_pb(self) -> pb::LimitUser {
        let name = &self.members[0].name;
        let prefix = if self.is_one_name() { "" } else { &name[..self.prefix_bytes] };
        pb::LimitUser { name: name.to_string(), prefix: prefix.to_owned(), used: self.used() as u64 }
    }
}
