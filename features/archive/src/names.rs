//! The keys of an archive's files.
//!
//! ```text
//! <cluster id>/id
//! <cluster id>/objects/<topic id>/<partition>/<first offset, 20 digits>-<128 random bits, 32 hex digits>
//! <cluster id>/backups/...
//! <cluster id>/holds/...
//! <cluster id>/erasures/...
//! <cluster id>/replaced/...
//! ```

use flowstone_protocol::{ClusterId, TopicPartition};
use flowstone_storage::ObjectName;

/// Returns the key of the file by which a cluster recognizes its archive.
pub fn id(cluster: ClusterId) -> String {
    format!("{cluster}/id")
}

/// Returns the prefix of all objects that a cluster has uploaded.
pub fn objects(cluster: ClusterId) -> String {
    format!("{cluster}/objects/")
}

/// Returns the prefix of a cluster's backups.
pub fn backups(cluster: ClusterId) -> String {
    format!("{cluster}/backups/")
}

/// Returns the prefix of the holds on a cluster's backups.
pub fn holds(cluster: ClusterId) -> String {
    format!("{cluster}/holds/")
}

/// Returns the key of an object.
pub fn object(name: &ObjectName) -> String {
    let ObjectName { cluster, tp, first, random } = name;
    format!("{cluster}/objects/{tp}/{:020}-{random:032x}", first.get())
}

/// Returns the name of the object with this key; `None` unless [`object`] gives exactly this key.
pub fn parse_object(key: &str) -> Option<ObjectName> {
    let [cluster, _, topic, partition, file] = key.split('/').collect::<Vec<_>>()[..] else { return None };
    let (first, random) = file.split_once('-')?;
    let name = ObjectName {
        cluster: cluster.parse().ok()?,
        tp: TopicPartition::new(topic.parse().ok()?, partition.parse().ok()?),
        first: first.parse().ok()?,
        random: u128::from_str_radix(random, 16).ok()?,
    };
    (object(&name) == key).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exact_key_of_object_is_parsed() {
        let tp = TopicPartition::new(0xab_u128.into(), 3.into());
        let name = ObjectName { cluster: 1_u128.into(), tp, first: 42.into(), random: 0xf };
        let key = object(&name);
        assert_eq!(
            key,
            "00000000-0000-0000-0000-000000000001/objects/00000000-0000-0000-0000-0000000000ab/3/\
             00000000000000000042-0000000000000000000000000000000f"
        );
        assert_eq!(parse_object(&key), Some(name));
        let others = [
            key.replace("objects", "backups"),
            key.replace("/3/", "/03/"),
            key.replace("ab/", "AB/"),
            format!("{key}.copy"),
            format!("{key}/"),
            String::new(),
        ];
        for other in others {
            assert_eq!(parse_object(&other), None, "{other}");
        }
    }
}
