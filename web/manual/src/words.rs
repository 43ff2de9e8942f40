//! Splits text into the terms by which the search compares a question with a section.

use std::ops::Range;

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
    for name in text.split(|letter: char| !letter.is_alphanumeric() && !is_joint(letter)) {
        let name = name.trim_matches(is_joint);
        if !name.is_empty() {
            visit(name);
        }
        if name.bytes().any(|byte| is_joint(byte.into())) {
            name.split(is_joint).filter(|word| !word.is_empty()).for_each(&mut visit);
        }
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
    let mut asked = Vec::new();
    for (place, term) in terms(question) {
        let is_filler = FILLERS.split(' ').any(|filler| filler.eq_ignore_ascii_case(&question[place.clone()]));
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
    fn question_keeps_whole_names_and_loses_fillers() {
        assert_eq!(asked("What is `acks.max` for? Acks."), ["acks.max", "ack", "max"]);
    }
}
