//! Programs of tables alone: a join, and then perhaps a filter and a regrouping. Only their last rows count.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_basics::random::{Random, mix};

use super::numbers::{LEFT, RIGHT, accepts, folded, joined, key_of, topic};
use crate::{App, Table};

pub(super) type Rows = BTreeMap<u32, u64>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Tables {
    join: Join,
    /// Whether each side goes through a shuffle first.
    shuffles: [bool; 2],
    filters: bool,
    regroup: Option<Regroup>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Join {
    Inner,
    Left,
    Outer,
    InnerBy,
    LeftBy,
}

#[derive(Clone, Copy, Debug)]
enum Regroup {
    Count,
    Sum,
}

fn foreign_key(value: u64, keys: u32) -> Option<u32> {
    (!mix(value).is_multiple_of(8)).then(|| key_of(value, keys))
}

impl Tables {
    /// Without `has_all_steps`, it chooses the inner join alone.
    pub(super) fn choose(random: &mut Random) -> Self {
        let joins = [Join::Inner, Join::Left, Join::Outer, Join::InnerBy, Join::InnerBy, Join::LeftBy, Join::LeftBy];
        Self {
            join: random.one_of(&joins),
            shuffles: [(); 2].map(|()| random.one_in(4)),
            filters: random.one_in(3),
            regroup: random.one_of(&[None, None, Some(Regroup::Count), Some(Regroup::Sum)]),
        }
    }

    pub(super) fn name(self) -> &'static str {
        match (self.regroup, self.join) {
            (Some(_), _) => "group_by",
            (None, Join::InnerBy | Join::LeftBy) => "join_by",
            (None, _) => "join of tables",
        }
    }

    pub(super) fn build(self, app: &App, keys: u32) -> Table<u32, u64> {
        let [left, right] = [(LEFT, self.shuffles[0]), (RIGHT, self.shuffles[1])].map(|(name, shuffles)| {
            let table = app.table(topic(name));
            if shuffles { table.shuffle() } else { table }
        });
        let by = move |value: &u64| foreign_key(*value, keys);
        let table = match self.join {
            Join::Inner => left.join(&right, |left, right| joined(Some(left), Some(right))),
            Join::Left => left.left_join(&right, |left, right| joined(Some(left), right)),
            Join::Outer => left.outer_join(&right, joined),
            Join::InnerBy => left.join_by("by", &right, by, |left, right| joined(Some(left), Some(right))),
            Join::LeftBy => left.left_join_by("by", &right, by, |left, right| joined(Some(left), right)),
        };
        let table = if self.filters { table.filter(|value| accepts(0, *value)) } else { table };
        let groups = || table.group_by(move |value| key_of(*value, keys));
        match self.regroup {
            None => table,
            Some(Regroup::Count) => groups().count("groups"),
            Some(Regroup::Sum) => groups().aggregate(
                "groups",
                |sum: &mut u64, value: &u64| *sum = folded(*sum, *value, false),
                |sum: &mut u64, value: &u64| *sum = sum.wrapping_sub(mix(*value)),
            ),
        }
    }

    /// Returns the last rows of the result, from those of the sources.
    pub(super) fn expected(self, left: &Rows, right: &Rows, keys: u32) -> Rows {
        let partner = |key: &u32| match self.join {
            Join::InnerBy | Join::LeftBy => right.get(&foreign_key(*left.get(key)?, keys)?),
            _ => right.get(key),
        };
        let mut rows = Rows::new();
        for key in left.keys().chain(right.keys()).collect::<BTreeSet<_>>() {
            let (mine, theirs) = (left.get(key), partner(key));
            let exists = match self.join {
                Join::Inner | Join::InnerBy => mine.is_some() && theirs.is_some(),
                Join::Left | Join::LeftBy => mine.is_some(),
                Join::Outer => true,
            };
            let value = joined(mine, theirs);
            match self.regroup {
                _ if !exists || self.filters && !accepts(0, value) => {}
                None => rows.extend([(*key, value)]),
                Some(regroup) => {
                    let sum = rows.entry(key_of(value, keys)).or_default();
                    *sum = if let Regroup::Count = regroup { *sum + 1 } else { folded(*sum, value, false) };
                }
            }
        }
        rows
    }
}
