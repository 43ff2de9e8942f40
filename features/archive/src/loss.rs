//! Acts on files that the archive has lost. Readers, sweeps and `verify` only raise a suspicion. The controller's check
//! decides, and the metadata remembers the result. Replicas then keep the records, and upload them again.
//!
//! | module | job |
//! |---|---|
//! | `known` | reads and stores the losses in the metadata |
//! | `watch` | the findings of the latest check, and which backups they make partial |
//! | `contents` | reads what a backup needs |
//! | `check` | compares the kept backups with the store |
//! | `calls` | brings suspects to the controller, and has replicas repair lost objects |

mod calls;
mod check;
pub(crate) mod contents;
pub(crate) mod known;
pub(crate) mod watch;

pub(crate) use self::calls::{answer, repair, report_regularly};
pub(crate) use self::check::check;
use crate::backup::controller::Controller;
use crate::backup::manifest::Summary;

/// Says in each of `backups` whether it needs a lost file.
pub(crate) fn mark<'a>(controller: &Controller, backups: impl IntoIterator<Item = &'a mut Summary>) {
    controller.watch.mark(&controller.losses.get(), backups);
}
