//! Turns a value in JSON into the text that PostgreSQL reads for its column. PostgreSQL judges that text.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use flowstone_postgres::push_copy_text;

use super::json::{self, Fields};
use super::table::{Column, Kind};
use super::units::{Stated, Types, Unit, Units};

const DIMENSIONS_MAX: usize = 6;
const DAY_MICROS: i128 = 86_400_000_000;
/// The Julian day of 1970-01-01. PostgreSQL reads such days, so no calendar is needed here.
const EPOCH_DAY: i128 = 2_440_588;
/// The years 1990 to 2099. No number is in them with two different units.
const RECENT_MICROS: Range<i128> = 631_152_000_000_000..4_102_444_800_000_000;
/// The years 1 to 9999, in days.
const USUAL_DAYS: Range<i128> = -719_162..2_932_897;
/// Bounds the work on a number in base64, which is quadratic.
const DECIMAL_BYTES_MAX: usize = 8192;

/// What is known about the record that a value is in.
#[derive(Clone, Copy)]
pub(super) struct Form<'a> {
    pub(super) is_envelope: bool,
    /// `None` without a schema.
    pub(super) units: Option<&'a Units>,
    pub(super) stated: &'a Stated,
}

/// Appends the value as a cell of `COPY`.
#[inline]
pub(super) fn push(out: &mut Vec<u8>, json: &str, column: &Column, form: Form<'_>) -> Result<(), String> {
    if json == "null" {
        out.extend_from_slice(b"\\N");
        return Ok(());
    }
    let text = match json.as_bytes()[0] {
        b'[' if column.is_array => array(json, column, form, 1).map(Cow::Owned),
        b'"' if column.is_array => json::string(json),
        _ => scalar(json, column, form),
    };
    push_copy_text(out, text.map_err(|why| format!("its field `{}` is wrong: {why}", column.name))?.as_bytes());
    Ok(())
}

/// Appends bytes as a cell of `COPY`.
pub(super) fn push_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    match bytes {
        Some(bytes) => push_copy_text(out, hex(bytes).as_bytes()),
        None => out.extend_from_slice(b"\\N"),
    }
}

fn scalar<'a>(json: &'a str, column: &Column, form: Form<'_>) -> Result<Cow<'a, str>, String> {
    Ok(Cow::Owned(match (column.kind, json.as_bytes()[0]) {
        // An envelope has a document as a string. A plain row has it as it is.
        (Kind::Json, _) if !form.is_envelope => return Ok(json.into()),
        (Kind::Bytes, b'"') => hex(&base64(json)?),
        (Kind::Bits | Kind::VaryingBits, b't' | b'f') => u8::from(json == "true").to_string(),
        // Debezium has no bytes for bits that are all 0. Only a `varbit` can be empty.
        (Kind::Bits, b'"') if form.is_envelope && json == r#""""# => bits(&[], column.modifier),
        (Kind::Bits | Kind::VaryingBits, b'"') if form.is_envelope && !is_bit_string(json) => {
            bits(&base64(json)?, column.modifier)
        }
        (Kind::Number | Kind::Numeric | Kind::Other, b'"') if let Some(scale) = scale_of(json, column, form)? => {
            decimal(&base64(json)?, scale)?
        }
        (Kind::Numeric, b'{') => {
            let [value, scale] = members(json, ["value", "scale"])?;
            decimal(&base64(value)?, scale.parse().map_err(|_| "the scale is no whole number")?)?
        }
        (Kind::Point, b'{') => {
            let [x, y] = members(json, ["x", "y"])?;
            format!("({},{})", x.trim_matches('"'), y.trim_matches('"'))
        }
        (Kind::Hstore, b'{') => hstore(json)?,
        (Kind::Hstore, b'"') if json.starts_with("\"{") => hstore(&json::string(json)?)?,
        // Protobuf has its long numbers as strings.
        (Kind::Date | Kind::Interval | Kind::Time | Kind::Timestamp, first @ (b'"' | b'-' | b'0'..=b'9'))
            if first != b'"' || is_digits(json) =>
        {
            let digits = json.trim_matches('"');
            // The microseconds of PostgreSQL's last years do not fit into 64 bits.
            let number: i128 = digits.parse().map_err(|_| "a time is a text, or a whole number")?;
            match unit_of(number, column, form)? {
                Unit::Text => return Ok(digits.into()),
                unit => time(number, column.kind, unit)?,
            }
        }
        (Kind::Date | Kind::Timestamp, b'"') => return json::string(json).map(with_era),
        (_, b'"') => return json::string(json),
        _ => return Ok(json.into()),
    }))
}

