//! `LIKE` and regular expressions. They are compiled once, and mean what they mean in DuckDB's library, RE2.

use std::iter::Peekable;
use std::str::Chars;
use std::sync::Arc;

use regex::{Regex, RegexBuilder};

use crate::value::datum::Fault;

/// Most bytes of a compiled pattern.
const PROGRAM_BYTES_MAX: usize = 1 << 20;
/// RE2's limit for a counted repetition.
const REPEATS_MAX: u32 = 1000;

/// Its copies share one cache. A plan can have thousands of them.
#[derive(Clone, Debug)]
pub(crate) struct Pattern(Arc<Regex>);

/// What `regexp_replace` puts in the place of a match.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Replacement {
    /// Each text is followed by a group of the match, if there is a number.
    parts: Arc<[(String, Option<usize>)]>,
    is_global: bool,
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.as_str() == other.0.as_str()
    }
}

impl Pattern {
    pub(crate) fn like(pattern: &str, escape: Option<char>) -> Result<Self, String> {
        let (mut regex, mut letters) = (String::from(r"(?s)\A"), pattern.chars());
        while let Some(letter) = letters.next() {
            match letter {
                _ if Some(letter) == escape => regex += &literal(letters.next().ok_or("it ends with its escape")?),
                '%' => regex += ".*",
                '_' => regex += ".",
                _ => regex += &literal(letter),
            }
        }
        Self::compile(&(regex + r"\z"))
    }

    pub(crate) fn regex(pattern: &str, ignores_case: bool) -> Result<Self, String> {
        let (mut regex, mut letters) =
            (String::from(if ignores_case { "(?i)" } else { "" }), pattern.chars().peekable());
        let mut is_repeated = false;
        while let Some(letter) = letters.next() {
            let is_repetition = matches!(letter, '*' | '+' | '?' | '{');
            if is_repetition && is_repeated {
                return Err("a repetition follows another; put the first in `(?:...)`".to_owned());
            }
            match letter {
                '\\' => regex += &escape(&mut letters, false)?,
                '[' => regex += &class(&mut letters)?,
                '{' => regex += &counts(&mut letters)?,
                '(' if letters.next_if_eq(&'?').is_some() => regex += &group(&mut letters)?,
                _ => regex.push(letter),
            }
            is_repeated = is_repetition;
            regex.extend(letters.next_if(|next| is_repetition && *next == '?'));
        }
        Self::compile(&regex)
    }

    fn compile(regex: &str) -> Result<Self, String> {
        let compiled = RegexBuilder::new(regex).size_limit(PROGRAM_BYTES_MAX).build();
        let reason = |error: regex::Error| error.to_string().lines().last().unwrap_or_default().replace("error: ", "");
        compiled.map(Arc::new).map(Self).map_err(reason)
    }

    /// Returns the number of groups, without the whole match.
    pub(crate) fn groups(&self) -> usize {
        self.0.captures_len() - 1
    }

    pub(super) fn is_in(&self, text: &str) -> bool {
        self.0.is_match(text)
    }

    /// Returns a group of each match. Unlike in `regex`, an empty match may follow another match directly.
    pub(super) fn extract<'a>(&self, text: &'a str, group: usize) -> impl Iterator<Item = Option<&'a str>> {
        let (mut from, mut groups) = (0, self.0.capture_locations());
        std::iter::from_fn(move || {
            text.get(from..)?;
            let end = self.0.captures_read_at(&mut groups, text, from)?.end();
            from = if end > from { end } else { from + text[from..].chars().next().map_or(1, char::len_utf8) };
            Some(groups.get(group).map(|(start, end)| &text[start..end]))
        })
    }

    /// Passes the parts of the text with its replacements to `push`.
    pub(super) fn rewrite(
        &self,
        text: &str,
        Replacement { parts, is_global }: &Replacement,
        mut push: impl FnMut(&str) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let mut from = 0;
        for groups in self.0.captures_iter(text).take(if *is_global { usize::MAX } else { 1 }) {
            let found = groups.get_match();
            push(&text[from..found.start()])?;
            for (part, group) in parts.iter() {
                push(part)?;
                push(group.and_then(|group| groups.get(group)).map_or("", |group| group.as_str()))?;
            }
            from = found.end();
        }
        push(&text[from..])
    }
}

