//! What commands say about the queues of a mirror.

use super::view::printable;
use crate::command_line::args::Common;
use crate::output::stdio::say;
use flowstone_client::Client;
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::task::queue_warnings;

/// Warns of what is left out of the source's queues, and of the last copier's trouble with them.
pub(super) async fn warn(file: &MirrorFile, common: &Common) {
    if file.groups.is_empty() {
        return;
    }
    let client = match file.to.client().client_id("flowstone-cli").request_timeout(common.timeout).connect().await {
        Ok(client) => client,
        Err(error) => return say(format_args!("warning: cannot check the queues: {error}")),
    };
    let warnings = queue_warnings(file, &client, common.timeout).await;
    warnings.iter().for_each(|text| say(format_args!("warning: {}", printable(text))));
    let reported = client.mirrors().describe(&file.name).await.ok().flatten().map(|mirror| mirror.problems);
    for text in reported.unwrap_or_default().iter().filter(|text| !warnings.contains(text)) {
        if text.starts_with("queue ") || text.starts_with("cannot copy queue ") {
            say(format_args!("warning: the copier has last reported: {}", printable(text)));
        }
    }
}

/// Says what becomes of the queues that read `topics` when these are reversed.
pub(super) async fn tell_reversal(client: &Client, file: &MirrorFile, topics: &[&str], common: &Common) {
    let mut listed = match client.admin().list_queues(true).await {
        Ok(listed) => listed,
        Err(error) => return say(format_args!("warning: cannot check the queues at `to`: {error}")),
    };
    listed.retain(|listing| listing.queue.topics.iter().any(|topic| topics.contains(&topic.name.as_str())));
    for listing in &listed {
        let name = listing.queue.name.escape_debug();
        let stale = "it would deliver finished jobs again after a failback";
        if listing.figures.as_ref().is_some_and(|figures| figures.workers > 0) {
            say(format_args!(
                "warning: queue {name} has workers at `to`, which would run each copied job too; stop them"
            ));
        }
        if !listing.queue.name.strip_prefix(&file.prefix).is_some_and(|name| file.groups.matches(name)) {
            say(format_args!(
                "warning: `groups` does not match queue {name}, so {stale}; add it, or delete it at `to`"
            ));
        } else if !file.everything {
            say(format_args!(
                "note: queue {name} will follow the one at `from`; if that has none, delete it at `to`, or {stale}"
            ));
        } else {
            say(format_args!("note: queue {name} will follow the one at `from`, and is deleted if that has none"));
        }
    }
    if !listed.is_empty() {
        warn(file, common).await;
    }
}
