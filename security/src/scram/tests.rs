use super::syntax::{decode, encode};
use super::*;
use crate::Secret;

// The example of RFC 7677, section 3.
const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
const CLIENT_FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
const SERVER_FIRST: &str = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";
const CLIENT_FINAL: &str =
    "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
const SERVER_FINAL: &str = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

fn pencil() -> Secret {
    Secret::new("pencil")
}

fn example_salted() -> Vec<u8> {
    Hash::Sha256.salt_password(&pencil(), &decode(SALT).unwrap(), 4096).to_vec()
}

fn example_keys() -> Keys {
    Keys::from_salted_password(Hash::Sha256, &example_salted(), &decode(SALT).unwrap(), 4096).unwrap()
}

fn example_client() -> ClientLogin {
    ClientLogin::start(Hash::Sha256, "user", &pencil(), CLIENT_NONCE).0
}

fn example_server(first: &str) -> (Challenge, Vec<u8>) {
    ClientFirst::parse(Hash::Sha256, first.as_bytes()).unwrap().challenge(example_keys(), SERVER_NONCE)
}

/// Runs a SCRAM exchange with `first` and `last` as the client's two messages, and returns the server's result. Appends
/// a correct proof to `last`, so that a refusal can only be caused by the other fields.
fn send_with_right_proof(first: &str, last: &str) -> Result<Vec<u8>, ScramError> {
    let transcript = format!("{},{SERVER_FIRST},{last}", first.splitn(3, ',').last().unwrap());
    let proof = example_keys().mask(&Hash::Sha256.client_key(&example_salted()), &transcript);
    example_server(first).0.finish(format!("{last},p={}", encode(&proof)).as_bytes())
}

fn log_in(keys: &Keys, user: &str, password: &Secret, cache: &mut SaltedPassword) -> Result<(), ScramError> {
    let (client, message) = ClientLogin::start(keys.hash, user, password, &nonce());
    let first = ClientFirst::parse(keys.hash, &message)?;
    assert_eq!(first.user(), user);
    let (server, message) = first.challenge(keys.clone(), &nonce());
    let (client, message) = client.prove_cached(&message, cache)?;
    client.finish(&server.finish(&message)?)
}

#[test]
fn client_sends_the_messages_of_rfc_7677() {
    let (client, first) = ClientLogin::start(Hash::Sha256, "user", &pencil(), CLIENT_NONCE);
    assert_eq!(first, CLIENT_FIRST.as_bytes());
    let (client, last) = client.prove(SERVER_FIRST.as_bytes()).unwrap();
    assert_eq!(last, CLIENT_FINAL.as_bytes());
    assert_eq!(client.finish(SERVER_FINAL.as_bytes()), Ok(()));
}

#[test]
fn server_sends_the_messages_of_rfc_7677() {
    let (server, first) = example_server(CLIENT_FIRST);
    assert_eq!(first, SERVER_FIRST.as_bytes());
    assert_eq!(server.finish(CLIENT_FINAL.as_bytes()).unwrap(), SERVER_FINAL.as_bytes());
}

#[test]
fn only_the_right_password_logs_in_whatever_the_cache_holds() {
    let cache = &mut SaltedPassword::default();
    for hash in [Hash::Sha256, Hash::Sha512, Hash::Sha512] {
        let keys = Keys::generate(hash, &pencil());
        assert_eq!(log_in(&keys, "CN=grün,O=a=2C", &pencil(), cache), Ok(()));
        assert_eq!(log_in(&keys, "user", &Secret::new("pen"), cache), Err(ScramError::WrongProof));
        assert_eq!(log_in(&keys, "user", &pencil(), cache), Ok(()));
        assert_eq!(log_in(&keys, "user", &pencil(), cache), Ok(()));
        assert!(keys.verify_password(&pencil()) && !keys.verify_password(&Secret::new("pen")));
    }
}

#[test]
fn decoy_looks_like_real_keys_and_refuses_logins() {
    for hash in Hash::ALL {
        let (decoy, real) = (Keys::decoy(hash, b"key", "user"), Keys::generate(hash, &pencil()));
        assert_eq!((decoy.salt.len(), decoy.iterations, decoy.check()), (real.salt.len(), real.iterations, Ok(())));
        assert_eq!(decoy, Keys::decoy(hash, b"key", "user"));
        assert_ne!(decoy.salt, Keys::decoy(hash, b"key", "other").salt);
        assert_ne!(decoy.salt, Keys::decoy(hash, b"other", "user").salt);
        assert_eq!(log_in(&decoy, "user", &pencil(), &mut SaltedPassword::default()), Err(ScramError::WrongProof));
    }
}

