//! Collects the schemas that records name.

use std::collections::BTreeSet;

use flowstone_schemas::wire::{self, SchemaId};

/// Number of ids that are kept. Binary keys can look like millions of different ids.
const IDS_MAX: usize = 10_000;

/// The schemas that some records seem to name. Only their first bytes say so, so an id need not exist.
#[derive(Debug, Default)]
pub(crate) struct NamedSchemas {
    pub(crate) ids: BTreeSet<SchemaId>,
    /// Whether there are more than `ids`, so that any schema may be named.
    pub(crate) is_overfull: bool,
    /// Why some records could not be searched.
    pub(crate) unsearched: Option<String>,
}

impl NamedSchemas {
    /// Adds the schema of a key or value. `header` is the record's header that may name it instead.
    pub(super) fn add_part(&mut self, bytes: Option<&[u8]>, header: Option<&[u8]>) {
        match bytes.and_then(|bytes| wire::split(bytes, header)) {
            // No registry gives out such an id, and small binary numbers begin like this.
            None | Some((SchemaId::Id(..=0), _)) => {}
            Some((id, _)) => self.add(id),
        }
    }

    pub(super) fn add_all(&mut self, other: Self) {
        self.is_overfull |= other.is_overfull;
        self.unsearched = self.unsearched.take().or(other.unsearched);
        for id in other.ids {
            self.add(id);
        }
    }

    fn add(&mut self, id: SchemaId) {
        if self.ids.len() < IDS_MAX {
            self.ids.insert(id);
        } else if !self.is_overfull {
            self.is_overfull = !self.ids.contains(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_and_headers_name_schemas_and_too_many_are_not_forgotten() {
        let mut named = NamedSchemas::default();
        named.add_part(Some(&wire::prefix(3)), None);
        named.add_part(Some(b"body"), Some(&wire::prefix(4)));
        named.add_part(Some(&5_i64.to_be_bytes()), None);
        named.add_part(Some(b"plain text"), None);
        assert_eq!(named.ids, [SchemaId::Id(3), SchemaId::Id(4)].into());

        for id in 1..=IDS_MAX as i32 {
            named.add_part(Some(&wire::prefix(id)), None);
        }
        assert!(!named.is_overfull);
        named.add_part(Some(&wire::prefix(i32::MAX)), None);
        assert!(named.is_overfull);
    }
}
