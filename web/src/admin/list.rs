//! What all lists have: `match`, `sort`, `limit` and `cursor`.
//!
//! A cursor holds the place of a page's last item in the order, not a count. So no item is skipped or repeated when
//! others come or go between two pages, and any broker can continue.

use std::cmp::Ordering;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use flowstone_client::security::Operation;
use serde::Serialize;

use crate::failure::Failure;
use crate::query::Query;

const LIMIT_DEFAULT: usize = 100;
const LIMIT_MAX: usize = 10_000;

/// An item of a list.
pub(super) trait Listed {
    /// The values of `sort`. The first sorts by [`Self::name`], the others by [`Self::figure`].
    const SORTS: &'static [&'static str];

    /// Returns a text that no other item of the list has.
    fn name(&self) -> String;

    /// Returns the text in which `match` looks.
    fn matched(&self) -> String {
        self.name()
    }

    /// Returns the number that `sort` names; `None` if it is unknown.
    fn figure(&self, _sort: &str) -> Option<u64> {
        None
    }
}

/// An item's figure and name.
type Place = (Option<u64>, String);

/// Which part of a list a request asks for.
pub(super) struct Listing {
    part: String,
    sort: Option<String>,
    limit: usize,
    /// The order in which the page before was sorted, and its last item.
    after: Option<(String, Place)>,
}

#[derive(Serialize)]
pub(super) struct Page<T> {
    items: Vec<T>,
    total: usize,
    cursor: Option<String>,
    missing: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    allowed: Option<Vec<Operation>>,
}

impl Listing {
    /// Reads the parameters of a list of `T`.
    pub(super) fn of<T: Listed>(query: &Query) -> Result<Self, Failure> {
        Self::parse(query, T::SORTS)
    }

    fn parse(query: &Query, sorts: &[&str]) -> Result<Self, Failure> {
        let sort = query.text("sort")?;
        if sort.is_some_and(|sort| !sorts.contains(&sort.strip_prefix('-').unwrap_or(sort))) {
            let sorts = sorts.join(", ");
            return Err(Failure::invalid(format!("`sort` takes one of {sorts}; `-` in front puts the largest first")));
        }
        let limit = query.get("limit")?.unwrap_or(LIMIT_DEFAULT);
        if !(1..=LIMIT_MAX).contains(&limit) {
            return Err(Failure::invalid(format!("`limit` takes 1 to {LIMIT_MAX}; `cursor` leads to further items")));
        }
        let decode = |cursor| serde_json::from_slice(&URL_SAFE_NO_PAD.decode(cursor).ok()?).ok();
        let after = query.text("cursor")?.map(|cursor| decode(cursor).ok_or_else(foreign_cursor)).transpose()?;
        let part = query.text("match")?.unwrap_or_default().to_lowercase();
        Ok(Self { part, sort: sort.map(str::to_owned), limit, after })
    }

    /// Sets the order of a request that has no `sort`.
    pub(super) fn or_sorted_by(mut self, sort: &str) -> Self {
        self.sort.get_or_insert_with(|| sort.to_owned());
        self
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        self.part.is_empty() || text.to_lowercase().contains(&self.part)
    }

    pub(super) fn page<T: Listed>(&self, items: Vec<T>, missing: Vec<String>) -> Result<Page<T>, Failure> {
        let sort = self.sort.as_deref().unwrap_or(T::SORTS[0]);
        let key = sort.strip_prefix('-').unwrap_or(sort);
        let is_by_name = key == T::SORTS[0];
        let mut places = Vec::new();
        for (index, item) in items.iter().enumerate().filter(|(_, item)| self.matches(&item.matched())) {
            places.push(((item.figure(key).filter(|_| !is_by_name), item.name()), index));
        }
        let total = places.len();
        let (chosen, cursor) = self.choose(places, sort, is_by_name)?;
        let mut items: Vec<_> = items.into_iter().map(Some).collect();
        let items = chosen.into_iter().filter_map(|index| items[index].take()).collect();
        Ok(Page { items, total, cursor, missing, allowed: None })
    }