fn array(json: &str, column: &Column, form: Form<'_>, dimension: usize) -> Result<String, String> {
    if dimension > DIMENSIONS_MAX {
        return Err(format!("an array has at most {DIMENSIONS_MAX} dimensions"));
    }
    let is_document = column.kind == Kind::Json && !form.is_envelope;
    let element = |json: &str| match json {
        "null" => Ok("NULL".to_owned()),
        _ if json.starts_with('[') && !is_document => array(json, column, form, dimension + 1),
        _ => scalar(json, column, form).map(|text| quoted(&text)),
    };
    let elements = json::elements(json)?.into_iter().map(element).collect::<Result<Vec<_>, _>>()?;
    Ok(format!("{{{}}}", elements.join(if column.kind == Kind::Box { ";" } else { "," })))
}

fn hstore(json: &str) -> Result<String, String> {
    let mut pairs = Vec::new();
    for (name, value) in Fields::parse(json)?.0 {
        let value = match value {
            "null" => "NULL".to_owned(),
            _ if value.starts_with('"') => quoted(&json::string(value)?),
            _ => quoted(value),
        };
        pairs.push(format!("{}=>{value}", quoted(&name)));
    }
    Ok(pairs.join(","))
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

fn members<'a>(json: &'a str, names: [&str; 2]) -> Result<[&'a str; 2], String> {
    let fields = Fields::parse(json)?;
    let [first, second] = names.map(|name| fields.present(name).ok_or_else(|| format!("it lacks `{name}`")));
    Ok([first?, second?])
}

/// Returns the scale of a string that is a decimal in base64. Fails if it may be one, as `"1234"` may, and nothing tells.
fn scale_of(json: &str, column: &Column, form: Form<'_>) -> Result<Option<i32>, String> {
    match (form.units.unwrap_or(&form.stated.units).get(&column.name), form.stated.types) {
        (Some(Unit::Scaled(scale)), _) => Ok(Some(*scale)),
        (Some(_), _) | (_, Some(Types::Exact)) => Ok(None),
        _ if form.units.is_some() || column.kind == Kind::Other => Ok(None),
        // Rows of other programs have long integers as strings.
        _ if column.kind == Kind::Number && !form.is_envelope => Ok(None),
        // The lowest 11 bits have the scale, with its sign.
        (_, Some(Types::Debezium)) if column.modifier >= 4 => Ok(Some(((column.modifier - 4) << 21) >> 21)),
        _ if json.len() % 4 != 2 || json == r#""Infinity""# || base64(json).is_err() => Ok(None),
        _ => Err(format!(
            "no schema tells digits from base64; in `[to]`, set `types = \"exact\"` for digits, `types = \"debezium\"` for \
             base64 with the scale that the column declares, or as in `units = {{ {:?} = \"base64 with scale 2\" }}`",
            column.name
        )),
    }
}

/// Returns the unit of a time that is a number. Fails if nothing tells it, or if the column's type tells an unlikely one.
fn unit_of(number: i128, column: &Column, form: Form<'_>) -> Result<Unit, String> {
    let named = form.units.and_then(|units| units.get(&column.name)).or_else(|| form.stated.units.get(&column.name));
    let units = || format!("the unit that it has, as in `units = {{ {:?} = \"milliseconds\" }}`", column.name);
    // Debezium chooses the unit by the precision of the source's column.
    let (assumed, others): (_, &[Unit]) = match (named, column.kind) {
        (Some(unit), _) => return Ok(*unit),
        (_, kind) if number == 0 || kind == Kind::Date && USUAL_DAYS.contains(&number) => return Ok(Unit::Days),
        _ if form.stated.types.is_none() => {
            return Err(format!(
                "no schema names the unit of the number; in `[to]`, set {}, or `types = \"debezium\"` if Debezium has \
                 written it and the table has the types of its source",
                units()
            ));
        }
        (_, Kind::Date) => return Ok(Unit::Days),
        (_, Kind::Interval) => return Ok(Unit::Micros),
        _ if (0..=3).contains(&column.modifier) => (Unit::Millis, &[Unit::Seconds, Unit::Micros, Unit::Nanos]),
        _ => (Unit::Micros, &[Unit::Millis, Unit::Nanos]),
    };
    let is_doubtful = match column.kind {
        Kind::Time => assumed == Unit::Micros && number <= DAY_MICROS / 1000,
        _ => others.iter().any(|unit| RECENT_MICROS.contains(&in_micros(number, *unit))),
    };
    match is_doubtful {
        true => {
            Err(format!("the source's column may have another precision than this one; in `[to]`, set {}", units()))
        }
        false => Ok(assumed),
    }
}

fn in_micros(number: i128, unit: Unit) -> i128 {
    match unit {
        Unit::Days => number.saturating_mul(DAY_MICROS),
        Unit::Seconds => number.saturating_mul(1_000_000),
        Unit::Millis => number.saturating_mul(1000),
        Unit::Nanos => number.div_euclid(1000),
        Unit::Micros | Unit::Scaled(_) | Unit::Text => number,
    }
}

