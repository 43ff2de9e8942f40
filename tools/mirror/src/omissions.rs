//! Names what the source has and the mirror does not get, kind by kind, with the reasons of [`flowstone_inventory`].
//!
//! `survey` asks the source, `naming` decides, and `repeated` does both beside a running copier. A kind about which the
//! source has not answered is named as uncertain.

mod naming;
mod repeated;
mod survey;

use std::time::Duration;

use flowstone_inventory::Way;
use flowstone_protocol::pb::MirrorOmission;
use futures::future::BoxFuture;

use self::naming::Holdings;
pub(crate) use self::repeated::Surveys;
use self::survey::Survey;
use crate::file::MirrorFile;

/// Asks the source what it has, and returns what `way` leaves out of that. `timeout` limits a call to the destination.
#[inline(never)]
pub fn find(file: &MirrorFile, way: Way, timeout: Duration) -> BoxFuture<'_, Vec<MirrorOmission>> {
    Box::pin(async move {
        let holdings = Survey::new(file, timeout).with_own_listing().await;
        holdings.unwrap_or_else(|_| Holdings::unknown()).left_out(file, way)
    })
}

/// Returns what `way` may leave out, if nothing is known about the source.
pub fn possible(file: &MirrorFile, way: Way) -> Vec<MirrorOmission> {
    Holdings::unknown().left_out(file, way)
}
