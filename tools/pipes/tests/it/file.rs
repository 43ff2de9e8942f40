//! The pipe's file: what it shows, and the messages for mistakes.

use std::path::Path;

use flowstone_pipes::PipeFile;

use crate::support::file;

const SINK: &str = "name = 'copy'\n[from]\ntopics = ['a']\n[to]\npostgres = 'postgresql://app@db/copy'\n";
const HOOK: &str = "name = 'hook'\n[from]\ntopics = ['a']\n[to]\nwebhook = 'http://127.0.0.1:1/hunter2?t=hunter2'\n";

#[test]
fn each_mistake_names_its_line_and_remedy_and_no_password() {
    for (text, right, wrong, line, remedy) in [
        (SINK, "'copy'", "'my copy'", 1, "letters, digits"),
        (SINK, "['a']", "['a*']", 3, "'a.*'"),
        (SINK, "['a']", "[]", 3, "list names or patterns"),
        (SINK, "topics", "topic", 3, "did you mean `topics`"),
        (SINK, "app@", "app:hunter2@", 5, "password_file"),
        (SINK, "[to]\n", "[to]\npassword = 'hunter2'\n", 5, "password_file"),
        (SINK, "[to]\n", "[to]\nbad_records = 'keep'\n", 5, "move it above"),
        (SINK, "[from]\n", "bad_records = 'skip'\n[from]\n", 2, "\"stop\" or \"keep\""),
        (SINK, "[to]\n", "[to]\ntables = { b = 'orders' }\n", 5, "does not read `b`"),
        (SINK, "[to]\n", "[to]\npassword_file = 'missing'\n", 5, "relative to this file"),
        (HOOK, "127.0.0.1:1", "ada:hunter2@127.0.0.1", 5, "takes no login"),
        (HOOK, "http:", "ftp:", 5, "write a URL"),
        (HOOK, ":1/", ":99999/", 5, "port"),
        (HOOK, "hunter2'", "hunter2", 5, "not valid TOML"),
    ] {
        let message = PipeFile::parse(&text.replace(right, wrong), Path::new("p.toml")).unwrap_err().to_string();
        let is_named =
            message.lines().any(|it| it.starts_with(&format!("p.toml, line {line}: ")) && it.contains(remedy));
        assert!(is_named && !message.contains("hunter2"), "{wrong}: {message}");
    }
}

#[test]
fn file_from_any_editor_is_read_and_shows_no_secret_of_a_url() {
    let read = file(&format!("\u{feff}{}", HOOK.replace('\n', "\r\n")));
    assert_eq!((read.from(), read.to()), ("topics a".to_owned(), "http://127.0.0.1:1".to_owned()));
    assert!(!format!("{read:?}").contains("hunter2"));
}
