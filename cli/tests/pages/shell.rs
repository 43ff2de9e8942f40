//! Splits shell text into simple commands. Supports only what the documentation uses: quotes, comments, pipes and
//! redirections.

/// Splits shell text into its individual commands, and returns the words of each command, without redirections.
pub(crate) fn commands(text: &str) -> Vec<Vec<String>> {
    let (mut commands, mut command) = (Vec::new(), Vec::new());
    let mut word = None::<String>;
    let mut is_redirected = false;
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '\'' | '"' => {
                let quoted = characters.by_ref().take_while(|next| *next != character);
                word.get_or_insert_default().extend(quoted);
            }
            '\\' => match characters.next() {
                Some('\n') | None => {}
                Some(literal) => word.get_or_insert_default().push(literal),
            },
            '#' if word.is_none() => while characters.next_if(|next| *next != '\n').is_some() {},
            ' ' | '\t' | '\n' | ';' | '|' | '&' | '(' | ')' | '<' | '>' => {
                match word.take() {
                    // The word is the number of a file descriptor, as in `2>`.
                    Some(number) if matches!(character, '<' | '>') && number.parse::<u8>().is_ok() => {}
                    Some(_) if is_redirected => is_redirected = false,
                    Some(word) => command.push(word),
                    None => {}
                }
                match character {
                    ' ' | '\t' => {}
                    '<' | '>' => is_redirected = true,
                    _ => {
                        is_redirected = false;
                        commands.push(std::mem::take(&mut command));
                    }
                }
            }
            other => word.get_or_insert_default().push(other),
        }
    }
    if !is_redirected {
        command.extend(word);
    }
    commands.push(command);
    commands.retain(|command| !command.is_empty());
    commands
}

#[test]
fn text_is_split_like_in_a_shell() {
    let check = |text: &str, expected: &[&[&str]]| assert_eq!(commands(text), expected, "{text}");
    check("a b  'c d' # e | f\ng", &[&["a", "b", "c d"], &["g"]]);
    check("a -f '%k\\n' | b > c 2>/dev/null && d &", &[&["a", "-f", "%k\\n"], &["b"], &["d"]]);
    check("a \\\n  b; source <(c d) e", &[&["a", "b"], &["source"], &["c", "d"], &["e"]]);
    check("a <b c", &[&["a", "c"]]);
}
