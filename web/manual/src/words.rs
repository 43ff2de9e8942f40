//! Splits text into the terms by which the search compares a question with a section.

use std::ops::Range;
use std::sync::LazyLock;

/// Words that make a question a sentence, and say nothing about its subject.
const FILLERS: &str = "a about an and any are as at be been but by can could did do does enable for from get got has \
    have how i if in into is it its me my need of on or our s should so t that the their them then there these this \
    to want was way we what when where which who why will with would you your";

/// In each row, a question with one of the words also finds the others. Users bring these words from other systems,
/// or [`stem`] does not see that they are forms of one word.
const SYNONYMS: &[&[&str]] = &[
    &["record", "message", "event"],
    &["broker", "node", "server"],
    &["delete", "remove", "drop"],
    &["undelete", "undo", "accidentally", "accident"],
    &["erase", "gdpr", "forget"],
    &["tls", "ssl", "encrypt", "https"],
    &["login", "authentication", "auth", "sasl"],
    &["permission", "acl", "authorization", "rbac"],
    &["setting", "configuration", "option"],
    &["lose", "lost", "loss"],
    &["dead", "died", "gone", "crashed"],
    &["lag", "behind", "backlog"],
    &["duplicate", "deduplicate", "twice"],
    &["avoid", "prevent", "stop"],
    &["quota", "throttle"],
    &["replace", "rotate", "renew"],
    &["reset", "rewind", "seek"],
    &["retention", "retain", "expire", "ttl"],
    &["large", "big", "size"],
    &["maximum", "max", "limit"],
    &["fast", "speed", "throughput"],
    &["console", "ui", "gui"],
    &["kubernetes", "k8s"],
    &["container", "docker"],
    &["bucket", "s3"],
    &["delay", "schedule", "later"],
    &["write", "produce", "publish", "send"],
    &["read", "consume", "subscribe"],
];

/// Fewest letters that the ending of a noun leaves, so that "union" is no form of "un".
const STEM_MIN: usize = 4;

fn is_joint(letter: char) -> bool {
    matches!(letter, '.' | '_' | '-')
}

/// Passes each word of `text` to `visit`. A name such as `retention.ms` gives itself as a whole, and then its words.
pub(crate) fn each<'a>(text: &'a str, mut visit: impl FnMut(&'a str)) {
    let mut start = skip(text, 0, false);
    while start < text.len() {
        let first_end = skip(text, start, true);
        let mut end = first_end;
        loop {
            let next = end + text.as_bytes()[end..].iter().take_while(|byte| is_joint((**byte).into())).count();
            let next_end = if next > end { skip(text, next, true) } else { next };
            if next_end == next {
                break;
            }
            end = next_end;
        }
        let name = &text[start..end];
        visit(name);
        if end > first_end {
            name.split(is_joint).filter(|word| !word.is_empty()).for_each(&mut visit);
        }
        start = skip(text, end, false);
    }
}

/// Returns the offset after the letters and digits at `at`, or after the other characters.
#[inline(always)]
fn skip(text: &str, mut at: usize, is_word: bool) -> usize {
    let bytes = text.as_bytes();
    loop {
        while bytes.get(at).is_some_and(|byte| byte.is_ascii() && byte.is_ascii_alphanumeric() == is_word) {
            at += 1;
        }
        if bytes.get(at).is_none_or(u8::is_ascii) {
            return at;
        }
        match text[at..].chars().next() {
            Some(letter) if letter.is_alphanumeric() == is_word => at += letter.len_utf8(),
            _ => return at,
        }
    }
}

/// A set of words that is quick to ask. It knows them by five bits of their first two bytes, which all forms share.
pub(crate) struct Beginnings([u32; 32]);

impl Beginnings {
    pub(crate) const ALL: Self = Self([u32::MAX; 32]);

    /// Returns a set with each word that can count for `question`: its own, their completions and their synonyms.
    pub(crate) fn of(question: &str) -> Self {
        let mut rows = [0; 32];
        for own in asked(question) {
            for term in synonyms(&own).chain([own.clone()]) {
                let bytes = term.as_bytes();
                rows[usize::from(bytes[0] % 32)] |= bytes.get(1).map_or(u32::MAX, |second| 1 << (second % 32));
            }
        }
        Self(rows)
    }

