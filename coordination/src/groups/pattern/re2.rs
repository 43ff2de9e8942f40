//! Translates a regular expression from the syntax of RE2/J, which Kafka's brokers use, to that of the crate `regex`.
//!
//! The two agree on common patterns. They differ in `\Q…\E`, octal escapes, a literal `{`, `\<`, the meaning of `[`,
//! `&&` and `--` in a class, and in `\w`, `\d`, `\s` and `\b`, which cover only ASCII in RE2. The translation keeps which
//! whole strings match. It drops what cannot change that: captures and laziness.

use std::collections::HashSet;

/// Largest count in a repetition such as `a{3,5}`, as in RE2.
const COUNT_MAX: u32 = 1000;
/// Maximum number of Unicode classes and ranges beyond ASCII in a pattern. Each can take a millisecond to compile.
const WIDE_MAX: usize = 64;
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space", "upper", "word",
    "xdigit",
];

/// Characters that occur in the strings to be matched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alphabet {
    /// Classes are cut down to ASCII, which keeps a repeated `\pL` small.
    Ascii,
    Unicode,
}

/// Why a pattern is refused.
type Mistake = &'static str;

/// Returns `pattern` in the syntax of the crate `regex`. Takes time linear in the length of the pattern.
pub(super) fn translate(pattern: &str, alphabet: Alphabet) -> Result<String, Mistake> {
    let mut translation = Translation {
        rest: pattern,
        alphabet,
        output: String::new(),
        flags: Flags::default(),
        outer_flags: Vec::new(),
        names: HashSet::new(),
        has_operand: false,
        wide: 0,
    };
    let mut follows_repetition = false;
    while let Some(next) = translation.next() {
        follows_repetition = translation.item(next, follows_repetition)?;
    }
    if translation.outer_flags.is_empty() { Ok(translation.output) } else { Err("a `(` is not closed") }
}

/// The flags `i`, `m` and `s`.
#[derive(Clone, Copy, Debug, Default)]
struct Flags {
    ignores_case: bool,
    is_multiline: bool,
    dot_matches_newline: bool,
}

struct Translation<'a> {
    /// Part of the pattern that has not been read yet.
    rest: &'a str,
    alphabet: Alphabet,
    output: String,
    /// Flags in effect. They are written at each operand, because RE2 lets a repetition follow `(?i)`.
    flags: Flags,
    /// For each open group, the flags that apply again after it.
    outer_flags: Vec<Flags>,
    /// Names of the groups so far.
    names: HashSet<&'a str>,
    /// Whether `output` ends in something that can be repeated.
    has_operand: bool,
    /// Number of Unicode classes and ranges beyond ASCII so far.
    wide: usize,
}

