//! Finds the parcels that crashes and late puts have left in the bucket.

use std::collections::BTreeSet;

use flowstone_protocol::ClusterId;

use crate::names::ParcelId;

/// The controller's memory of its last listing. A parcel that two listings in a row have is a leftover.
///
/// It compares no clocks. A mistake could only make batches go directly, so two controllers may sweep at once.
#[derive(Debug)]
pub struct Sweep {
    cluster: ClusterId,
    previous: BTreeSet<ParcelId>,
}

impl Sweep {
    /// Creates a sweep that has seen no listing.
    pub fn new(cluster: ClusterId) -> Self {
        Self { cluster, previous: BTreeSet::new() }
    }

    /// Takes a listing of the cluster's [folder](crate::folder), and returns the keys to delete. It returns only names
    /// of this cluster's parcels, so other files are safe in a bucket that was named by mistake.
    pub fn listed(&mut self, keys: impl IntoIterator<Item = String>) -> Vec<String> {
        let listed = keys.into_iter().filter_map(|key| ParcelId::from_name(&key, self.cluster)).collect();
        let previous = std::mem::replace(&mut self.previous, listed);
        previous.intersection(&self.previous).map(|id| id.name(self.cluster)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::folder;

    const CLUSTER: ClusterId = ClusterId::new(7);

    fn names(ids: &[u128]) -> Vec<String> {
        ids.iter().map(|id| ParcelId::new(*id).name(CLUSTER)).collect()
    }

    #[test]
    fn parcel_in_two_listings_in_a_row_is_deleted_until_it_is_gone() {
        let mut sweep = Sweep::new(CLUSTER);
        assert_eq!(sweep.listed(names(&[1, 2])), names(&[]));
        assert_eq!(sweep.listed(names(&[2, 3])), names(&[2]));
        assert_eq!(sweep.listed(names(&[1, 2, 3])), names(&[2, 3]));
    }

    #[test]
    fn files_that_are_no_parcels_of_this_cluster_are_left_alone() {
        let (folder, id) = (folder(CLUSTER), ParcelId::new(0xab));
        let own = "00000000-0000-0000-0000-000000000007/000000000000000000000000000000ab";
        let keys = [
            own.to_owned(),
            ParcelId::new(1).name(ClusterId::new(8)),
            format!("{folder}topics/{}", ParcelId::new(2)),
            format!("{folder}{id}.tmp"),
            format!("{folder}{:032X}", 0xcd),
            format!("{folder}ef"),
            folder,
        ];
        let mut sweep = Sweep::new(CLUSTER);
        sweep.listed(keys.clone());
        assert_eq!(sweep.listed(keys), [own]);
    }
}
