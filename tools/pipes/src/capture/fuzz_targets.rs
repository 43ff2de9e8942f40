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

    const SEEDS: [&[u8]; 10] = [
        b"U\0\0\0\x01O\0\x02t\0\0\0\x011nN\0\x02ut\0\0\0\x02ab",
        b"R\0\0\0\x01public\0t\0d\0\x01\x01id\0\0\0\0\x17\xff\xff\xff\xff",
        b"T\0\0\0\x01\0\0\0\0\x01",
        b"a\\tb\t\\N\n",
        b"0044-03-15 03:04:05.678+00 BC",
        b"03:04:05.5-01:30",
        b"P1Y-2M3DT4H5M-6.5S",
        b"{{\"(1,2)\",NULL}}",
        b"-1234.50",
        b"\\x00ff",
    ];

    #[test]
    fn damaged_input_is_refused_without_a_panic() {
        let mut random = Random::from_seed(1);
        for _ in 0..5000 {
            let mut bytes = random.one_of(&SEEDS).to_vec();
            for _ in 0..random.below(4) {
                let (at, other) = (random.index(bytes.len()), random.one_of(&SEEDS));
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
