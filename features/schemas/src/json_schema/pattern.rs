//! Translates the regular expressions of ECMA-262, and compiles them. The crate `regex` runs most of them in linear
//! time, and [`Backtracking`] runs the rest.

use std::collections::HashMap;
use std::sync::Arc;

use regex::{Regex, RegexBuilder};

use super::backtracking::Backtracking;
use super::stop::Stop;
use crate::dialect::Strictness;

/// Maximum number of different patterns in a schema and its references.
const PATTERNS_MAX: usize = 1_000;
/// Maximum size of a pattern's text, in bytes.
const SOURCE_BYTES_MAX: usize = 16 << 10;
/// Size limits that are tried in turn. `regex` does not report the size of a compiled pattern, so the first limit
/// that suffices stands for it.
const COMPILED_BYTES: [usize; 5] = [16 << 10, 64 << 10, 256 << 10, 1 << 20, 4 << 20];
/// Maximum sum of the limits that a schema's patterns needed, in bytes.
const ALL_COMPILED_BYTES_MAX: usize = 32 << 20;
/// Bytes that each attempt adds to that sum for a `\p`, and for a class that ignores case. Expanding such a class can
/// take milliseconds, and happens before the limit on the size applies.
const SLOW_CLASS_BYTES: usize = 64 << 10;
/// Maximum sum of the estimated sizes of a schema's backtracking patterns, in bytes.
const ALL_BACKTRACKING_BYTES_MAX: usize = 32 << 20;
/// Maximum [`Pattern::width`] of a backtracking pattern.
const BACKTRACKING_WIDTH_MAX: usize = 200_000;
/// Width of a counted repetition above which a backtracking pattern runs it as a loop, and does not expand it.
const EXPANDED_WIDTH_MAX: usize = 64;

/// Closes the group around a repeated part. The empty look-ahead always matches. It keeps `fancy-regex` from passing the
/// repetition to `regex`, which would copy the part once for each count.
const LOOP_END: &str = "(?=))";
/// Names in `\p{...}` that only Java has. Schemas for Confluent's validator use them.
const JAVA_CLASSES: [(&str, &str); 5] =
    [("{Alnum}", "0-9A-Za-z"), ("{XDigit}", "0-9A-Fa-f"), ("{Blank}", r" \t"), ("{Graph}", "!-~"), ("{Print}", " -~")];
const WORD: &str = "0-9A-Za-z_";
const SPACE: &str = r"\t-\r \xA0\x{1680}\x{2000}-\x{200A}\x{2028}\x{2029}\x{202F}\x{205F}\x{3000}\x{FEFF}";

#[derive(Debug)]
pub(super) struct Pattern {
    pub(super) source: Box<str>,
    /// The error tells why the pattern cannot be run.
    engine: Result<Engine, String>,
    /// The pattern's length with its counts multiplied out, which estimates the work for each character of a text.
    width: usize,
}

#[derive(Debug)]
enum Engine {
    Linear(Regex),
    Backtracking(Box<Backtracking>),
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.source == other.source
    }
}

impl Pattern {
    /// Searches `text`. Before any work, it calls `spend` with the number of steps, and stops if that fails.
    pub(super) fn matches(&self, text: &str, spend: &mut dyn FnMut(usize) -> Result<(), Stop>) -> Result<bool, Stop> {
        match &self.engine {
            Ok(Engine::Linear(regex)) => {
                spend(text.len().saturating_mul(self.width.saturating_add(4)) / 16 + 1)?;
                Ok(regex.is_match(text))
            }
            Ok(Engine::Backtracking(engine)) => engine.matches(text, self.width, spend),
            Err(_) => spend(1).and(Err(Stop::Unusable)),
        }
    }

    /// Returns why the pattern cannot be run; `None` if it can.
    pub(super) fn fault(&self) -> Option<&str> {
        self.engine.as_ref().err().map(String::as_str)
    }
}

