//! Compares a version of an app with the manifest. It finds what can never go on, and what must be checked in the cluster.
//!
//! | change | needs |
//! |---|---|
//! | another kind or key of a store, another source of time | refused |
//! | another fingerprint | refused |
//! | the sides of a join are swapped | refused |
//! | a store that has missed records comes back | refused |
//! | a store's records no longer pass a shuffle, or come from another source | refused |
//! | a shuffle or a lookup is gone, or has other types | no [`Leftover`] |
//! | keys get another partition | see [`placement`](super::placement) |

#[cfg(test)]
mod tests;

use super::{LOOKUP, Manifest, ShuffleEntry, SourceEntry, StoreEntry};
use crate::engine::Raw;
use crate::error::{Error, ErrorKind, Result};
use crate::layout::Layout;

/// A topic in which the earlier version may have left records that this one would not process.
#[derive(Debug)]
pub(crate) struct Leftover {
    pub(crate) topic: String,
    pub(crate) holder: Holder,
    /// What has changed, as a clause.
    pub(crate) change: String,
    /// Whether this version has no such step.
    is_gone: bool,
}

#[derive(Debug)]
pub(crate) enum Holder {
    /// If only the type of the values has changed, it has the test for the records that this version can read.
    Shuffle(Option<fn(Raw<'_>) -> bool>),
    Lookup,
}

/// Refuses a version that cannot go on with what is stored, whatever the cluster holds.
pub(crate) fn check(stored: &Manifest, layout: &Layout) -> Result<()> {
    let (plan, app) = (&layout.plan, &layout.plan.name);
    if stored.has_other_fingerprint(plan) {
        let message = format!(
            "app `{app}` has changed, so its stored state would give wrong results. Undo the change, or start over with \
             `flowstone streams reset {app}`"
        );
        return Err(Error::new(ErrorKind::Changed, message));
    }
    let of_stores = plan.stores().filter_map(|(id, store)| {
        let (old, new) = (stored.stores.get(&store.name)?, StoreEntry::of(layout, id, store));
        Some(format!(
            "the store `{}` of app `{app}` {}",
            store.name,
            store_refusal(stored, layout, &store.name, (old, &new))?
        ))
    });
    let of_sources = plan.inputs.iter().enumerate().filter_map(|(id, input)| {
        let (old, new) = (stored.sources.get(&input.topic)?, SourceEntry::of(plan, id)?);
        (old.is_timed && new.is_timed && old.time != new.time).then(|| {
            format!(
                "app `{app}` has taken the time of `{}` from {}, but this program takes it from {}. Its windows and timers \
                 are at the earlier time, so records would be late or wait for ever. Undo that change, or start over with \
                 `flowstone streams reset {app}`",
                input.topic, old.time, new.time
            )
        })
    });
    of_stores.chain(of_sources).next().map_or(Ok(()), |message| Err(Error::new(ErrorKind::Setup, message)))
}

/// Returns why a store cannot go on, as the rest of a sentence about it.
fn store_refusal(
    stored: &Manifest,
    layout: &Layout,
    name: &str,
    (old, new): (&StoreEntry, &StoreEntry),
) -> Option<String> {
    let app = &layout.plan.name;
    let reset = format!("start over with `flowstone streams reset {app}`");
    let is_same_key = old.exact_key() == new.exact_key() || old.key_type.is_none() && old.key == new.key;
    // A lookup's store has no name of its own to change, and keeps nothing for long. `leftovers` looks at its types.
    if old.kind != new.kind || !is_same_key && new.kind != LOOKUP {
        let renamed = old
            .key_type
            .as_ref()
            .filter(|_| old.kind == new.kind)
            .map(|_| ". If the key's type only has a new name, let its `Key::name` return the earlier one");
        return Some(format!(
            "holds {} by `{}`, but this program makes it {} by `{}`. Give the step a new name, so that it starts empty, or \
             {reset}{}",
            old.kind,
            old.exact_key(),
            new.kind,
            new.exact_key(),
            renamed.unwrap_or_default()
        ));
    }
    if let Some((what, from, to)) = changed_side(old, new) {
        return Some(format!(
            "has kept {what} as the {from} side of its join, but this program makes that the {to} side: records would meet \
             those of their own stream. Swap the sides back. Or give the step a new name, so that it starts empty, or {reset}"
        ));
    }
    if old.has_gap {
        return Some(format!(
            "lacks the records that a version without it has read. Go on without them: stop the app, and run \
             `flowstone streams resume {app} --at group`. Or give the step a new name, so that it starts empty, or {reset}"
        ));
    }
    let is_moved =
        new.is_unchecked == Some(true) && new.partitions > 1 && !was_fed_by(stored, layout, name, (old, &new.feeds[0]));
    is_moved.then(|| {
        format!(
            "now gets its records straight from `{}`, whose producers may put a key into another partition than its state \
             is in. Read them through `.shuffle()`, which keeps the state. Or give the step a new name, so that it starts \
             empty, or {reset}",
            new.feeds[0]
        )
    })
}

/// Returns something that only one side of a join has had, and only the other has now, with the names of those sides.
fn changed_side<'a>(old: &'a StoreEntry, new: &StoreEntry) -> Option<(&'a String, &'static str, &'static str)> {
    const NAMES: [&str; 2] = ["left", "right"];
    let (old, new) = (old.sides.as_ref()?, new.sides.as_ref()?);
    [(0, 1), (1, 0)].into_iter().find_map(|(from, to)| {
        let what = old[from].difference(&old[to]).find(|it| new[to].contains(*it) && !new[from].contains(*it))?;
        Some((what, NAMES[from], NAMES[to]))
    })
}

/// Returns whether a store has got its records straight from a source.
fn was_fed_by(stored: &Manifest, layout: &Layout, name: &str, (old, source): (&StoreEntry, &String)) -> bool {
    if !old.feeds.is_empty() {
        return old.feeds.contains(source);
    }
    // STORED(0.2.0): It has noted only the inputs of the whole app. A shuffle is named after its step, or else its
    // source.
    let is_gone = |named: &str| {
        let topic = format!("{}.{named}.shuffle", layout.plan.name);
        stored.reads(&topic) && layout.plan.inputs.iter().all(|input| input.topic != topic)
    };
    !stored.app.stores.iter().any(|store| store == name) || stored.reads(source) && !is_gone(name) && !is_gone(source)
}

/// Returns the topics that must hold no unprocessed record. The partitioners of `layout` must be chosen.
pub(crate) fn leftovers(stored: &Manifest, layout: &Layout) -> Vec<Leftover> {
    let (plan, mut found) = (&layout.plan, Vec::new());
    let is_new = |topic: &String| plan.inputs.iter().any(|input| input.topic == *topic);
    for input in stored.app.inputs.iter().filter(|input| input.is_shuffle && !is_new(&input.topic)) {
        let change = format!("this program has no shuffle `{}`", input.topic);
        found.push(Leftover { topic: input.topic.clone(), holder: Holder::Shuffle(None), change, is_gone: true });
    }
    for (id, input) in plan.inputs.iter().enumerate() {
        let both = stored.shuffles.get(&input.topic).zip(ShuffleEntry::of(layout, id));
        let Some((old, new)) = both.filter(|(old, new)| *old != new) else { continue };
        let holds = |it: &ShuffleEntry| format!("`{}` by `{}` and {}", it.value, it.key, it.partitioner);
        let change =
            format!("the shuffle `{}` has carried {}, and now carries {}", input.topic, holds(old), holds(&new));
        let is_placed_alike = (&old.key, &old.partitioner) == (&new.key, &new.partitioner);
        let reads = plan.carried[&input.topic].reads.filter(|_| is_placed_alike);
        found.push(Leftover { topic: input.topic.clone(), holder: Holder::Shuffle(reads), change, is_gone: false });
    }
    // STORED(0.5.0): In a format without corrections, no record waits in a lookup.
    for (name, old) in stored.stores.iter().filter(|(_, store)| store.kind == LOOKUP && stored.corrects()) {
        let new =
            plan.stores().find(|(_, store)| store.name == *name).map(|(id, store)| StoreEntry::of(layout, id, store));
        let holds =
            |it: &StoreEntry| format!("`{}` by `{}`", it.value_type.as_deref().unwrap_or_default(), it.exact_key());
        let change = match &new {
            None if stored.app.stores.contains(name) => format!("this program has no lookup `{name}`"),
            Some(new) if holds(new) != holds(old) => {
                format!("the lookup `{name}` has kept {}, and now keeps {}", holds(old), holds(new))
            }
            _ => continue,
        };
        found.push(Leftover { topic: old.changelog.clone(), holder: Holder::Lookup, change, is_gone: new.is_none() });
    }
    found
}

/// Returns a new store that begins with all rows of a table. It would miss what an earlier version does to them later.
pub(crate) fn new_follower<'a>(stored: &Manifest, layout: &'a Layout) -> Option<&'a str> {
    let mut names =
        layout.plan.stores().filter(|(_, store)| store.kind.contains(" of the rows of ")).map(|(_, it)| &it.name);
    names.find(|name| stored.app.format > 0 && !stored.app.stores.contains(name)).map(String::as_str)
}

