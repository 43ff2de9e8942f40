//! Opening a bucket. No test here sends a request: a session has no runtime for one.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::{KEYS, config, environment};
use crate::credentials::Keys;
use crate::session::Session;

const ENDPOINT: &str = "http://127.0.0.1:1";

fn with_file(url: &str, content: &[u8]) -> Result<(), String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    // Keys in the environment must not make up for those that the file lacks.
    Session::open(&config(url, ENDPOINT, file.path().to_str().unwrap()), environment(&KEYS)).map(drop)
}

#[test]
fn environment_without_keys_is_refused_for_every_cloud() {
    let account = ("AZURE_STORAGE_ACCOUNT_NAME", "account");
    for (url, variables, missing) in [
        ("s3://b", &[][..], "AWS_ACCESS_KEY_ID"),
        ("s3://b", &[KEYS[0], ("AWS_SECRET_ACCESS_KEY", " ")], "AWS_SECRET_ACCESS_KEY"),
        ("s3://b", &[("AWS_ROLE_ARN", "role"), ("AWS_WEB_IDENTITY_TOKEN_FILE", "token")], "AWS_ACCESS_KEY_ID"),
        ("gs://b", &KEYS, "GOOGLE_APPLICATION_CREDENTIALS"),
        ("az://b", &KEYS, "AZURE_STORAGE_ACCOUNT_NAME"),
        ("az://b", &[account, ("AZURE_CLIENT_ID", "id")], "AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_TOKEN"),
    ] {
        let error = Session::open(&config(url, ENDPOINT, "environment"), environment(variables)).err().unwrap();
        assert!(error.starts_with("archive.credentials") && error.contains(missing), "{error}");
    }
}

#[test]
fn invalid_settings_are_refused_with_their_key() {
    let valid = config("s3://b/some prefix", ENDPOINT, "environment");
    assert_eq!(Session::open(&valid, environment(&KEYS)).unwrap().location.prefix, "some prefix/");
    let changed = |change: fn(&mut flowstone_broker_config::ArchiveConfig)| {
        let mut config = valid.clone();
        change(&mut config);
        config
    };
    for (config, key) in [
        (changed(|it| it.credentials.clear()), "archive.credentials"),
        (changed(|it| it.credentials = "/no/such/file".into()), "archive.credentials"),
        (changed(|it| it.ca = "/no/such/file".into()), "archive.ca"),
        (changed(|it| it.ca = "/dev/null".into()), "archive.ca"),
        (changed(|it| it.url = "s3://a b/c".into()), "archive.url"),
        (changed(|it| it.url = "s3://../c".into()), "archive.url"),
        (changed(|it| it.url = "s3://b/c/../d".into()), "archive.url"),
        (changed(|it| it.virtual_hosted = true), "archive.virtual_hosted"),
        (changed(|it| (it.endpoint, it.virtual_hosted) = ("https://[::1]:1".into(), true)), "archive.virtual_hosted"),
        (
            changed(|it| (it.url, it.endpoint, it.virtual_hosted) = ("s3://a.b".into(), String::new(), true)),
            "archive.virtual",
        ),
        (changed(|it| it.kms_key = "my key".into()), "archive.kms_key"),
        (changed(|it| (it.url, it.kms_key) = ("gs://b".into(), "key".into())), "archive.kms_key"),
        (changed(|it| it.region = "example.com/a".into()), "archive.region"),
        (changed(|it| (it.url, it.region) = ("az://b".into(), "west".into())), "archive.region"),
    ] {
        let error = Session::open(&config, environment(&KEYS)).err().unwrap();
        assert!(error.starts_with(key), "{error}");
    }
}

#[test]
fn files_of_other_tools_and_systems_give_the_same_keys() {
    for text in [
        "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a/b=",
        "[default]\r\naws_access_key_id = id\r\n\r\naws_secret_access_key = a/b=\r\n",
        "# keys\rexport AWS_ACCESS_KEY_ID=\"id\"\r  export AWS_SECRET_ACCESS_KEY='a/b=' # new\r",
    ] {
        let keys = Keys::parse(text).unwrap();
        assert_eq!([KEYS[0].0, KEYS[1].0].map(|name| keys.get(name).unwrap()), ["id", "a/b="], "{text}");
        assert_eq!(with_file("s3://b", format!("\u{feff}{text}").as_bytes()), Ok(()));
    }
    let azure = "AZURE_STORAGE_ACCOUNT_NAME=account\nAZURE_STORAGE_";
    for key in ["ACCOUNT_KEY=c2VjcmV0", "SAS_TOKEN=?sv=1&sig=a%2Fb"] {
        assert_eq!(with_file("az://b", format!("{azure}{key}").as_bytes()), Ok(()));
    }
}

#[test]
fn invalid_file_is_refused_with_the_cause_and_without_its_secrets() {
    for (url, content, cause) in [
        ("s3://b", &b""[..], "no value for AWS_ACCESS_KEY_ID"),
        ("s3://b", b"id\nhush", "line 1 is not"),
        ("s3://b", b"[a]\nA=hush\n[b]", "line 3 begins a second profile"),
        ("s3://b", b"hush=1\r\nhush=2", "line 2 sets a name for the second time"),
        ("s3://b", b"AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=hush hush", "contains a space"),
        ("s3://b", b"A\0=\0", "not UTF-8"),
        ("s3://b", &[b'\n'; 70_000], "larger than 64 KiB"),
        ("gs://b", b"", "JSON key"),
        ("gs://b", br#"{"type": "authorized_user", "disable_oauth": "hush"}"#, "JSON key"),
        ("az://b", b"AZURE_STORAGE_ACCOUNT_NAME=a\nAZURE_STORAGE_ACCOUNT_KEY=hush!", "ACCOUNT_KEY is not valid"),
        ("az://b", b"AZURE_STORAGE_ACCOUNT_NAME=a.example.com/", "other characters"),
    ] {
        let error = with_file(url, content).unwrap_err();
        assert!(error.contains(cause) && !error.to_lowercase().contains("hush"), "{error}");
    }
}

#[test]
fn mutated_files_never_give_a_key_that_breaks_a_header() {
    let valid = "[a]\nexport AWS_ACCESS_KEY_ID='id'\r\n# é\nAWS_SESSION_TOKEN = \"t\"";
    let mut random = SmallRng::seed_from_u64(7);
    for _ in 0..5_000 {
        let mut text = valid.as_bytes().to_vec();
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(0..text.len());
            text[at] = if random.random() { random.random() } else { text[random.random_range(0..text.len())] };
        }
        let Ok(keys) = Keys::parse(&String::from_utf8_lossy(&text)) else { continue };
        for value in ["AWS_ACCESS_KEY_ID", "AWS_SESSION_TOKEN"].iter().filter_map(|name| keys.require(name).ok()) {
            assert!(http::HeaderValue::from_str(&value).is_ok_and(|it| it.to_str().is_ok()), "{value:?}");
        }
    }
}
