//! Cuts a broker's metrics down to those that the owner of a space may see.

use flowstone_broker_node::access::{Caller, Operation, Resource};

/// Returns the comments of `text`, and the samples about topics, groups, queues, spaces and users of `owner`.
pub(super) fn of_owner(text: &str, owner: &Caller) -> String {
    let sees = |(label, value): &(&str, String)| match *label {
        "topic" => Some(owner.may(Operation::Describe, Resource::Topic(value))),
        "group" | "queue" => Some(owner.may(Operation::Describe, Resource::Group(value))),
        "space" => Some(owner.may_see_space(value)),
        "user" => Some(owner.owns_user(value)),
        _ => None,
    };
    let is_own = |line: &str| labels(line).iter().flatten().filter_map(sees).min() == Some(true);
    text.split_inclusive('\n').filter(|line| line.starts_with('#') || is_own(line)).collect()
}

/// Returns the labels of a sample with their values; `None` if it has none.
fn labels(line: &str) -> Option<Vec<(&str, String)>> {
    let (mut rest, mut labels) = (line.split_once('{')?.1, Vec::new());
    while !rest.starts_with('}') {
        let (label, quoted) = rest.split_once("=\"")?;
        let (mut letters, mut value) = (quoted.chars(), String::new());
        loop {
            match letters.next()? {
                '"' => break,
                '\\' => value.push(letters.next().map(|escaped| if escaped == 'n' { '\n' } else { escaped })?),
                letter => value.push(letter),
            }
        }
        labels.push((label, value));
        rest = letters.as_str().trim_start_matches(',');
    }
    Some(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_cannot_pass_for_another_label() {
        let found = labels(r#"lag{group="pay\",topic=\"ads.x",topic="pay.y"} 1"#).expect("labels");
        assert_eq!(found, [("group", r#"pay",topic="ads.x"#.to_owned()), ("topic", "pay.y".to_owned())]);
        assert_eq!(labels("uptime 1"), None);
    }
}
