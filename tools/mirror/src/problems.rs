//! What hinders a copier at present. A problem is logged once, and reported until it is known to be over.

use std::collections::BTreeMap;
use std::time::Duration;

/// Most problems that are remembered. Further ones are dropped until others have expired.
const PROBLEMS_MAX: usize = 100;

/// What shows that a problem is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Until {
    /// A round that begins after it, and succeeds.
    Round,
    /// A later look at the topics that does not find it again.
    Look,
    /// A later import of schemas that does not find it again.
    Import,
}

#[derive(Debug)]
struct Seen {
    at: Duration,
    /// `None` once the problem is over. It is still remembered, so that a recurring one is not logged each time.
    lasts: Option<Until>,
}

#[derive(Debug)]
pub(crate) struct Problems {
    seen: BTreeMap<String, Seen>,
    /// A problem that has not occurred for this long is forgotten.
    lifetime: Duration,
}

impl Problems {
    pub(crate) fn new(follow_interval: Duration) -> Self {
        Self { seen: BTreeMap::new(), lifetime: follow_interval * 4 }
    }

    /// Records a problem, and returns whether it is new.
    pub(crate) fn raise(&mut self, now: Duration, lasts: Until, text: &str) -> bool {
        let again = Seen { at: now, lasts: Some(lasts) };
        if let Some(seen) = self.seen.get_mut(text) {
            *seen = again;
            return false;
        }
        self.seen.len() < PROBLEMS_MAX && self.seen.insert(text.to_owned(), again).is_none()
    }

    /// Ends the problems of one kind that have not occurred since `began`.
    pub(crate) fn end(&mut self, lasts: Until, began: Duration) {
        for seen in self.seen.values_mut().filter(|seen| seen.at < began) {
            seen.lasts.take_if(|kind| *kind == lasts);
        }
    }

    pub(crate) fn expire(&mut self, now: Duration) {
        self.seen.retain(|_, seen| now < seen.at + self.lifetime);
    }

    pub(crate) fn present(&self) -> impl Iterator<Item = &str> {
        self.seen.iter().filter(|(_, seen)| seen.lasts.is_some()).map(|(text, _)| text.as_str())
    }
}

/// Joins the first few of `items`, and counts the others.
pub(crate) fn some_of(items: &[String], separator: &str) -> String {
    const NAMED_MAX: usize = 10;
    let named = items[..items.len().min(NAMED_MAX)].join(separator);
    if items.len() > NAMED_MAX { format!("{named}{separator}and {} more", items.len() - NAMED_MAX) } else { named }
}
