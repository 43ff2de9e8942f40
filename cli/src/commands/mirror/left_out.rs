//! Warns of what the source has and the mirror does not get.

use super::view::printable;
use crate::command_line::args::Common;
use crate::output::stdio::say;
use flowstone_client::mirror::Mirror;
use flowstone_inventory::Way;
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::omissions;

/// Asks the source, and warns of all that `way` leaves out.
pub(super) async fn warn(file: &MirrorFile, way: Way, common: &Common) {
    omissions::find(file, way, common.timeout).await.iter().for_each(|omission| tell(&omission.text));
}

/// Warns of what a copier has last reported. Without such a report, it warns of all that the file may leave out.
pub(super) fn warn_without_source(file: &MirrorFile, mirror: &Mirror) {
    match &mirror.left_out {
        Some(reported) => reported.iter().for_each(|omission| tell(&omission.text)),
        None => omissions::possible(file, Way::Promotion).iter().for_each(|omission| tell(&omission.text)),
    }
}

fn tell(text: &str) {
    say(format_args!("warning: {}", printable(text)));
}
