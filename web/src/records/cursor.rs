//! The position of a reader in all of its partitions, as a text for a URL or a header.
//!
//! ```text
//! base64url( version | topic | topic id | is whole | ([partition step] offset step)* | CRC-32 )
//! ```
//!
//! Numbers are varints, and a text follows its length. A step is the difference from the number before it. Partitions
//! of one topic tend to be equally long, so 1000 of them take 3 to 7 KB. A cursor is not signed: it grants nothing.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;

/// Maximum number of partitions in one read. It is the default of `limits.partitions_per_topic`.
pub(super) const PARTITIONS_MAX: usize = 10_000;
const VERSION: u64 = 1;

/// A cut through a topic. It has no direction: the offsets and later ones lie on one side, earlier ones on the other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    pub(super) topic: String,
    pub(super) topic_id: String,
    /// Whether the reader wants all partitions, also those that are added later. `positions` then count up from 0.
    pub(super) is_whole: bool,
    /// Partitions in ascending order, each with an offset.
    pub(super) positions: Vec<(i32, i64)>,
}

impl Cursor {
    /// Returns `None` for a partition that the reader has left out.
    pub(super) fn offset_in(&self, partition: i32) -> Option<i64> {
        match self.positions.binary_search_by_key(&partition, |(partition, _)| *partition) {
            Ok(index) => Some(self.positions[index].1),
            Err(_) => self.is_whole.then_some(0),
        }
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let bytes = &mut bytes;
        take_number(bytes).filter(|version| *version == VERSION)?;
        let (topic, topic_id, is_whole) = (take_text(bytes)?, take_text(bytes)?, take_number(bytes)? != 0);
        let mut positions = Vec::new();
        let (mut partition, mut offset) = (-1_i32, 0_i64);
        while !bytes.is_empty() && positions.len() < PARTITIONS_MAX {
            let step = if is_whole { 1 } else { take_number(bytes).filter(|step| *step > 0)? };
            partition = partition.checked_add(step.try_into().ok()?)?;
            offset = offset.checked_add(from_zigzag(take_number(bytes)?)).filter(|offset| *offset >= 0)?;
            positions.push((partition, offset));
        }
        (bytes.is_empty() && !positions.is_empty()).then_some(Self { topic, topic_id, is_whole, positions })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = Vec::new();
        put_number(&mut bytes, VERSION);
        for text in [&self.topic, &self.topic_id] {
            put_number(&mut bytes, text.len() as u64);
            bytes.extend_from_slice(text.as_bytes());
        }
        put_number(&mut bytes, self.is_whole.into());
        let mut before = (-1, 0);
        for &(partition, offset) in &self.positions {
            if !self.is_whole {
                put_number(&mut bytes, partition.abs_diff(before.0).into());
            }
            put_number(&mut bytes, to_zigzag(offset - before.1));
            before = (partition, offset);
        }
        let checksum = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        f.write_str(&BASE64.encode(bytes))
    }
}

impl FromStr for Cursor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = BASE64.decode(text).unwrap_or_default();
        let intact = bytes.split_last_chunk().filter(|(body, sum)| crc32fast::hash(body) == u32::from_le_bytes(**sum));
        let cursor = intact.and_then(|(body, _)| Self::decode(body));
        cursor.ok_or("the cursor is damaged; pass it on exactly as an answer gave it")
    }
}

fn put_number(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
}

fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

fn take_text(bytes: &mut &[u8]) -> Option<String> {
    let length = usize::try_from(take_number(bytes)?).ok()?;
    String::from_utf8(bytes.split_off(..length)?.to_vec()).ok()
}

fn to_zigzag(step: i64) -> u64 {
    ((step << 1) ^ (step >> 63)) as u64
}

fn from_zigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn cursor(is_whole: bool, positions: Vec<(i32, i64)>) -> Cursor {
        Cursor { topic: "orders".to_owned(), topic_id: "f".repeat(36), is_whole, positions }
    }

    #[test]
    fn written_cursor_is_parsed_unchanged() {
        for cursor in
            [cursor(true, vec![(0, i64::MAX), (1, 0), (2, 7)]), cursor(false, vec![(3, 9), (70_000, 1 << 40)])]
        {
            assert_eq!(cursor.to_string().parse(), Ok(cursor));
        }
    }

    #[test]
    fn partition_added_later_is_read_from_zero_only_by_a_reader_of_all() {
        let offsets = |is_whole| [0, 1].map(|partition| cursor(is_whole, vec![(0, 5)]).offset_in(partition));
        assert_eq!((offsets(true), offsets(false)), ([Some(5), Some(0)], [Some(5), None]));
    }

    #[test]
    fn thousand_unequal_partitions_of_billions_of_records_fit_a_header_of_8_kib() {
        let mut random = StdRng::seed_from_u64(1);
        let positions = (0..1_000).map(|partition| (partition, random.random_range(0..10_000_000_000))).collect();
        let text = cursor(true, positions).to_string();
        assert!(text.len() < 7_000, "{}", text.len());
        assert!(text.parse::<Cursor>().is_ok());
        assert!(
            cursor(true, (0..10_001).map(|partition| (partition, 0)).collect()).to_string().parse::<Cursor>().is_err()
        );
    }

    #[test]
    fn changed_or_shortened_text_is_refused() {
        let text = cursor(false, vec![(1, 300), (4, 2)]).to_string();
        for at in 0..text.len() {
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            assert!(format!("{}{other}{}", &text[..at], &text[at + 1..]).parse::<Cursor>().is_err(), "{at}");
            assert!(text[..at].parse::<Cursor>().is_err(), "{at}");
        }
    }

    #[test]
    fn forged_bytes_are_refused_or_give_a_valid_cursor() {
        let mut random = StdRng::seed_from_u64(2);
        let mut body =
            BASE64.decode(cursor(false, vec![(1, i64::MAX), (4, 2), (9, 1 << 50)]).to_string()).expect("base64");
        body.truncate(body.len() - 4);
        for _ in 0..20_000 {
            let mut forged = body.clone();
            for _ in 0..random.random_range(1..4) {
                forged[random.random_range(0..body.len())] = random.random();
            }
            let Some(cursor) = Cursor::decode(&forged) else { continue };
            assert!(cursor.positions.is_sorted_by(|a, b| a.0 < b.0) && cursor.positions.iter().all(|at| at.1 >= 0));
            assert_eq!(cursor.to_string().parse(), Ok(cursor));
        }
    }
}
