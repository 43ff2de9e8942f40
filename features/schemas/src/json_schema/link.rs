//! Finishes a graph: refuses the cycles on which a check would not end, shortens chains of references, and sets the
//! types of each node. It does not recurse, since a chain may have thousands of links.

use super::graph::{ANY, Graph, Id, Test};

#[derive(Clone, Copy)]
enum Visit {
    New,
    Open,
    Done,
}

/// Finishes all nodes. The error is a node on a cycle that descends into no property or item, and so would never end.
pub(super) fn link(graph: &mut Graph) -> Result<(), Id> {
    let mut visits = vec![Visit::New; graph.len()];
    // A depth-first search. A node is pushed again with `true`, so that it is finished after its subschemas.
    let mut stack: Vec<(Id, bool)> = (0..graph.len()).rev().map(|id| (id, false)).collect();
    while let Some((id, is_ready)) = stack.pop() {
        match visits[id] {
            Visit::New => {
                visits[id] = Visit::Open;
                stack.push((id, true));
                for rule in graph[id].rules.iter().filter(|rule| rule.test.is_in_place()) {
                    stack.extend(rule.schemas.iter().map(|used| (*used, false)));
                }
            }
            Visit::Open if is_ready => {
                visits[id] = Visit::Done;
                finish(graph, id);
            }
            Visit::Open => return Err(id),
            Visit::Done => {}
        }
    }
    Ok(())
}

/// Computes a node's types, and resolves it if it is an alias. Its in-place subschemas must be finished already.
fn finish(graph: &mut Graph, id: Id) {
    graph[id].types = graph[id].rules.iter().fold(ANY, |types, rule| {
        let used = rule.schemas.iter().map(|used| &graph[*used]);
        types
            & match rule.test {
                Test::Type(allowed) | Test::Values(_, allowed) => allowed,
                Test::All => used.fold(ANY, |all, node| all & node.types),
                Test::Alternatives { .. } => used.fold(0, |any, node| any | node.types),
                Test::Not if graph[rule.schemas[0]].rules.is_empty() && graph[rule.schemas[0]].format.is_none() => 0,
                _ => ANY,
            }
    });
    if let Some(target) = graph[id].alias() {
        let (title, default) = (graph[target].title.clone(), graph[target].default.clone());
        let format = graph[target].format.clone();
        let last = graph[target].alias().unwrap_or(target);
        let node = &mut graph[id];
        node.rules[0].schemas[0] = last;
        node.format = node.format.take().or(format);
        node.title = node.title.take().or(title);
        node.default = node.default.take().or(default);
    }
}