/// The patterns of one schema. Each is compiled once.
#[derive(Default)]
pub(super) struct Patterns {
    known: HashMap<String, Arc<Pattern>>,
    compiled_bytes: usize,
    backtracking_bytes: usize,
}

impl Patterns {
    /// Returns the compiled pattern. With `Strict`, fails if it is malformed or beyond a limit.
    pub(super) fn get(&mut self, source: &str, strictness: Strictness) -> Result<Arc<Pattern>, String> {
        if let Some(pattern) = self.known.get(source) {
            return Ok(Arc::clone(pattern));
        }
        let (translated, width) = translate(source, false);
        let engine = match self.compile(source, &translated) {
            Err(refusal) if strictness == Strictness::Strict => return Err(refusal),
            compiled => compiled.flatten(),
        };
        let pattern = Arc::new(Pattern { source: source.into(), engine, width });
        self.known.insert(source.to_owned(), Arc::clone(&pattern));
        Ok(pattern)
    }

    /// Chooses an engine. The outer error refuses a new schema. The inner one is only a warning, because other
    /// validators may run the pattern.
    fn compile(&mut self, source: &str, translated: &str) -> Result<Result<Engine, String>, String> {
        if self.known.len() >= PATTERNS_MAX {
            return Err(format!("the schema has more than {PATTERNS_MAX} different patterns"));
        } else if source.len() > SOURCE_BYTES_MAX {
            return Err(format!("the pattern has more than {SOURCE_BYTES_MAX} bytes"));
        }
        let has_flag_i = |group: &str| group.chars().take_while(char::is_ascii_alphabetic).any(|flag| flag == 'i');
        let ignores_case = translated.split("(?").skip(1).any(has_flag_i);
        let count = |text| translated.matches(text).count();
        let slow_classes = count(r"\p") + count(r"\P") + if ignores_case { count("[") } else { 0 };
        let (looped, width) = translate(source, true);
        let can_loop = looped.contains(LOOP_END) && width <= BACKTRACKING_WIDTH_MAX;
        // A few patterns such as `\p{L}{1,80}` would otherwise use up the memory of all others.
        if can_loop && self.compiled_bytes > ALL_COMPILED_BYTES_MAX / 2 {
            return Ok(self.backtracking(&looped, width, slow_classes));
        }
        let before = self.compiled_bytes;
        match self.linear(translated, slow_classes)? {
            Ok(regex) => Ok(Ok(Engine::Linear(regex))),
            Err(regex::Error::CompiledTooBig(_)) if can_loop => Ok(self.backtracking(&looped, width, slow_classes)),
            Err(regex::Error::CompiledTooBig(_)) => {
                Err("the pattern is too large; replace a long repetition such as `{1,9999}` with `maxLength`"
                    .to_owned())
            }
            Err(error) => {
                let error = error.to_string();
                let cause = error.rsplit("error: ").next().unwrap_or_default();
                let has = |words: &[&str]| words.iter().any(|it| cause.contains(it));
                if has(&["unclosed", "unopened", "repetition operator missing", "the start must be <="]) {
                    Err(format!("the pattern is invalid: {cause}"))
                } else if has(&["look-around", "backreferences"]) || source.contains(r"\k<") {
                    self.compiled_bytes = before;
                    Ok(self.backtracking(&looped, width, slow_classes))
                } else {
                    Ok(Err(cause.to_owned()))
                }
            }
        }
    }

    fn backtracking(&mut self, pattern: &str, width: usize, slow_classes: usize) -> Result<Engine, String> {
        // The estimate includes the copies that are compiled for higher limits.
        self.backtracking_bytes += (pattern.len() << 10) + 4 * slow_classes * SLOW_CLASS_BYTES;
        if self.backtracking_bytes > ALL_BACKTRACKING_BYTES_MAX {
            Err("the schema has too many patterns with look-around or large counts".to_owned())
        } else if width > BACKTRACKING_WIDTH_MAX {
            Err("its counts are too large".to_owned())
        } else {
            Backtracking::new(pattern).map(|it| Engine::Backtracking(Box::new(it)))
        }
    }