fn time(number: i128, kind: Kind, unit: Unit) -> Result<String, String> {
    let micros = in_micros(number, unit);
    let clock = |micros: i128| {
        let seconds = micros / 1_000_000;
        format!("{:02}:{:02}:{:02}.{:06}", seconds / 3600, seconds / 60 % 60, seconds % 60, micros % 1_000_000)
    };
    let (day, rest) = (micros.div_euclid(DAY_MICROS) + EPOCH_DAY, micros.rem_euclid(DAY_MICROS));
    match (kind, unit, number) {
        // The first of each pair is Debezium's date, and the second a pipe's.
        (_, Unit::Days, 2_146_033_979 | 2_147_483_647) => Ok("infinity".to_owned()),
        (_, Unit::Days, -2_147_472_691 | -2_147_483_648) => Ok("-infinity".to_owned()),
        // The second is the limit of 64 bits, which Debezium's microseconds and a pipe's intervals have.
        (_, _, 9_223_372_036_825_200_000 | 9_223_372_036_854_775_807) => Ok("infinity".to_owned()),
        (_, _, -9_223_372_036_832_400_000 | -9_223_372_036_854_775_808) => Ok("-infinity".to_owned()),
        (Kind::Date, ..) if rest != 0 => Err("a date has no time of day".to_owned()),
        (Kind::Date, ..) if day >= 0 => Ok(format!("J{day}")),
        (Kind::Interval, ..) => Ok(format!("{micros} microseconds")),
        (Kind::Time, ..) if (0..=DAY_MICROS).contains(&micros) => Ok(clock(micros)),
        (Kind::Timestamp, ..) if day >= 0 => Ok(format!("J{day} {}", clock(rest))),
        _ => Err("the time is out of range".to_owned()),
    }
}

/// Rewrites a year of ISO 8601 that PostgreSQL does not read: one with a sign, or 0, which is 1 BC.
fn with_era(time: Cow<'_, str>) -> Cow<'_, str> {
    let rewritten = || {
        let (year, rest) = time.split_at(1 + time.get(1..)?.find('-')?);
        match year.parse::<i32>().ok()? {
            year @ ..=0 => Some(format!("{:04}{rest} BC", 1 - i64::from(year))),
            year => Some(format!("{year:04}{rest}")),
        }
    };
    let is_odd = time.starts_with(['+', '-']) || time.starts_with("0000-");
    is_odd.then(rewritten).flatten().map_or(time, Cow::Owned)
}

fn base64(json: &str) -> Result<Vec<u8>, String> {
    let text = if json.starts_with('"') { json::string(json)? } else { "?".into() };
    BASE64.decode(text.as_bytes()).map_err(|_| "it is not base64".to_owned())
}

/// Returns whether a string has only a whole number.
fn is_digits(json: &str) -> bool {
    let digits = json[1..json.len() - 1].trim_start_matches('-');
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

pub(super) fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    "\\x".chars().chain(digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)]))).collect()
}

fn is_bit_string(json: &str) -> bool {
    json.bytes().all(|byte| matches!(byte, b'0' | b'1' | b'"'))
}

/// Debezium has the bits as a number, with its lowest byte first.
fn bits(bytes: &[u8], length: i32) -> String {
    let digits = bytes.iter().rev().fold(String::new(), |mut digits, byte| {
        write!(digits, "{byte:08b}").expect("writing to memory cannot fail");
        digits
    });
    let digits = digits.trim_start_matches('0');
    "0".repeat(usize::try_from(length).unwrap_or(1).saturating_sub(digits.len())) + digits
}

/// `bytes` are a whole number in two's complement, with the highest byte first.
fn decimal(bytes: &[u8], scale: i32) -> Result<String, String> {
    if bytes.len() > DECIMAL_BYTES_MAX {
        return Err("the number has too many digits".to_owned());
    }
    let is_negative = bytes.first().is_some_and(|first| *first >= 128);
    // The lowest decimal digit comes first.
    let mut digits = vec![0_u8];
    let mut multiply_add = |factor: u32, mut carry: u32| {
        for digit in &mut digits {
            carry += u32::from(*digit) * factor;
            (*digit, carry) = ((carry % 10) as u8, carry / 10);
        }
        while carry > 0 {
            digits.push((carry % 10) as u8);
            carry /= 10;
        }
    };
    bytes.iter().for_each(|byte| multiply_add(256, u32::from(if is_negative { !byte } else { *byte })));
    multiply_add(1, u32::from(is_negative));

    let mut text = String::from_iter(digits.iter().rev().map(|digit| char::from(b'0' + digit)));
    match usize::try_from(scale) {
        Ok(0) => {}
        Ok(places @ ..=16_383) => {
            text.insert_str(0, &"0".repeat((places + 1).saturating_sub(text.len())));
            text.insert(text.len() - places, '.');
        }
        _ => text += &format!("e{}", -i64::from(scale)),
    }
    Ok(if is_negative { format!("-{text}") } else { text })
}