/// Returns the new tables of topics that the app has read before. They lack the keys from before its position.
pub(crate) fn late_tables<'a>(stored: &'a Manifest, layout: &'a Layout) -> impl Iterator<Item = &'a String> {
    let tables = layout.plan.stores().filter(|(_, store)| store.kind == "table").map(|(_, store)| &store.name);
    tables.filter(|name| stored.reads(name) && !stored.stores.contains_key(*name))
}

impl Leftover {
    /// Returns the error for this many records that are left.
    pub(crate) fn refusal(&self, layout: &Layout, records: u64) -> Error {
        let (app, topic) = (&layout.plan.name, &self.topic);
        let (left, give_up) = match self.holder {
            Holder::Shuffle(_) => (
                format!("{records} record(s) in that shuffle are not processed yet"),
                format!(
                    "`flowstone group seek {app} --topic {topic} --to end` and `flowstone streams resume {app} --at group`"
                ),
            ),
            Holder::Lookup if self.is_gone => {
                ("records still wait there for their table".to_owned(), format!("`flowstone topic delete {topic}`"))
            }
            Holder::Lookup => (
                "records still wait there for their table".to_owned(),
                format!("`flowstone topic delete {topic}` and `flowstone streams resume {app} --at group`"),
            ),
        };
        let keep = self.earlier_name(layout).map(|name| {
            format!("If the step is still there, keep its name: call `.named(\"{name}\")` on its stream just before it. Otherwise")
        });
        let message = format!(
            "app `{app}` would lose records: {}, but {left}. {} run the earlier version with no new input, until \
             `flowstone streams lag {app}` has shown no lag for some seconds, and stop it. Or give the records up: {give_up}",
            self.change,
            keep.as_deref().unwrap_or("First")
        );
        Error::new(ErrorKind::Setup, message)
    }

    /// Returns the name that a stream must have, so that a shuffle or lookup of this version gets the name that is gone.
    ///
    /// Such a name is that of the stream, which a lookup follows with that of its table.
    fn earlier_name<'a>(&'a self, layout: &Layout) -> Option<&'a str> {
        let name = self.topic.strip_prefix(&layout.plan.name)?.strip_prefix('.').filter(|_| self.is_gone)?;
        let name = name.strip_suffix(".shuffle").or_else(|| name.strip_suffix(".lookup.changelog"))?;
        let mut of_lookups =
            layout.plan.stores().filter_map(|(_, table)| name.strip_suffix(&table.name)?.strip_suffix('.'));
        of_lookups.next().or(layout.plan.stores().all(|(_, store)| store.name != name).then_some(name))
    }
}