    /// Compiles a pattern with `regex`. The outer error means that the schema's patterns have used up their memory.
    fn linear(&mut self, translated: &str, slow_classes: usize) -> Result<Result<Regex, regex::Error>, String> {
        let mut before = self.compiled_bytes;
        for limit in COMPILED_BYTES {
            before += slow_classes * SLOW_CLASS_BYTES;
            self.compiled_bytes = before + limit;
            if self.compiled_bytes > ALL_COMPILED_BYTES_MAX {
                let mebibytes = ALL_COMPILED_BYTES_MAX >> 20;
                return Err(format!("the schema's patterns need more than {mebibytes} MiB; use fewer or simpler ones"));
            }
            match RegexBuilder::new(translated).size_limit(limit).dfa_size_limit(limit * 2).nest_limit(64).build() {
                Err(regex::Error::CompiledTooBig(_)) => {}
                built => return Ok(built),
            }
        }
        Ok(Err(regex::Error::CompiledTooBig(self.compiled_bytes - before)))
    }
}

/// Returns a pattern in the syntax of `regex`, or of `fancy-regex` if it `backtracks`, and its [`Pattern::width`].
fn translate(source: &str, backtracks: bool) -> (String, usize) {
    let mut out = String::new();
    let mut rest = source;
    // `width` is that of the current group, and `last` that of its last part, which begins at `last_start` in `out`.
    // `outer` has the width before each open group, and the start of that group.
    let (mut outer, mut width, mut last) = (Vec::new(), 0_usize, 0_usize);
    let (mut choices, mut last_start) = (0, 0);
    while let Some(next) = take(&mut rest) {
        choices += usize::from(matches!(next, '{' | '*' | '+' | '?' | '|'));
        if let Some((count, after)) = repetition(rest).filter(|_| next == '{') {
            let is_large = |part: &str| {
                last.saturating_mul(count) > EXPANDED_WIDTH_MAX || part.contains(r"\p") || part.contains(r"\P")
            };
            if backtracks && is_large(&out[last_start..]) {
                out.insert_str(last_start, "(?:");
                out.push_str(LOOP_END);
            }
            out.push('{');
            out.push_str(&rest[..rest.len() - after.len()]);
            rest = after;
            width = width.saturating_add(last.saturating_mul(count));
            continue;
        }
        last_start = out.len();
        match next {
            '\\' if backtracks && rest.starts_with(['b', 'B']) => {
                // The word boundary of `fancy-regex` takes all letters of Unicode for parts of a word.
                let (after_word, after_other) = if take(&mut rest) == Some('b') { ('!', '=') } else { ('=', '!') };
                out += &format!("(?:(?<=[{WORD}])(?{after_word}[{WORD}])|(?<![{WORD}])(?{after_other}[{WORD}]))");
            }
            '\\' => out.push_str(&escape(&mut rest, false)),
            '[' => class(&mut rest, &mut out),
            '.' => out.push_str(r"[^\n\r\x{2028}\x{2029}]"),
            '{' | '}' | ']' => out.extend(['\\', next]),
            _ => out.push(next),
        }
        last = 1;
        if next == '(' {
            outer.push((std::mem::take(&mut width), last_start));
        } else if next == ')' {
            last = width;
            (width, last_start) = outer.pop().unwrap_or_default();
        }
        width = width.saturating_add(last);
    }
    // An anchored pattern with a single choice, such as `^[a-z]{1,9999}$`, has one active state whatever its count is.
    (out, if !backtracks && source.starts_with('^') && choices <= 1 { width.min(source.len()) } else { width })
}

fn take(rest: &mut &str) -> Option<char> {
    let next = rest.chars().next()?;
    *rest = &rest[next.len_utf8()..];
    Some(next)
}

