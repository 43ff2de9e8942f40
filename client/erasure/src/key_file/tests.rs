use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::json;

fn keys(file: &[u8], column: Option<&str>) -> Result<Vec<String>, String> {
    read(file, column).map(|file| file.keys)
}

#[test]
fn files_as_people_save_them_give_the_same_keys() {
    let utf16: Vec<u8> = "\u{feff}zoë\r\n007\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (file, column) in [
        ("zoë\n007".as_bytes(), None),
        ("\u{feff} zoë\u{a0}\r\r007\r".as_bytes(), None),
        ("sep=;\n\"zoë\";;\n;;\n007;;\n".as_bytes(), None),
        (&utf16[..], None),
        ("Requests\n\nName;ID \n\"Lee; Z\";zoë\n;\nName;ID \nBond, J;007\n".as_bytes(), Some("id")),
        ("address,id\n\"1 Main St\nLondon, UK\",zoë\n5\" Lane,007\n".as_bytes(), Some("id")),
        ("id;needs\nzoë;name,id,phone\n007;id\n".as_bytes(), Some("id")),
    ] {
        assert_eq!(keys(file, column), Ok(vec!["zoë".to_owned(), "007".to_owned()]), "{}", file.escape_ascii());
    }

    let json = r#"{"a":1,"b":2}"#;
    let file = format!("{json}\n\"{}\"\n{}", json.replace('"', "\"\""), json::quoted(json));
    assert_eq!(keys(file.as_bytes(), None), Ok(vec![json.to_owned(); 3]));
}

#[test]
fn ambiguous_files_are_refused_with_their_line() {
    for (file, column, wanted) in [
        (&b"ada\nzo\xeb"[..], None, "line 2: it is not text"),
        (b"\"ada\",\"bob\"", None, "line 1: it seems to have several columns"),
        (b"1\n1.23457E+15", None, "line 2: a spreadsheet"),
        (br#""corp\nina""#, None, "line 1: the backslash"),
        (b"ada\x0bbob", None, "line 1: it has an unusual line break"),
        (b"\n \n", None, "it has no key"),
        (b"name,id\nLee, Z,7", Some("id"), "line 2: its cells"),
        (b"name,id\n\n\nLee,", Some("id"), "line 4: it has nothing"),
        (b"name,id\nLee,7", Some("mail"), "no column"),
        (b"id,note\n7,\"urgent\n8,x\n9,y\n", Some("id"), "line 2: a double quote is not closed"),
        (b"id,note\n7,\"a\n8,x\n9,b\"\n10,y", Some("id"), "line 2: a cell in double quotes goes on to line 4"),
        (b"ada,1\nid,day\nzoe,2", Some("id"), "line 1: it looks like a row"),
        (b"e-mail,by\na@x,mail\nb@x,phone", Some("mail"), "line 1: it looks like a row"),
        (b"name,id\nLee,7\nID,name\n8,Bo", Some("id"), "line 3: it repeats the headings"),
    ] {
        let refusal = read(file, column).expect_err(wanted);
        assert!(refusal.starts_with(wanted), "{refusal}");
    }
}

#[test]
fn reading_stops_at_the_first_limit_that_a_file_passes() {
    // The last line of the first two files would be refused for another reason.
    let many = "7\n".repeat(KEYS_MAX + 1);
    for (file, column, wanted) in [
        (format!("{many}a,b"), None, "line 100001: the file has more than 100000 keys"),
        (format!("id\n{many}a,b"), Some("id"), "line 100002: the file has more than 100000 keys"),
        (format!("id\n7\n8{}", ",".repeat(2 << 20)), Some("id"), "line 3: its row is longer than 1 MiB"),
        ("\n".repeat(LINES_MAX + 1), None, "it has more than 2000000 lines"),
    ] {
        let refusal = read(file.as_bytes(), column).map(drop).expect_err(wanted);
        assert!(refusal.starts_with(wanted), "{refusal}");
    }
}

#[test]
fn account_names_each_skipped_line_and_warns_of_those_with_text() {
    let file = "sep=;\nRequests\n\nnote;id\n\"two\nlines\";7\n;\n\nNOTE;ID\n;8\n;7\n\n";
    let account = read(file.as_bytes(), Some("id")).expect("a file of keys").account;

    let summary = "read 3 keys from 12 lines (2 different); skipped lines 4, 9 (headings), lines 3, 7-8, 12 (empty), \
                   line 1 (names the delimiter), line 2 (above the headings), line 6 (inside a cell in double quotes)";
    assert_eq!(account.summary(), summary);
    assert_eq!(
        account.warnings(),
        [
            "skipped line 2 of the file of keys (above the headings); check that no key is there",
            "skipped line 6 of the file of keys (inside a cell in double quotes); check that no key is there",
        ]
    );
}

/// Checks that each line is skipped once, or has the next key.
fn assert_accounts_for_every_line(text: &str, file: &KeyFile) {
    let text = decoded(text.as_bytes()).expect("text");
    let mut keys = file.keys.iter();
    for (number, _) in (1..).zip(text.lines()) {
        let runs = file.account.skipped.iter().filter(|run| (run.first_line..=run.last_line).contains(&number));
        match runs.count() {
            0 => assert!(keys.next().is_some_and(|key| !key.is_empty()), "line {number} has no key"),
            count => assert_eq!(count, 1, "line {number}"),
        }
    }
    assert_eq!(keys.next(), None);
    assert_eq!(file.account.lines, text.lines().count() as u64);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn any_file_is_refused_or_accounts_for_every_line(
        headings in "(|a\n|a,b\n|\u{feff}\u{feff}b;a\n)",
        rest in "[aë1\",;\t\r\n\n \u{feff}\\\\{}\\[\\]:]{0,24}",
    ) {
        let text = headings + &rest;
        for column in [None, Some("a")] {
            if let Ok(file) = read(text.as_bytes(), column) {
                assert_accounts_for_every_line(&text, &file);
            }
        }
    }

    #[test]
    fn stray_quotes_in_a_note_never_hide_a_row(notes in prop::collection::vec("[x\" ]{0,3}", 1..6)) {
        let mut text = "id,note\n".to_owned();
        for (id, note) in notes.iter().enumerate() {
            text += &format!("{id},{note}\n");
        }
        if let Ok(found) = keys(text.as_bytes(), Some("id")) {
            prop_assert_eq!(found.len(), notes.len());
        }
    }

    #[test]
    fn quoted_key_comes_back(key in "k[aë1\",;\t {}\\[\\]:]{0,24}") {
        let quoted = format!("\"{}\"", key.replace('"', "\"\""));
        prop_assert_eq!(keys(quoted.as_bytes(), None), Ok(vec![key]));
    }
}
