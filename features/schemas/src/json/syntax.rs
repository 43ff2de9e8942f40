//! Checks the syntax of JSON and finds the ends of its values, in one pass and without allocating.
//!
//! It accepts what `serde_json` accepts for a value that it ignores. So strings need not be UTF-8, and may have half of
//! a surrogate pair. That library gives no positions of members, so finding them takes it a second pass.

use serde::de::IgnoredAny;

use crate::limits::LEVELS_MAX;

/// The offset of a fault, and what it is.
pub(crate) type Malformed = (usize, &'static str);

/// The place of a string in a text, with its quotes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quoted {
    pub(crate) start: usize,
    pub(crate) end: usize,
    pub(crate) has_escapes: bool,
}

/// The name of an object's member.
#[derive(Clone, Copy, Debug)]
pub struct Name<'a> {
    /// As it was written, with its quotes.
    pub json: &'a [u8],
    /// The text between the quotes, unless that has escapes.
    pub plain: Option<&'a [u8]>,
}

/// A fault whose place and cause nobody asks for. Unlike [`Malformed`], it is returned in a register.
struct Invalid;

impl From<Malformed> for Invalid {
    #[inline]
    fn from(_: Malformed) -> Self {
        Self
    }
}

/// Returns whether `text` is one value, with or without white space around it.
pub fn is_valid(text: &[u8]) -> bool {
    value_end(text, skip_space(text, 0)).is_some_and(|end| skip_space(text, end) == text.len())
}

/// Returns the offset after the value that begins at `start`; `None` if none does.
#[inline]
pub fn value_end(text: &[u8], start: usize) -> Option<usize> {
    skip_value(text, start, LEVELS_MAX).ok()
}

/// Returns whether `text` is one object. Meanwhile, calls `each` with the name and the text of its members.
#[inline]
pub fn each_member<'a>(text: &'a [u8], mut each: impl FnMut(Name<'a>, &'a [u8])) -> bool {
    let start = skip_space(text, 0);
    if text.get(start) != Some(&b'{') {
        return false;
    }
    let end = walk(text, start, |name, at| {
        let end = skip_value(text, at, LEVELS_MAX)?;
        if let Some(name) = name {
            let plain = (!name.has_escapes).then(|| &text[name.start + 1..name.end - 1]);
            each(Name { json: &text[name.start..name.end], plain }, &text[at..end]);
        }
        Ok::<_, Invalid>(end)
    });
    end.is_ok_and(|end| skip_space(text, end) == text.len())
}

#[inline(always)]
fn skip_value(text: &[u8], start: usize, levels_left: usize) -> Result<usize, Invalid> {
    Ok(match text.get(start) {
        Some(b'"') => string(text, start)?.end,
        Some(b'-' | b'0'..=b'9') => number(text, start)?.1,
        Some(b'{' | b'[') => skip_container(text, start, levels_left)?,
        _ => word(text, start)?,
    })
}

fn skip_container(text: &[u8], start: usize, levels_left: usize) -> Result<usize, Invalid> {
    match levels_left.checked_sub(1) {
        Some(levels_left) => walk(text, start, |_, at| skip_value(text, at, levels_left)),
        None => skip_deep(text, start),
    }
}

/// Skips a value of any depth. The library does not recurse.
#[cold]
fn skip_deep(text: &[u8], start: usize) -> Result<usize, Invalid> {
    let mut values = serde_json::Deserializer::from_slice(&text[start..]).into_iter::<IgnoredAny>();
    values.next().and_then(Result::ok).map(|_| start + values.byte_offset()).ok_or(Invalid)
}

/// Passes the array or object at `start`, and returns the offset after it. `each` gets the offset of each value, in an
/// object with its name, and returns the offset after that value.
#[inline(always)]
pub(crate) fn walk<E: From<Malformed>>(
    text: &[u8],
    start: usize,
    mut each: impl FnMut(Option<Quoted>, usize) -> Result<usize, E>,
) -> Result<usize, E> {
    let is_object = text[start] == b'{';
    let (close, expected) = if is_object { (b'}', "expected `,` or `}`") } else { (b']', "expected `,` or `]`") };
    let mut at = skip_space(text, start + 1);
    if text.get(at) == Some(&close) {
        return Ok(at + 1);
    }
    loop {
        let mut name = None;
        if is_object {
            if text.get(at) != Some(&b'"') {
                return Err((at, "expected a name in double quotes").into());
            }
            at = name.insert(string(text, at)?).end;
            at = after(b':', text, at).map_err(|at| (at, "expected `:`"))?;
        }
        at = match after(b',', text, each(name, at)?) {
            Ok(next) => next,
            Err(at) if text.get(at) == Some(&close) => return Ok(at + 1),
            Err(at) => return Err((at, expected).into()),
        };
    }
}

/// Skips `sign` and the white space around it. If another byte is in its place, fails with the offset of that.
#[inline(always)]
fn after(sign: u8, text: &[u8], mut at: usize) -> Result<usize, usize> {
    if text.get(at) != Some(&sign) {
        at = skip_space(text, at);
        if text.get(at) != Some(&sign) {
            return Err(at);
        }
    }
    Ok(skip_space(text, at + 1))
}

/// Passes the string whose quote is at `start`.
#[inline(always)]
pub(crate) fn string(text: &[u8], start: usize) -> Result<Quoted, Malformed> {
    let at = skip_plain(text, start + 1);
    match text.get(at) {
        Some(b'"') => Ok(Quoted { start, end: at + 1, has_escapes: false }),
        _ => escaped_end(text, at).map(|end| Quoted { start, end, has_escapes: true }),
    }
}