#[test]
fn server_accepts_only_its_nonce_and_the_form_of_old_librdkafka() {
    let (client, server) = (CLIENT_NONCE, SERVER_NONCE);
    for (nonce, is_accepted) in [
        (format!("{client}{server}"), true),
        (format!("{client}{client}{server}"), true),
        (format!("{client}{client}{client}{server}"), false),
        (format!("x{client}{server}"), false),
        (format!("{client}{server}x"), false),
        (format!("{client}{client}"), false),
        (client.to_owned(), false),
        (server.to_owned(), false),
        (String::new(), false),
    ] {
        assert_eq!(send_with_right_proof(CLIENT_FIRST, &format!("c=biws,r={nonce}")).is_ok(), is_accepted, "{nonce}");
    }
}

#[test]
fn recorded_proof_fails_in_another_exchange() {
    let first = ClientFirst::parse(Hash::Sha256, CLIENT_FIRST.as_bytes()).unwrap();
    assert!(first.challenge(example_keys(), &nonce()).0.finish(CLIENT_FINAL.as_bytes()).is_err());
}

#[test]
fn server_accepts_extensions_and_the_own_authorization_id() {
    for (header, extensions) in [("n,,", ",tokenauth=false,x=a=b"), ("y,,", ""), ("n,a=user,", "")] {
        let first = format!("{header}n=user,r={CLIENT_NONCE}{extensions}");
        let last = format!("c={},r={CLIENT_NONCE}{SERVER_NONCE}{extensions}", encode(header));
        assert!(send_with_right_proof(&first, &last).is_ok(), "{first}");
    }
}

#[test]
fn server_refuses_a_changed_header() {
    let last = format!("c={},r={CLIENT_NONCE}{SERVER_NONCE}", encode("y,,"));
    assert!(matches!(send_with_right_proof(CLIENT_FIRST, &last), Err(ScramError::Malformed(_))));
}

#[test]
fn server_refuses_invalid_first_messages_with_the_cause() {
    for (message, cause) in [
        ("", "header"),
        ("n,user,n=user,r=a", "header"),
        ("p=tls-unique,,n=user,r=a", "channel binding"),
        ("n,a=admin,n=user,r=a", "another user"),
        ("n,,n=us=2Xer,r=a", "`2C` or `3D`"),
        ("n,,n=user=,r=a", "`2C` or `3D`"),
        ("n,,n=user=2ü,r=a", "`2C` or `3D`"),
        ("n,,n=,r=a", "user name"),
        ("n,,n=a\nb,r=a", "user name"),
        ("n,,m=x,n=user,r=a", "user name"),
        ("n,,n=user", "nonce"),
        ("n,,n=user,r=", "nonce"),
        ("n,,n=user,r=a b", "nonce"),
        ("n,,n=user,r=a,", "extension"),
        ("n,,n=user,r=a,m=x", "mandatory"),
        ("n,,n=user,r=a,tokenauth=true", "delegation tokens"),
        (&format!("n,,n=user,r={}", "a".repeat(5000)), "too long"),
    ] {
        let error = ClientFirst::parse(Hash::Sha256, message.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(cause), "{message}: {error}");
    }
}

#[test]
fn server_refuses_a_proof_of_the_wrong_length() {
    let (start, proof) = CLIENT_FINAL.split_once(",p=").unwrap();
    let proof = decode(proof).unwrap();
    for proof in [Vec::new(), proof[..31].to_vec(), [&proof[..], b"x"].concat()] {
        let result = example_server(CLIENT_FIRST).0.finish(format!("{start},p={}", encode(proof)).as_bytes());
        assert!(matches!(result, Err(ScramError::Malformed(_))));
    }
}

#[test]
fn client_refuses_iteration_counts_out_of_bounds() {
    for found in [0, 1, 4095, 1_000_001, 2_000_000_000, (1 << 32) + 4096] {
        let error = example_client().prove(SERVER_FIRST.replace("i=4096", &format!("i={found}")).as_bytes());
        assert_eq!(error.unwrap_err(), ScramError::Iterations { found, min: 4096, max: 1_000_000 });
    }
}

#[test]
fn client_refuses_a_foreign_nonce_and_a_wrong_signature() {
    for part in [CLIENT_NONCE, SERVER_NONCE, SALT, "4096"] {
        let result = example_client().prove(SERVER_FIRST.replace(part, "").as_bytes());
        assert!(matches!(result, Err(ScramError::Malformed(_))), "without {part}");
    }
    for message in ["v=", &SERVER_FINAL.replace("6rri", "7rri")] {
        let (client, _) = example_client().prove(SERVER_FIRST.as_bytes()).unwrap();
        assert_eq!(client.finish(message.as_bytes()), Err(ScramError::WrongServerSignature));
    }
}

#[test]
fn keys_with_invalid_lengths_or_iteration_counts_are_refused() {
    for (salted, salt, iterations) in [(31, 16, 4096), (32, 0, 4096), (32, 16, 4095), (32, 16, 16_385)] {
        assert!(Keys::from_salted_password(Hash::Sha256, &vec![1; salted], &vec![1; salt], iterations).is_err());
    }
    assert!(!Keys { iterations: 0, ..example_keys() }.verify_password(&pencil()));
}