    /// `word` is from [`each`].
    #[inline]
    pub(crate) fn may_have(&self, word: &str) -> bool {
        let (first, second) = (word.as_bytes()[0], word.as_bytes().get(1).copied().unwrap_or(0));
        // Outside ASCII, lower case may have other bits.
        !(first | second).is_ascii() || self.0[usize::from(first % 32)] & (1 << (second % 32)) != 0
    }
}

/// Returns the term of a word from [`each`].
pub(crate) fn term(word: &str) -> String {
    if word.contains(is_joint) { word.to_lowercase() } else { stem(word) }
}

/// Returns each term of `text` with its place.
pub(crate) fn terms(text: &str) -> Vec<(Range<usize>, String)> {
    let mut terms = Vec::new();
    each(text, |word| {
        let start = word.as_ptr().addr() - text.as_ptr().addr();
        terms.push((start..start + word.len(), term(word)));
    });
    terms
}

/// Returns the different terms of a question, without its fillers.
pub(crate) fn asked(question: &str) -> Vec<String> {
    static SPLIT_FILLERS: LazyLock<Vec<&str>> = LazyLock::new(|| FILLERS.split(' ').collect());
    let mut asked = Vec::new();
    for (place, term) in terms(question) {
        let is_filler = SPLIT_FILLERS.iter().any(|filler| filler.eq_ignore_ascii_case(&question[place.clone()]));
        if !is_filler && !asked.contains(&term) {
            asked.push(term);
        }
    }
    asked
}

/// Returns the other terms that mean the same as `term`.
pub(crate) fn synonyms(term: &str) -> impl Iterator<Item = String> {
    let rows = SYNONYMS.iter().filter(move |row| row.iter().any(|word| stem(word) == term));
    rows.flat_map(|row| row.iter().map(|word| stem(word))).filter(move |other| other != term)
}

/// Returns what the forms of an English word share: `eras` for "erase", "erasing" and "erasures". It need not be a word.
fn stem(word: &str) -> String {
    let mut stem = word.to_lowercase();
    if !stem.ends_with("ss") && !stem.ends_with("us") {
        strip(&mut stem, "s", 3);
    }
    // "Speed" only looks like a past tense.
    let is_verb = !stem.ends_with("eed") && (strip(&mut stem, "ing", 3) || strip(&mut stem, "ed", 3));
    // "Stopped" doubles the last letter of "stop", but "installed" and "added" do not.
    if is_verb && ["gg", "mm", "nn", "pp", "rr", "tt"].iter().any(|double| stem.ends_with(double)) {
        stem.pop();
    }
    strip(&mut stem, "e", 3);
    if strip(&mut stem, "y", 3) {
        stem.push('i');
    }
    // In this order, "configuration" loses three endings, and meets "config".
    for ending in ["ion", "at", "iti", "ur", "ment"] {
        strip(&mut stem, ending, STEM_MIN);
    }
    stem
}

/// Removes `ending` if at least `left_min` bytes remain. Returns whether it did.
fn strip(word: &mut String, ending: &str, left_min: usize) -> bool {
    let strips = word.ends_with(ending) && word.len() >= ending.len() + left_min;
    if strips {
        word.truncate(word.len() - ending.len());
    }
    strips
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms_of_a_word_share_a_stem_that_other_words_lack() {
        let families = [
            "erase Erasing erased erasure erasures",
            "delete deletes deletion",
            "retry retries retried retrying",
            "stop stopped stopping",
            "install installed",
            "add added adding",
            "move moved moving moves",
            "config configure configuration",
            "secure security",
            "process processes processing",
            "speed speeds",
            "status",
            "state states",
            "größe",
        ];
        let mut seen = Vec::new();
        for family in families {
            let mut stems: Vec<String> = family.split(' ').map(stem).collect();
            stems.dedup();
            assert!(stems.len() == 1 && !seen.contains(&stems), "{family}: {stems:?}");
            seen.push(stems);
        }
    }

    #[test]
    fn names_end_before_their_last_joints() {
        let mut words = Vec::new();
        each("--a_-größe. · x…y. z-", |word| words.push(word));
        assert_eq!(words, ["a_-größe", "a", "größe", "x", "y", "z"]);
    }

    #[test]
    fn question_keeps_whole_names_and_loses_fillers() {
        assert_eq!(asked("What is `acks.max` for? Acks."), ["acks.max", "ack", "max"]);
    }
}
