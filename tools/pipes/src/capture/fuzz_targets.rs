//! The fuzz target of all that is parsed of PostgreSQL's changes and rows.

use super::pgoutput::{self, Rows};
use super::tuple::{CopiedRow, Tuple};
use super::values::Kind;

/// Reads `bytes` as a message of `pgoutput`, as a line of `COPY`, as a value of each type, and as an address.
pub fn capture(bytes: &[u8]) {
    flowstone_postgres::fuzz(bytes);
    let mut rows = Rows::default();
    if pgoutput::parse(bytes, &mut rows).is_some() {
        for cells in [&rows.old, &rows.new] {
            let tuple = Tuple { bytes, cells };
            assert!((0..cells.len()).filter_map(|at| tuple.text(at)).all(|text| text.len() < bytes.len()));
        }
    }
    if let Some(row) = CopiedRow::default().read(bytes, 2) {
        assert_eq!(row.cells.len(), 2);
    }
    let text = String::from_utf8_lossy(bytes);
    let decimal = Kind::Decimal { precision: None, scale: 2, is_avro: false };
    let always_json = [
        Kind::Text { name: None },
        Kind::Bytes,
        Kind::Date,
        Kind::Time { is_millis: true },
        Kind::Timestamp { is_millis: false },
        Kind::ZonedTimestamp { digits: 6 },
        Kind::ZonedTime { keeps_offset: true },
        Kind::ZonedTime { keeps_offset: false },
        Kind::Money { scale: 2, number: Box::new(decimal) },
        Kind::VariableDecimal,
        Kind::Microseconds,
        Kind::Bits { length: 3 },
    ];
    for kind in always_json {
        let mut json = Vec::new();
        if kind.write(&text, &mut json).is_some() {
            assert!(serde_json::from_slice::<serde_json::Value>(&json).is_ok(), "{kind:?} of {text:?}");
        }
    }
    // These trust PostgreSQL to print numbers and balanced braces.
    Kind::Array { element: Box::new(Kind::Point), delimiter: b',' }.write(&text, &mut Vec::new());
}

#[cfg(test)]
mod tests {
    use flowstone_basics::random::Random;

    #[test]
    fn corpus_and_damaged_copies_of_it_cause_no_panic() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fuzz/corpus/capture");
        let files = std::fs::read_dir(folder).unwrap();
        let mut seeds = Vec::from_iter(files.map(|file| std::fs::read(file.unwrap().path()).unwrap()));
        seeds.sort();
        seeds.iter().for_each(|seed| super::capture(seed));
        let mut random = Random::from_seed(1);
        for _ in 0..5000 {
            let mut bytes = random.pick(&seeds).unwrap().clone();
            for _ in 0..=random.below(3) {
                let (at, other) = (random.index(bytes.len()), random.pick(&seeds).unwrap());
                match random.below(3) {
                    0 => bytes[at] = random.one_of(other),
                    1 => bytes.insert(at, random.bits() as u8),
                    _ => bytes.truncate(at + 1),
                }
            }
            super::capture(&bytes);
        }
    }
}
