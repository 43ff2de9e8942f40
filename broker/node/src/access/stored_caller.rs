//! Turns a caller into text and back, so that the brokers can later act with its permissions, as they are by then.

use flowstone_protocol::peer::ForwardedClient;

use super::Caller;
use crate::node::Node;

/// Returns the text for `caller`; an empty one for a broker. It has no secret.
pub fn show(caller: &Caller) -> String {
    let Some(ForwardedClient { principals, is_exposed, is_local, .. }) = caller.to_forwarded() else {
        return String::new();
    };
    // The port would make each repetition of a request a change.
    let address = caller.address().map(|address| std::net::SocketAddr::new(address.ip(), 0).to_string());
    // No principal has a control character.
    format!("{is_exposed}\n{is_local}\n{}\n{}", address.unwrap_or_default(), principals.join("\n"))
}

/// Returns the caller of a text from [`show`]. A malformed text gives an anonymous one.
pub fn parse(node: &Node, text: &str) -> Caller {
    let mut lines = text.split('\n');
    let (is_exposed, is_local) = (lines.next() != Some("false"), lines.next() == Some("true"));
    let address = lines.next().unwrap_or_default().to_owned();
    node.access.forwarded(ForwardedClient {
        principals: lines.map(str::to_owned).collect(),
        address,
        is_exposed,
        is_local,
    })
}
