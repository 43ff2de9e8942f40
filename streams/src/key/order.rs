//! How the order of a key's type relates to that of its bytes, in which a store has them.
//!
//! The bytes form runs in which both orders agree: the negative numbers, or the pairs whose first parts have one length.
//! A query seeks from run to run, and reads only a page of each.

/// The order of a type of keys. Only this crate can name it.
#[derive(Debug)]
pub enum Order {
    /// Nothing is known, so each key must be read.
    Unknown,
    /// The keys sort as their bytes.
    Bytes,
    /// The negative numbers have the greater bytes.
    Signed,
    /// The length of the first part, and both parts.
    Pair(Box<Order>, Box<Order>),
}

/// Returns the least bytes after `key`.
pub(crate) fn following(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Returns the least bytes after all that begin with `prefix`.
fn past_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let at = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    Some([&prefix[..at], &[prefix[at] + 1]].concat())
}

fn parts(pair: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = pair.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*length) as usize)
}

impl Order {
    /// Returns the bytes at which a scan goes on after an unwanted key, or `None` if no later bytes can be wanted.
    ///
    /// With `least`, the keys below that are unwanted. Without it, the keys from `key` on are.
    pub(crate) fn skip(&self, key: &[u8], least: Option<&[u8]>) -> Option<Vec<u8>> {
        let is_negative = |number: &[u8]| number.first().is_some_and(|byte| *byte >= 0x80);
        match (self, least, parts(key)) {
            (Self::Bytes, ..) => least.map(<[u8]>::to_vec),
            (Self::Signed, None, _) => (!is_negative(key)).then(|| vec![0x80]),
            (Self::Signed, Some(least), _) => (is_negative(key) == is_negative(least)).then(|| least.to_vec()),
            (Self::Pair(of_first, of_second), _, Some((first, second))) => {
                let (length, head) = (&key[..4], &key[..4 + first.len()]);
                let within = |least| of_second.skip(second, least).map(|second| [head, &second].concat());
                let next_first = |least| match of_first.skip(first, least) {
                    Some(next) if next.len() <= first.len() => Some([length, &next].concat()),
                    Some(next) => past_prefix(&[length, &next[..first.len()]].concat()),
                    None => past_prefix(length),
                };
                match least.map(parts) {
                    None => within(None).or_else(|| next_first(None)),
                    Some(Some((same, least))) if same == first => within(Some(least)).or_else(|| past_prefix(head)),
                    Some(Some((least, _))) => next_first(Some(least)),
                    Some(None) => Some(following(key)),
                }
            }
            (Self::Unknown | Self::Pair(..), ..) => Some(following(key)),
        }
    }
}
