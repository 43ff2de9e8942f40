//! Makes a dead letter of a record, so that its topic takes it.

use super::{Header, OwnedRecord, header_bytes};

/// The least space in which each dead letter can name its record.
pub(crate) const LETTER_BYTES_MIN: usize = 896;
const REASON_BYTES_MAX: usize = 1000;
/// Space for the three headers that tell what was cut.
const NOTES_BYTES: usize = 144;
/// The headers that say why a record is a dead letter.
const CAUSE: [&str; 2] = ["flowstone.error", "flowstone.step"];
/// The headers that say where it was.
const PLACE: [&str; 4] = ["flowstone.topic", "flowstone.partition", "flowstone.offset", "flowstone.timestamp"];

fn is_among(names: &[&str], (name, _): &Header) -> bool {
    names.iter().any(|known| known.as_bytes() == name)
}

fn length(bytes: &Option<Vec<u8>>) -> usize {
    bytes.as_ref().map_or(0, Vec::len)
}

impl OwnedRecord {
    /// Sets the headers of a dead letter. `from` is the record's topic and partition, if there was a record.
    pub(crate) fn into_dead_letter(mut self, from: Option<(&str, i32)>, step: &str, reason: &str) -> Self {
        let reason = &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)];
        CAUSE.into_iter().zip([reason, step]).for_each(|(name, text)| self.set_header(name, text));
        if let Some((topic, partition)) = from {
            let place = [topic.to_owned(), partition.to_string(), self.offset.to_string(), self.timestamp.to_string()];
            PLACE.into_iter().zip(place).for_each(|(name, text)| self.set_header(name, &text));
        }
        self
    }

    /// A record has such a header already if it was a dead letter before.
    fn set_header(&mut self, name: &str, text: &str) {
        self.headers.retain(|(known, _)| known != name.as_bytes());
        self.headers.push((name.into(), Some(text.into())));
    }

    /// Gives a dead letter without a key an empty one, if its topic takes no other.
    pub(crate) fn keyed(mut self, is_compacted: bool) -> Self {
        self.key = self.key.or_else(|| is_compacted.then(Vec::new));
        self
    }

    /// Cuts a dead letter, if `limit_below` returns a limit for its size. Its cause and place get the space first, then the
    /// key, the record's own headers and the value. Headers say what was cut.
    pub(crate) fn fitted(mut self, limit_below: impl FnOnce(usize) -> Option<usize>) -> Self {
        let bytes = length(&self.key) + header_bytes(&self.headers) + length(&self.value);
        let Some(limit) = limit_below(bytes) else { return self };
        let is_added = |header: &mut Header| is_among(&CAUSE, header) || is_among(&PLACE, header);
        let mut added: Vec<_> = self.headers.extract_if(.., is_added).collect();
        if header_bytes(&added) + NOTES_BYTES > limit {
            for text in added.iter_mut().filter(|header| is_among(&CAUSE, header)).filter_map(|(_, text)| text.as_mut())
            {
                let end = String::from_utf8_lossy(text).floor_char_boundary(limit / 8);
                text.truncate(end);
            }
        }
        let mut space = limit.saturating_sub(header_bytes(&added) + NOTES_BYTES);
        let before = [length(&self.key), self.headers.len(), length(&self.value)];
        // A part of a key is of little use, so it leaves space for the rest.
        self.key.iter_mut().filter(|key| key.len() > space).for_each(|key| key.truncate(space / 4));
        space -= length(&self.key);
        self.headers.retain(|header| {
            let left = space.checked_sub(header_bytes(std::slice::from_ref(header)));
            space = left.unwrap_or(space);
            left.is_some()
        });
        self.value.iter_mut().for_each(|value| value.truncate(space));
        let after = [length(&self.key), self.headers.len(), length(&self.value)];
        self.headers.append(&mut added);
        let notes = ["flowstone.key-cut-from", "flowstone.headers-cut-from", "flowstone.cut-from"];
        for ((name, before), after) in notes.into_iter().zip(before).zip(after) {
            if after < before {
                self.set_header(name, &before.to_string());
            }
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers<'a>(letter: &'a OwnedRecord, name: &str) -> Vec<&'a str> {
        let named = letter.headers.iter().filter(|header| is_among(&[name], header));
        named.map(|(_, text)| str::from_utf8(text.as_deref().unwrap()).unwrap()).collect()
    }

    #[test]
    fn letter_fits_names_its_record_and_tells_what_was_cut() {
        let (topic, long) = ("t".repeat(249), "é".repeat(700));
        for limit in [LETTER_BYTES_MIN, 4000] {
            for sizes in 0..8 {
                let [key, header, value] = [1, 2, 4].map(|bit| if sizes & bit == 0 { 1 } else { 5000 });
                let record = OwnedRecord {
                    offset: i64::MAX,
                    timestamp: i64::MIN,
                    key: Some(vec![0; key]),
                    value: Some(vec![0; value]),
                    headers: vec![(b"own".to_vec(), Some(vec![0; header]))],
                };
                let letter = record.into_dead_letter(Some((&topic, i32::MAX)), &long, &long);
                let letter = letter.fitted(|bytes| Some(limit).filter(|limit| *limit < bytes));
                assert!(length(&letter.key) + header_bytes(&letter.headers) + length(&letter.value) <= limit);
                assert_eq!(headers(&letter, "flowstone.topic"), [&topic]);
                assert!(headers(&letter, "flowstone.error")[0].starts_with('é'));
                let notes = ["flowstone.key-cut-from", "flowstone.headers-cut-from", "flowstone.cut-from"];
                assert_eq!(notes.map(|name| headers(&letter, name).len()), [key, header, value].map(|it| it / 5000));
            }
        }
    }

    #[test]
    fn letter_that_fails_again_has_only_its_new_cause_and_place() {
        let first = OwnedRecord::default().into_dead_letter(Some(("old", 0)), "step", "old");
        let second = first.into_dead_letter(Some(("new", 0)), "step", "new");
        assert_eq!(["flowstone.error", "flowstone.topic"].map(|name| headers(&second, name)), [["new"]; 2]);
    }
}
