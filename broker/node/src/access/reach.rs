//! Describes the permissions that allow much more than the one request for which they are advised.
//!
//! The console has the same texts in `kit/reach.js`.

/// Returns what a permission allows, as words that continue "lets the user". Returns `None` if its name says enough.
/// `operation` and `resource` are spelled as in `flowstone acl list`.
pub fn permission_reach(operation: &str, resource: &str) -> Option<&'static str> {
    Some(match (operation, resource) {
        ("alter" | "all", "cluster") => "give itself any ACL, and so read, change and delete every topic",
        ("alter-configs", "cluster") => "change all quotas, and the defaults of every topic, such as its retention",
        ("describe", "cluster") => "list all users and ACLs, and read the metrics of every topic",
        ("alter", "topic") => "add partitions to the topic, freeze it, and end its mirroring",
        ("alter-configs", "topic") => "shorten the retention of the topic, and so delete its records",
        ("delete", "topic") => "delete the whole topic, trim it, and erase any key in it",
        _ => return None,
    })
}