impl<'a> Translation<'a> {
    fn next(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    /// Skips `prefix` if the unread part begins with it, and returns whether it did.
    fn skip(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// Returns the text before the next `end`, and skips both.
    fn until(&mut self, end: &str) -> Option<&'a str> {
        let (text, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(text)
    }

    /// Translates the item that begins with `first`. Returns whether no repetition may follow it.
    fn item(&mut self, first: char, follows_repetition: bool) -> Result<bool, Mistake> {
        let repetition = match first {
            '*' | '+' => Some(first.to_string()),
            // After another repetition, `?` would make that one lazy.
            '?' => Some("{0,1}".to_owned()),
            '{' => self.counts()?,
            _ => None,
        };
        if let Some(repetition) = repetition {
            if follows_repetition || !self.has_operand {
                return Err("a repetition follows nothing that can be repeated");
            }
            self.skip("?");
            self.output.push_str(&repetition);
            return Ok(true);
        }
        match first {
            '(' => self.group()?,
            ')' => {
                self.flags = self.outer_flags.pop().ok_or("a `)` closes nothing")?;
                self.operand(")");
            }
            '|' => {
                self.output.push('|');
                self.has_operand = false;
            }
            '^' => self.operand(if self.flags.is_multiline { "(?m:^)" } else { "^" }),
            '$' => self.operand(if self.flags.is_multiline { "(?m:$)" } else { "$" }),
            // Written without the flag `i`, for which the crate would visit every character that there is.
            '.' => self.operand(match (self.alphabet, self.flags.dot_matches_newline) {
                (Alphabet::Ascii, true) => "[[:ascii:]]",
                (Alphabet::Ascii, false) => r"[[:ascii:]&&[^\n]]",
                (Alphabet::Unicode, true) => "(?s:.)",
                (Alphabet::Unicode, false) => ".",
            }),
            '[' => self.bracket()?,
            '\\' => self.escape()?,
            _ => self.literal(first),
        }
        // RE2/J refuses to repeat a literal `{`.
        Ok(first == '{')
    }

    fn operand(&mut self, text: &str) {
        self.output.push_str(text);
        self.has_operand = true;
    }

    fn literal(&mut self, literal: char) {
        let text = escaped(literal);
        if self.flags.ignores_case { self.operand(&format!("(?i:{text})")) } else { self.operand(&text) }
    }

    fn class(&mut self, is_negated: bool, members: &str) {
        let (flag, not) = (if self.flags.ignores_case { "i" } else { "" }, if is_negated { "^" } else { "" });
        match self.alphabet {
            Alphabet::Ascii => self.operand(&format!("(?{flag}:[[{not}{members}]&&[:ascii:]])")),
            Alphabet::Unicode => self.operand(&format!("(?{flag}:[{not}{members}])")),
        }
    }

    /// Reads the rest of `{n}`, `{n,}` or `{n,m}`. Returns `None`, and reads nothing, if the `{` is a literal.
    fn counts(&mut self) -> Result<Option<String>, Mistake> {
        let length = self.rest.find(|next: char| !next.is_ascii_digit() && next != ',').unwrap_or(self.rest.len());
        let (counts, rest) = self.rest.split_at(length);
        let number = |digits: &str| {
            let is_number = !digits.is_empty() && !digits.contains(',') && (digits == "0" || !digits.starts_with('0'));
            is_number.then(|| digits.parse().unwrap_or(u32::MAX))
        };
        let (min, max) = counts.split_once(',').unwrap_or((counts, ""));
        let max = if max.is_empty() { min } else { max };
        let (Some(min), Some(max), Some(rest)) = (number(min), number(max), rest.strip_prefix('}')) else {
            return Ok(None);
        };
        if min > max || max > COUNT_MAX {
            return Err("the counts of a repetition descend, or exceed 1000");
        }
        self.rest = rest;
        Ok(Some(format!("{{{counts}}}")))
    }

    /// Reads what follows a `(`: a name, flags, or nothing.
    fn group(&mut self) -> Result<(), Mistake> {
        let outer = self.flags;
        if self.skip("?P<") || self.skip("?<") {
            let name = self.until(">").filter(|name| is_name(name));
            if !name.is_some_and(|name| self.names.insert(name)) {
                return Err("the name of a group is malformed or repeated");
            }
        } else if self.skip("?") && self.set_flags()? == ')' {
            return Ok(());
        }
        self.outer_flags.push(outer);
        self.output.push_str("(?:");
        self.has_operand = false;
        Ok(())
    }

    /// Reads flags such as `i-s`. Returns the `:` or `)` that ends them.
    fn set_flags(&mut self) -> Result<char, Mistake> {
        let (mut is_on, mut may_end) = (true, true);
        loop {
            let next = self.next();
            match next {
                Some('i') => self.flags.ignores_case = is_on,
                Some('m') => self.flags.is_multiline = is_on,
                Some('s') => self.flags.dot_matches_newline = is_on,
                Some('U') => {}
                Some('-') if is_on => is_on = false,
                Some(end @ (':' | ')')) if may_end => return Ok(end),
                _ => return Err("`(?` is followed by neither flags nor a name; there is no lookahead or lookbehind"),
            }
            may_end = next != Some('-');
        }
    }

    /// Reads what follows a `\` outside of brackets.
    fn escape(&mut self) -> Result<(), Mistake> {
        let assertions = [("A", r"\A"), ("z", r"\z"), ("b", r"(?-u:\b)"), ("B", r"(?-u:\B)")];
        if let Some((_, assertion)) = assertions.into_iter().find(|(letter, _)| self.skip(letter)) {
            self.operand(assertion);
        } else if self.skip("Q") {
            let quoted = self.until(r"\E").unwrap_or_else(|| std::mem::take(&mut self.rest));
            quoted.chars().for_each(|literal| self.literal(literal));
        } else if let Some(class) = self.escaped_class()? {
            if self.flags.ignores_case && class.starts_with("[^") {
                self.count_wide()?;
            }
            self.class(false, &class);
        } else {
            let literal = self.escaped_character()?;
            self.literal(literal);
        }
        Ok(())
    }

    /// Reads a class such as `w` or `p{Greek}` after a `\`, if there is one.
    fn escaped_class(&mut self) -> Result<Option<String>, Mistake> {
        let Some(letter) = self.rest.chars().next().filter(|letter| "dDsSwWpP".contains(*letter)) else {
            return Ok(None);
        };
        self.next();
        let mut is_negated = letter.is_ascii_uppercase();
        let members = match letter.to_ascii_lowercase() {
            'd' => "0-9".to_owned(),
            's' => r"\t\n\f\r\x20".to_owned(),
            'w' => "0-9A-Za-z_".to_owned(),
            _ => {
                self.count_wide()?;
                let name = if self.skip("{") {
                    is_negated ^= self.skip("^");
                    self.until("}").map(str::to_owned)
                } else {
                    self.next().map(String::from)
                };
                let name = name.filter(|name| is_name(name)).ok_or("the name of a Unicode class is malformed")?;
                // Surrogates occur in no string, and the crate does not know their category.
                if name == "Cs" { r"\P{Any}".to_owned() } else { format!(r"\p{{{name}}}") }
            }
        };
        Ok(Some(format!("[{}{members}]", if is_negated { "^" } else { "" })))
    }

    /// Reads a single character after a `\`, such as `.`, `n`, `x2e` or `056`.
    fn escaped_character(&mut self) -> Result<char, Mistake> {
        const UNKNOWN: Mistake = "an escape sequence is unknown or incomplete";
        let first = self.next().ok_or(UNKNOWN)?;
        let code = match first {
            '0'..='7' => {
                let length = self.rest.bytes().take(2).take_while(|digit| matches!(digit, b'0'..=b'7')).count();
                let (digits, rest) = self.rest.split_at(length);
                self.rest = rest;
                // A single digit other than 0 is a backreference.
                u32::from_str_radix(&format!("{first}{digits}"), 8).ok().filter(|_| first == '0' || length > 0)
            }
            'x' => {
                let digits = if self.skip("{") {
                    self.until("}")
                } else {
                    let (digits, rest) = self.rest.split_at_checked(2).ok_or(UNKNOWN)?;
                    self.rest = rest;
                    Some(digits)
                };
                digits.filter(|digits| !digits.starts_with('+')).and_then(|digits| u32::from_str_radix(digits, 16).ok())
            }
            'a' => Some(0x07),
            't' => Some(0x09),
            'n' => Some(0x0A),
            'v' => Some(0x0B),
            'f' => Some(0x0C),
            'r' => Some(0x0D),
            _ => (!first.is_ascii_alphanumeric()).then_some(first.into()),
        };
        // Surrogates occur in no string, so the unassigned character below them stands in.
        let code = code.map(|code| if (0xD800..0xE000).contains(&code) { 0xD7FF } else { code });
        code.and_then(char::from_u32).ok_or(UNKNOWN)
    }

    /// Reads the rest of a class in brackets. A `]` at its beginning is a literal.
    fn bracket(&mut self) -> Result<(), Mistake> {
        let is_negated = self.skip("^");
        let mut members = String::new();
        while members.is_empty() || !self.skip("]") {
            members.push_str(&self.bracket_member()?);
        }
        if self.flags.ignores_case && (members.contains("[^") || members.contains("[:^")) {
            self.count_wide()?;
        }
        self.class(is_negated, &members);
        Ok(())
    }

    fn bracket_member(&mut self) -> Result<String, Mistake> {
        let before = self.rest;
        if self.rest.starts_with("[:")
            && let Some(class) = self.until(":]")
        {
            let name = class.strip_prefix("[:^").or(class.strip_prefix("[:"));
            let is_known = name.is_some_and(|name| POSIX_CLASSES.contains(&name));
            return is_known.then(|| format!("{class}:]")).ok_or("the name of a class such as `[:alpha:]` is unknown");
        }
        if self.skip(r"\")
            && let Some(class) = self.escaped_class()?
        {
            return Ok(class);
        }
        self.rest = before;
        let low = self.bracket_character()?;
        if self.rest.starts_with("-]") || !self.skip("-") {
            return Ok(escaped(low));
        }
        let high = self.bracket_character()?;
        if high < low {
            return Err("a range of characters descends");
        }
        if !high.is_ascii() {
            self.count_wide()?;
        }
        Ok(format!("{}-{}", escaped(low), escaped(high)))
    }

    fn bracket_character(&mut self) -> Result<char, Mistake> {
        if self.skip(r"\") { self.escaped_character() } else { self.next().ok_or("a `[` is not closed") }
    }

    fn count_wide(&mut self) -> Result<(), Mistake> {
        self.wide += 1;
        if self.wide <= WIDE_MAX { Ok(()) } else { Err("it has more than 64 Unicode classes and ranges beyond ASCII") }
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Writes a character so that it is a literal both inside and outside of brackets.
fn escaped(literal: char) -> String {
    if literal.is_ascii_alphanumeric() { literal.to_string() } else { format!(r"\x{{{:X}}}", u32::from(literal)) }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use regex::Regex;

    use super::*;

    fn compiled(pattern: &str, alphabet: Alphabet) -> Result<Regex, String> {
        let translated = translate(pattern, alphabet)?;
        Ok(Regex::new(&format!("^(?:{translated})$")).unwrap_or_else(|error| panic!("{pattern}: {error}")))
    }

    #[test]
    fn translation_matches_what_re2_matches() {
        for (pattern, matched, unmatched) in [
            (r"^\Qshop.\E.*", "shop.orders", "shops"),
            (r"\Qa.b\E+", "a.bb", "a.ba.b"),
            (r"a\Q(.", "a(.", "a"),
            (r"a\056\x2e\x{2E}\0?", "a...", "abcd"),
            (r"a{,2}|b{01}|c{", "a{,2}", "b"),
            (r"a{2,}?b{1,2}", "aaab", "ab"),
            (r"\<a\>", "<a>", "a"),
            (r"[a&&b]", "&", "c"),
            (r"[[a]]", "a]", "a"),
            (r"[]a-]", "-", "b"),
            (r"[+--.]", ",", "/"),
            (r"[\w-.]+", "a-b.c", "é"),
            (r"[^\W\d][[:^alpha:]]", "a1", "11"),
            (r"\pL\p{^L}\P{^Lu}", "a1B", "a1b"),
            (r"\p{Cs}|a", "a", "b"),
            (r"(a(?i)b|c)d", "Cd", "cD"),
            (r"(?i)[^a](?-i:b)", "Bb", "Ab"),
            (r"a+(?i)?b", "b", "Ab"),
            (r"(?P<1>a)(?<b_>b)(?)", "ab", "a"),
            (r"a\b.\B.", "a--", "aa-"),
            (r"(?s:.).", "\na", "a\n"),
        ] {
            for alphabet in [Alphabet::Ascii, Alphabet::Unicode] {
                let regex = compiled(pattern, alphabet).expect(pattern);
                assert!(regex.is_match(matched) && !regex.is_match(unmatched), "{pattern} became {regex}");
            }
        }
        assert!(compiled(r"\pL.", Alphabet::Unicode).expect("valid").is_match("éé"));
    }

    #[test]
    fn dot_is_translated_without_case_folding() {
        for alphabet in [Alphabet::Ascii, Alphabet::Unicode] {
            assert!(!translate("(?i).(?s).", alphabet).expect("valid").contains("(?i"));
        }
    }

    #[test]
    fn pattern_that_re2_refuses_is_refused() {
        let patterns = r"( ) a)|(b [a [] *a a|+ (?i)* a** a{2}{3} a{1001} a{3,2} \ \1 \e \E \xg1 \x{} \x{110000} \x+1 (?=a)
            (?<!a) (?i-) (?x) (?P<>a) (?<a>)(?<a>) [b-a] [[:a:]] [[:] [a-\d] [\b] \p \p{L \p{a=b}";
        for pattern in patterns.split_whitespace().chain([&*r"\pL".repeat(65), &r"(?i)[\Wa]".repeat(65)]) {
            assert!(translate(pattern, Alphabet::Ascii).is_err(), "{pattern}");
        }
    }

    #[test]
    fn arbitrary_pattern_is_refused_or_compiles_and_matches_alike_in_both_alphabets() {
        let pieces = r"a B 0 7 é - . , : & ~ # ^ $ | * + ? ( ) (?i) (?s: (?<a> [ [^ ] { } {2} {0,} \ \Q \E \x \w \S \b \B
            [:digit:] \x{D800}";
        let pieces: Vec<&str> = pieces.split_whitespace().collect();
        let mut random = SmallRng::seed_from_u64(1);
        let mut compiled_count = 0;
        for _ in 0..3_000 {
            let length = random.random_range(1..8);
            let pattern: String = (0..length).map(|_| pieces[random.random_range(0..pieces.len())]).collect();
            let quoted = compiled(&format!(r"\Q{pattern}"), Alphabet::Unicode);
            assert!(pattern.contains(r"\E") || quoted.expect(&pattern).is_match(&pattern), "{pattern}");
            let Ok(ascii) = compiled(&pattern, Alphabet::Ascii) else { continue };
            let unicode = compiled(&pattern, Alphabet::Unicode).expect(&pattern);
            for name in ["", "a", "b", "aB", "0-", "a.7"] {
                assert_eq!(ascii.is_match(name), unicode.is_match(name), "{pattern} {name}");
            }
            compiled_count += 1;
        }
        assert!(compiled_count > 500, "{compiled_count}");
    }
}