/// Returns the offset after a string that has an escape or a fault at `at`.
fn escaped_end(text: &[u8], mut at: usize) -> Result<usize, Malformed> {
    loop {
        at += match &text[at..] {
            [b'"', ..] => return Ok(at + 1),
            [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
            [b'\\', b'u', a, b, c, d, ..] if [a, b, c, d].iter().all(|digit| digit.is_ascii_hexdigit()) => 6,
            [b'\\', ..] => return Err((at, "invalid escape")),
            [] => return Err((at, "expected the end of the string")),
            _ => return Err((at, "a control character must be escaped")),
        };
        at = skip_plain(text, at);
    }
}

/// Returns the offsets after the whole part of the number at `start`, and after all of it.
#[inline(always)]
pub(crate) fn number(text: &[u8], start: usize) -> Result<(usize, usize), Malformed> {
    let digits = |start: usize| {
        let mut at = start;
        while text.get(at).is_some_and(u8::is_ascii_digit) {
            at += 1;
        }
        if at == start { Err((at, "expected a digit")) } else { Ok(at) }
    };
    let first = start + usize::from(text[start] == b'-');
    let whole_end = if text.get(first) == Some(&b'0') { first + 1 } else { digits(first)? };
    let mut end = if text.get(whole_end) == Some(&b'.') { digits(whole_end + 1)? } else { whole_end };
    if matches!(text.get(end), Some(b'e' | b'E')) {
        end = digits(end + 1 + usize::from(matches!(text.get(end + 1), Some(b'+' | b'-'))))?;
    }
    Ok((whole_end, end))
}

/// Returns the offset after the `true`, `false` or `null` at `start`.
#[inline(always)]
pub(crate) fn word(text: &[u8], start: usize) -> Result<usize, Malformed> {
    match text.get(start..).unwrap_or_default() {
        [b't', b'r', b'u', b'e', ..] | [b'n', b'u', b'l', b'l', ..] => Ok(start + 4),
        [b'f', b'a', b'l', b's', b'e', ..] => Ok(start + 5),
        _ => Err((start, "expected a value")),
    }
}

#[inline(always)]
pub(crate) fn skip_space(text: &[u8], mut at: usize) -> usize {
    // The first comparison decides for all bytes but white space and control characters.
    while text.get(at).is_some_and(|byte| *byte <= b' ' && matches!(byte, b' ' | b'\n' | b'\r' | b'\t')) {
        at += 1;
    }
    at
}

/// Returns the offset of the next quote, backslash or control character, or the end.
#[inline(always)]
pub(crate) fn skip_plain(text: &[u8], mut at: usize) -> usize {
    const ONES: u64 = u64::MAX / 255;
    // Sets the high bit of the first byte that is below `limit`, and of no byte before that one.
    let below = |word: u64, limit: u64| word.wrapping_sub(ONES * limit) & !word & (ONES << 7);
    while let Some(chunk) = text.get(at..).and_then(<[u8]>::first_chunk) {
        let word = u64::from_le_bytes(*chunk);
        // With bit 1 flipped, a quote is 0x20, and control characters are still below that.
        let found = below(word ^ (ONES * 0x02), 0x21) | below(word ^ (ONES * 0x5c), 1);
        if found != 0 {
            return at + found.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    while text.get(at).is_some_and(|byte| !matches!(byte, b'"' | b'\\' | ..0x20)) {
        at += 1;
    }
    at
}

#[cfg(test)]
mod tests {
    use flowstone_basics::random::Random;

    use super::*;

    #[test]
    fn verdicts_and_members_are_those_of_serde_json() {
        let deep = format!("{}1{}", "[{\"a\":".repeat(40), "}]".repeat(40));
        let texts = [
            r#" {"a": [1, -0.5e+3, 0, true, false, null, {}, []], "b\n\u00e9": {"c": "a long text with \" in it"}} "#,
            r#"["\ud800", 10E2, " !#$ []"]"#,
            &deep,
        ];
        let (mut random, mut verdicts) = (Random::from_seed(1), [0, 0]);
        for round in 0..20_000 {
            let mut text = texts[round % texts.len()].as_bytes().to_vec();
            for _ in 0..random.index(3) {
                let (at, signs) = (random.index(text.len()), b"{}[]\",:\\ \t\x0c01-+.eEu/tn\0\x1f\x7f\xff");
                match random.index(4) {
                    0 => _ = text.remove(at),
                    1 => text[at] = random.bits() as u8,
                    _ => text.insert(at, signs[random.index(signs.len())]),
                }
            }
            let is_json = serde_json::from_slice::<IgnoredAny>(&text).is_ok();
            verdicts[usize::from(is_json)] += 1;
            assert_eq!(is_valid(&text), is_json, "{}", text.escape_ascii());

            let mut members = Vec::new();
            let is_object = each_member(&text, |name, json| members.push([name.json, json].join(&b':')));
            assert_eq!(is_object, is_json && text.trim_ascii_start().starts_with(b"{"), "{}", text.escape_ascii());
            if is_object {
                let value = |text: &[u8]| serde_json::from_slice::<serde_json::Value>(text).ok();
                assert_eq!(value(&[&b"{"[..], &members.join(&b','), b"}"].concat()), value(&text));
            }
        }
        assert!(verdicts[0] > 2_000 && verdicts[1] > 2_000, "{verdicts:?}");
    }
}
