//! What `mirror promote` says about spaces. Their limits refuse no copier, but they do refuse the clients that follow it.

use crate::commands::space::view::why_full;
use crate::output::stdio::say;
use flowstone_client::Client;
use flowstone_client::spaces::Limit;

/// Names each space of the standby that would be full after its promotion.
pub(super) async fn warn(standby: &Client) {
    let listed = match standby.spaces().list().await {
        Ok(listed) => listed,
        Err(error) => return say(format_args!("warning: it is unknown whether a space would be full: {error}")),
    };
    for described in &listed.spaces {
        let (name, used) = (&described.space.name, &described.used);
        for limit in &described.reached {
            let why = why_full(described, *limit);
            say(format_args!(
                "warning: space {name} would be full{why}; `flowstone space alter {name}` raises a limit"
            ));
        }
        if used.disk_bytes.is_none()
            && described.space.limits.disk_bytes.is_some()
            && !described.reached.contains(&Limit::DiskBytes)
        {
            say(format_args!(
                "warning: it is unknown whether space {name} would be full, since not all its topics were counted"
            ));
        }
    }
}