/// Returns the larger count of `N}`, `N,}` or `N,M}` at the start of `rest`, and what follows.
fn repetition(rest: &str) -> Option<(usize, &str)> {
    let (counts, after) = rest.split_at(rest.find(|it: char| !it.is_ascii_digit() && it != ',')?);
    let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
    let min = min.parse().ok()?;
    Some((if max.is_empty() { min } else { max.parse().ok()? }, after.strip_prefix('}')?))
}

/// Translates what follows `[`. In ECMA-262, classes do not nest and have no operators.
fn class(rest: &mut &str, out: &mut String) {
    for (special, meaning) in [("]", r"[^\x00-\x{10FFFF}]"), ("^]", r"[\x00-\x{10FFFF}]")] {
        if let Some(after) = rest.strip_prefix(special) {
            *rest = after;
            return out.push_str(meaning);
        }
    }
    out.push('[');
    if rest.starts_with('^') {
        out.extend(take(rest));
    }
    let member = |rest: &mut &str| match take(rest) {
        Some('\\') => escape(rest, true),
        other => other.map(literal).unwrap_or_default(),
    };
    let is_set = |member: &str| ["[", r"\p", r"\P"].iter().any(|start| member.starts_with(start));
    while !rest.is_empty() && !rest.starts_with(']') {
        let from = member(rest);
        out.push_str(&from);
        if let Some(after) = rest.strip_prefix('-').filter(|after| !after.starts_with(']')) {
            *rest = after;
            let to = member(rest);
            out.push_str(if is_set(&from) || is_set(&to) { r"\-" } else { "-" });
            out.push_str(&to);
        }
    }
    out.extend(take(rest));
}

/// Translates what follows a backslash.
fn escape(rest: &mut &str, is_in_class: bool) -> String {
    let Some(next) = take(rest) else { return "(".to_owned() };
    let not = if next.is_ascii_uppercase() { "^" } else { "" };
    match next {
        'd' | 'D' => format!("[{not}0-9]"),
        'w' | 'W' => format!("[{not}{WORD}]"),
        's' | 'S' => format!("[{not}{SPACE}]"),
        'b' if is_in_class => r"\x08".to_owned(),
        'b' | 'B' => format!(r"(?-u:\{next})"),
        '0' if !rest.starts_with(|it: char| it.is_ascii_digit()) => r"\x00".to_owned(),
        'c' if rest.starts_with(|it: char| it.is_ascii_alphabetic()) => {
            format!(r"\x{:02X}", take(rest).map_or(0, u32::from) % 32)
        }
        'p' | 'P' | 'u' | 'x' if rest.starts_with('{') => {
            let (name, after) = rest.split_at(rest.find('}').map_or(rest.len(), |at| at + 1));
            *rest = after;
            match JAVA_CLASSES.iter().find(|it| it.0 == name) {
                Some((_, members)) => format!("[{not}{members}]"),
                None => format!(r"\{next}{name}"),
            }
        }
        'u' | 'x' => match code(rest, if next == 'u' { 4 } else { 2 }) {
            Some(code) => format!(r"\x{{{code:X}}}"),
            None => next.to_string(),
        },
        _ if next.is_ascii_alphanumeric() => format!(r"\{next}"),
        _ => literal(next),
    }
}

/// Takes a code of `digits` hexadecimal digits, and the second half of a surrogate pair.
fn code(rest: &mut &str, digits: usize) -> Option<u32> {
    let hex = |text: &str| text.get(..digits)?.chars().try_fold(0, |sum, digit| Some(sum * 16 + digit.to_digit(16)?));
    let first = hex(rest)?;
    *rest = &rest[digits..];
    match (first, rest.strip_prefix(r"\u").and_then(hex)) {
        (0xD800..0xDC00, Some(second @ 0xDC00..0xE000)) => {
            *rest = &rest[6..];
            Some(0x10000 + ((first - 0xD800) << 10) + (second - 0xDC00))
        }
        _ => Some(first),
    }
}

fn literal(character: char) -> String {
    regex::escape(character.encode_utf8(&mut [0; 4]))
}