    /// Returns the indices of the page's items in their order, and the cursor of the next page.
    fn choose(
        &self,
        mut places: Vec<(Place, usize)>,
        sort: &str,
        is_by_name: bool,
    ) -> Result<(Vec<usize>, Option<String>), Failure> {
        let directed = |order: Ordering| {
            if sort.starts_with('-') { order.reverse() } else { order }
        };
        let compare = |a: &Place, b: &Place| match is_by_name {
            true => directed(a.1.cmp(&b.1)),
            false => a.0.is_none().cmp(&b.0.is_none()).then(directed(a.0.cmp(&b.0))).then_with(|| a.1.cmp(&b.1)),
        };
        match &self.after {
            Some((before, _)) if before != sort => return Err(foreign_cursor()),
            Some((_, last)) => places.retain(|(place, _)| compare(place, last).is_gt()),
            None => {}
        }
        places.sort_unstable_by(|a, b| compare(&a.0, &b.0));
        let cursor = (places.len() > self.limit)
            .then(|| URL_SAFE_NO_PAD.encode(serde_json::json!([sort, places[self.limit - 1].0]).to_string()));
        Ok((places.into_iter().take(self.limit).map(|(_, index)| index).collect(), cursor))
    }
}

fn foreign_cursor() -> Failure {
    Failure::invalid("the `cursor` is damaged, or from a list with another `sort`; leave it out to begin again")
}

impl<T> Page<T> {
    /// Completes the items of this page, with what is too dear to compute for the whole list.
    pub(super) fn map<U>(self, complete: impl FnMut(T) -> U) -> Page<U> {
        let Self { items, total, cursor, missing, allowed } = self;
        Page { items: items.into_iter().map(complete).collect(), total, cursor, missing, allowed }
    }

    pub(super) fn allowing(self, allowed: Vec<Operation>) -> Self {
        Self { allowed: Some(allowed), ..self }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    impl Listed for Place {
        const SORTS: &'static [&'static str] = &["name", "size"];

        fn name(&self) -> String {
            self.1.clone()
        }

        fn figure(&self, _sort: &str) -> Option<u64> {
            self.0
        }
    }

    fn page(query: &str, items: &[Place]) -> Result<Page<Place>, Failure> {
        Listing::of::<Place>(&Query::parse(query)?)?.page(items.to_vec(), Vec::new())
    }

    fn items() -> Vec<Place> {
        [(Some(2), "b"), (None, "Ab"), (Some(2), "a"), (Some(10), "c")].map(|(n, name)| (n, name.to_owned())).into()
    }

    #[test]
    fn unknown_figures_come_last_and_ties_go_by_name() {
        for (query, expected) in [
            ("", "Ab a b c"),
            ("sort=-name", "c b a Ab"),
            ("sort=size", "a b c Ab"),
            ("sort=-size", "c a b Ab"),
            ("match=aB", "Ab"),
        ] {
            assert_eq!(page(query, &items()).expect("valid").map(|item| item.1).items.join(" "), expected, "{query}");
        }
    }

    #[test]
    fn wrong_parameters_are_refused_by_name() {
        let other_order =
            format!("sort=size&cursor={}", page("limit=1", &items()).expect("valid").cursor.expect("more"));
        for (query, name) in
            [("sort=--size", "sort"), ("limit=0", "limit"), ("limit=10001", "limit"), (&other_order, "cursor")]
        {
            assert!(page(query, &items()).is_err_and(|failure| failure.message().contains(name)), "{query}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn pages_have_each_item_once_although_earlier_ones_vanish(
            named in prop::collection::btree_map("[a-c]{1,3}", prop::option::of(0..3u64), 0..20),
            sort in "-?(name|size)",
            limit in 1..5,
        ) {
            let mut left: Vec<Place> = named.into_iter().map(|(name, figure)| (figure, name)).collect();
            let whole = page(&format!("sort={sort}"), &left).expect("valid").items;
            let (mut seen, mut from) = (Vec::new(), Some(String::new()));
            while let Some(cursor) = from {
                let page = page(&format!("sort={sort}&limit={limit}{cursor}"), &left).expect("valid");
                left.retain(|item| page.items.first() != Some(item));
                seen.extend(page.items);
                from = page.cursor.map(|cursor| format!("&cursor={cursor}"));
            }
            prop_assert_eq!(seen, whole);
        }

        #[test]
        fn damaged_cursor_is_refused_or_leads_to_a_page(at in 0..30usize, with in "[ -~]{0,2}") {
            let mut cursor = page("sort=size&limit=1", &items()).expect("valid").cursor.expect("more");
            let at = at % cursor.len();
            cursor.replace_range(at..=at, &with);
            let answer = page(&format!("sort=size&cursor={cursor}"), &items());
            prop_assert!(answer.map_or_else(|failure| failure.status() == 400, |page| page.total == 4));
        }
    }
}
