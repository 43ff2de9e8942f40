//! Lays out a schema's text for people, and compares two texts line by line.

use flowstone_client::schemas::{Format, Source};

/// Number of equal lines that are shown around a change.
const CONTEXT: usize = 3;
/// Maximum number of pairs of lines that are compared. Beyond it, all lines between the first and the last change count
/// as changed.
const PAIRS_MAX: usize = 16 << 20;

/// Returns the schema with one attribute or field in each line.
pub(super) fn readable(source: &Source) -> String {
    if source.format == Format::Protobuf { source.text.clone() } else { indented(&source.text) }
}

/// Indents JSON that has no white space. Parsing it instead would sort its keys and round its numbers.
fn indented(json: &str) -> String {
    let (mut text, mut depth, mut is_in_string) = (String::new(), 0_usize, false);
    let mut letters = json.chars().peekable();
    while let Some(letter) = letters.next() {
        let line = |depth: usize| format!("\n{}", "  ".repeat(depth));
        if !is_in_string && matches!(letter, '}' | ']') {
            depth = depth.saturating_sub(1);
            text.push_str(&line(depth));
        }
        text.push(letter);
        match (is_in_string, letter) {
            (_, '"') => is_in_string = !is_in_string,
            (true, '\\') => text.extend(letters.next()),
            (false, '{' | '[') => match letters.next_if(|next| matches!(next, '}' | ']')) {
                Some(end) => text.push(end),
                None => {
                    depth += 1;
                    text.push_str(&line(depth));
                }
            },
            (false, ',') => text.push_str(&line(depth)),
            (false, ':') => text.push(' '),
            _ => {}
        }
    }
    text
}

/// Returns the changed lines with a few around them, as the hunks of `diff -u`.
pub(super) fn difference(old: &str, new: &str) -> Vec<String> {
    let lines = marked(&Vec::from_iter(old.lines()), &Vec::from_iter(new.lines()));
    let is_shown = |at: usize| {
        lines[at.saturating_sub(CONTEXT)..].iter().take(at.min(CONTEXT) + CONTEXT + 1).any(|it| it.0 != ' ')
    };
    let numbers = Vec::from_iter(0..lines.len());
    let (mut shown, mut old_line, mut new_line) = (Vec::new(), 1, 1);
    for run in numbers.chunk_by(|a, b| is_shown(*a) == is_shown(*b)) {
        let count = |lacked: char| run.iter().filter(|at| lines[**at].0 != lacked).count();
        let (old_count, new_count) = (count('+'), count('-'));
        if is_shown(run[0]) {
            shown.push(format!("@@ -{old_line},{old_count} +{new_line},{new_count} @@"));
            shown.extend(run.iter().map(|at| format!("{}{}", lines[*at].0, lines[*at].1)));
        }
        (old_line, new_line) = (old_line + old_count, new_line + new_count);
    }
    shown
}

/// Returns all lines, each with `-` if only `old` has it, `+` if only `new` has it, or a space.
fn marked<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<(char, &'a str)> {
    let first = old.iter().zip(new).take_while(|(a, b)| a == b).count();
    let last = old[first..].iter().rev().zip(new[first..].iter().rev()).take_while(|(a, b)| a == b).count();
    let (gone, come) = (&old[first..old.len() - last], &new[first..new.len() - last]);
    // For each pair of positions, the length of the longest sequence of lines that both texts have from there on.
    let (mut common, width) = (Vec::<u16>::new(), come.len() + 1);
    if (gone.len() + 1) * width <= PAIRS_MAX {
        common.resize((gone.len() + 1) * width, 0);
        for (i, j) in (0..gone.len()).rev().flat_map(|i| (0..come.len()).rev().map(move |j| (i, j))) {
            let at = i * width + j;
            common[at] =
                if gone[i] == come[j] { common[at + width + 1] + 1 } else { common[at + width].max(common[at + 1]) };
        }
    }
    let (mut lines, mut i, mut j) = (Vec::from_iter(old[..first].iter().map(|line| (' ', *line))), 0, 0);
    while i < gone.len() || j < come.len() {
        let at = i * width + j;
        if gone.get(i) == come.get(j) {
            lines.push((' ', gone[i]));
            (i, j) = (i + 1, j + 1);
        } else if j == come.len() || i < gone.len() && common.get(at + width) >= common.get(at + 1) {
            lines.push(('-', gone[i]));
            i += 1;
        } else {
            lines.push(('+', come[j]));
            j += 1;
        }
    }
    lines.extend(old[old.len() - last..].iter().map(|line| (' ', *line)));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use flowstone_basics::random::Random;

    #[test]
    fn json_keeps_its_order_numbers_and_strings() {
        let text = indented(r#"{"z":[1.10,{}],"a":"\"{,:\\"}"#);
        assert_eq!(text, "{\n  \"z\": [\n    1.10,\n    {}\n  ],\n  \"a\": \"\\\"{,:\\\\\"\n}");
    }

    #[test]
    fn difference_has_the_changed_lines_and_three_around_them() {
        let lines = |text: &str| text.chars().map(|letter| format!("{letter}\n")).collect::<String>();
        let shown = difference(&lines("abcdefghijklmn"), &lines("aXcdefghijkYlmn")).join("|");
        assert_eq!(shown, "@@ -1,5 +1,5 @@| a|-b|+X| c| d| e|@@ -9,6 +9,7 @@| i| j| k|+Y| l| m| n");
        assert_eq!(difference("a\nb", "a\nb\n"), [""; 0]);
    }

    #[test]
    fn marked_lines_give_both_texts_back() {
        let mut random = Random::from_seed(1);
        for _ in 0..500 {
            let [old, new] =
                [(); 2].map(|()| Vec::from_iter((0..random.below(9)).map(|_| ["a", "b", "c"][random.index(3)])));
            let lines = marked(&old, &new);
            let without = |mark: char| Vec::from_iter(lines.iter().filter(|it| it.0 != mark).map(|it| it.1));
            assert_eq!((without('+'), without('-')), (old, new));
        }
    }
}