impl Replacement {
    pub(crate) fn new(text: &str, pattern: &Pattern, is_global: bool) -> Result<Self, String> {
        let (mut parts, mut part, mut letters) = (Vec::new(), String::new(), text.chars());
        while let Some(letter) = letters.next() {
            if letter != '\\' || letters.as_str().starts_with('\\') {
                part.extend(if letter == '\\' { letters.next() } else { Some(letter) });
                continue;
            }
            let group = letters.next().and_then(|digit| digit.to_digit(10)).map(|group| group as usize);
            let group = group.filter(|group| *group <= pattern.groups());
            let group =
                group.ok_or("after a backslash, write the number of one of the groups, or another backslash")?;
            parts.push((std::mem::take(&mut part), Some(group)));
        }
        parts.push((part, None));
        Ok(Self { parts: parts.into(), is_global })
    }
}

fn literal(letter: char) -> String {
    regex::escape(letter.encode_utf8(&mut [0; 4]))
}

/// Returns the letters up to `end`, and passes over that.
fn until(letters: &mut Peekable<Chars<'_>>, end: char) -> Result<String, String> {
    let text = std::iter::from_fn(|| letters.next_if(|letter| *letter != end)).collect();
    letters.next().map(|_| text).ok_or_else(|| format!("a `{end}` is missing"))
}

/// Translates what follows a backslash. In RE2, the classes of digits, words and spaces have only ASCII.
fn escape(letters: &mut Peekable<Chars<'_>>, is_in_class: bool) -> Result<String, String> {
    let letter = letters.next().ok_or("it ends with a backslash")?;
    let not = if letter.is_ascii_uppercase() { "^" } else { "" };
    Ok(match letter {
        'd' | 'D' => format!("[{not}0-9]"),
        'w' | 'W' => format!("[{not}0-9A-Za-z_]"),
        's' | 'S' => format!(r"[{not}\t\n\f\r ]"),
        'b' if !is_in_class => r"(?-u:\b)".to_owned(),
        'A' | 'z' | 'a' | 'f' | 'n' | 'r' | 't' | 'v' => format!("\\{letter}"),
        'x' | 'p' | 'P' if letters.next_if_eq(&'{').is_some() => format!("\\{letter}{{{}}}", until(letters, '}')?),
        'x' | 'p' | 'P' => format!("\\{letter}"),
        _ if letter.is_ascii_punctuation() || letter == ' ' => literal(letter),
        _ => return Err(format!("`\\{letter}` is not supported")),
    })
}

/// Translates what follows a `[`. In RE2, classes have no classes inside, and no operators.
fn class(letters: &mut Peekable<Chars<'_>>) -> Result<String, String> {
    let mut class = String::from(if letters.next_if_eq(&'^').is_some() { "[^" } else { "[" });
    let mut is_first = true;
    loop {
        match letters.next().ok_or("a `]` is missing")? {
            ']' if !is_first => return Ok(class + "]"),
            '\\' => class += &escape(letters, true)?,
            '[' if letters.peek() == Some(&':') => class += &format!("[{}]", until(letters, ']')?),
            '-' if letters.peek() == Some(&'-') => return Err(r"write `\-` for a hyphen in a class".to_owned()),
            '-' => class.push('-'),
            letter => class += &literal(letter),
        }
        is_first = false;
    }
}

/// Checks what follows a `{`.
fn counts(letters: &mut Peekable<Chars<'_>>) -> Result<String, String> {
    let counts = until(letters, '}')?;
    let is_count =
        |text: &str| text.parse::<u32>().is_ok_and(|count| count <= REPEATS_MAX && count.to_string() == text);
    let (least, most) = counts.split_once(',').unwrap_or((&counts, ""));
    if is_count(least) && (most.is_empty() || is_count(most)) {
        return Ok(format!("{{{counts}}}"));
    }
    Err(format!("`{{` must begin counts up to {REPEATS_MAX}, as in `{{2,5}}`; write `\\{{` for the character"))
}

/// Checks what follows a `(?`.
fn group(letters: &mut Peekable<Chars<'_>>) -> Result<String, String> {
    let flags: String = std::iter::from_fn(|| letters.next_if(|letter| "ims-".contains(*letter))).collect();
    match letters.next() {
        Some(end @ (':' | ')')) => Ok(format!("(?{flags}{end}")),
        Some('P') if flags.is_empty() => Ok("(?P".to_owned()),
        _ => Err("after `(?`, only `:`, `P<name>` and the flags i, m and s are supported".to_owned()),
    }
}
