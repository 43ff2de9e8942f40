//! Refuses a Flowstone cluster that is too old for a copier.
//!
//! Such a cluster has no lineage, and stores none. A copier could not tell that its source has gone back in time.

use flowstone_protocol::{Error, ErrorCode, pb};

/// What is wrong with such a cluster, and what to do. It follows the cluster's name.
pub(crate) const TOO_OLD: &str = "is a Flowstone cluster of a release before 0.5.0, or has not finished its upgrade to \
    that release; upgrade all its brokers, and run `flowstone cluster upgrade finish` there";

/// Checks the destination that has sent `listed`.
pub(crate) fn check_destination(listed: &pb::ListMirrorsResponse) -> Result<(), Error> {
    if listed.stores_history { Ok(()) } else { Err(Error::new(ErrorCode::Unsupported, format!("`to` {TOO_OLD}"))) }
}
