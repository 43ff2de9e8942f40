//! Tests against a mock of another registry.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_client::Secret;
use flowstone_schemas::wire::prefix;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"total","type":"Money"}]}"#;
const MONEY: &str = r#"{"type":"record","name":"Money","fields":[{"name":"cents","type":"long"}]}"#;
const TOTAL: &str = r#"{"total":{"cents":9007199254740993}}"#;

/// The status line with headers, and the body, for each path. Other paths are unknown, and an empty status hangs.
#[derive(Default)]
struct Mock {
    answers: HashMap<String, (&'static str, String)>,
    /// The heads of all requests.
    asked: Vec<String>,
}

impl Mock {
    async fn start() -> (Arc<Mutex<Self>>, Remote) {
        let (listener, mock) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(Mutex::new(Self::default())));
        let remote = Remote::new(&format!("http://{}/sr/", listener.local_addr().unwrap())).unwrap();
        let shared = Arc::clone(&mock);
        tokio::spawn(async move {
            let mut hanging = Vec::new();
            while let Ok((socket, _)) = listener.accept().await {
                let (mut socket, mut head) = (BufReader::new(socket), String::new());
                while socket.read_line(&mut head).await.is_ok_and(|bytes| bytes > 2) {}
                let path = head.split(' ').nth(1).and_then(|path| path.strip_prefix("/sr")).unwrap_or_default();
                let answer = shared.lock().answers.get(path).cloned();
                shared.lock().asked.push(head);
                let (status, body) = answer.unwrap_or(("404 X", r#"{"error_code":40403,"message":"none"}"#.into()));
                if status.is_empty() {
                    hanging.push(socket);
                    continue;
                }
                let answer = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
                let _ = socket.write_all(answer.as_bytes()).await;
            }
        });
        (mock, remote)
    }

    fn put(&mut self, path: &str, answer: &Value) {
        self.answers.insert(path.to_owned(), ("200 OK", answer.to_string()));
    }

    fn put_order(&mut self) {
        let references = json!([{"name": "Money", "subject": "a/b", "version": 1}]);
        let order = json!({"id": 7, "version": 2, "schema": ORDER, "references": references});
        for path in ["/schemas/ids/7", "/subjects/orders-value/versions/latest"] {
            self.put(path, &order);
        }
        self.put("/schemas/guids/07070707-0707-0707-0707-070707070707", &order);
        self.put("/subjects/a%2Fb/versions/1?deleted=true", &json!({"id": 1, "schema": MONEY, "references": null}));
    }
}

async fn decode(decoder: &mut Decoder, value: &[u8], header: Option<&[u8]>) -> Option<Result<String, ErrorKind>> {
    let named = Part::Value.named(Some(value), [(Part::Value.header().as_bytes(), header)].into_iter())?;
    decoder.clear();
    decoder.note(named);
    let loaded = decoder.load().await;
    let json = decoder.decode(named).json;
    assert_eq!(loaded.is_err(), json.as_ref().is_err_and(Error::is_outage));
    Some(json.map_err(|error| error.kind()))
}

#[tokio::test]
async fn encoded_record_is_decoded_by_prefix_and_by_header() {
    let (mock, remote) = Mock::start().await;
    mock.lock().put_order();
    let registry = Registry::remote(remote);
    let loaded = registry.load_version("orders-value", Version::Latest).await.unwrap();
    assert_eq!((loaded.id, loaded.version, loaded.format_name()), (Some(7), Some(2), "AVRO"));
    assert!(Encoder::new(loaded.clone(), Some("Order")).is_err());
    let encoder = Encoder::new(loaded, None).unwrap();
    let misfit = encoder.encode(br#"{"total":{"cents":true}}"#).unwrap_err();
    assert!(misfit.kind() == ErrorKind::InvalidRecord && misfit.to_string().contains("cents"), "{misfit}");

    let (record, mut decoder) = (encoder.encode(TOTAL.as_bytes()).unwrap(), Decoder::new(registry));
    for _ in 0..3 {
        assert_eq!(decode(&mut decoder, &record, None).await, Some(Ok(TOTAL.to_owned())));
    }
    assert_eq!(mock.lock().asked.len(), 3, "the version, its reference, and the id");
    let guid = [&[1][..], &[7; 16]].concat();
    assert_eq!(decode(&mut decoder, &record[5..], Some(&guid)).await, Some(Ok(TOTAL.to_owned())));
    assert_eq!(decode(&mut decoder, &record[..7], None).await, Some(Err(ErrorKind::InvalidRecord)));
    for plain in [&b"{}"[..], b"", &17_i64.to_be_bytes()] {
        assert_eq!(decode(&mut decoder, plain, None).await, None);
    }
}

#[tokio::test]
async fn each_failure_has_its_kind_and_no_password() {
    use ErrorKind::*;

    let (mock, remote) = Mock::start().await;
    let remote = remote.password("ann", Secret::new("hunter2"));
    let referring = |name: &str| json!({"schema": "1", "references": [{"name": name, "subject": name, "version": 1}]});
    mock.lock().put("/subjects/circle/versions/1?deleted=true", &referring("circle"));
    for link in 0..20 {
        mock.lock().put(&format!("/subjects/{link}/versions/1?deleted=true"), &referring(&(link + 1).to_string()));
    }
    let cases = [
        ("404 X", r#"{"error_code":40403,"message":"gone\n"}"#.to_owned(), Unknown, r"gone\n"),
        ("404 X", "<html>".to_owned(), Unreachable, "does not answer as a registry"),
        ("200 OK", "<html>".to_owned(), Unreachable, "does not answer as a registry"),
        ("401 X", r#"{"message":"not hunter2"}"#.to_owned(), Denied, "check the login"),
        ("403 X", String::new(), Denied, "permission"),
        ("302 X\r\nLocation: /sr/moved", String::new(), Unreachable, "redirects are not followed"),
        ("503 X", String::new(), Unreachable, "503"),
        ("200 OK", " ".repeat(33 << 20), Unreachable, "larger than 32 MiB"),
        ("200 OK", json!({"schema": "{"}).to_string(), InvalidSchema, "line 1"),
        ("200 OK", json!({"schema": "", "schemaType": "XML"}).to_string(), InvalidSchema, "XML"),
        ("200 OK", referring("circle").to_string(), InvalidSchema, "circle"),
        ("200 OK", referring("0").to_string(), InvalidSchema, "16 deep"),
        ("200 OK", referring("lost").to_string(), InvalidSchema, "its reference `lost`"),
    ];
    let registry = Registry::remote(remote.clone());
    for ((status, body, kind, says), id) in cases.into_iter().zip(1..) {
        mock.lock().answers.insert(format!("/schemas/ids/{id}"), (status, body));
        let error = registry.load(SchemaId::Id(id)).await.unwrap_err();
        let text = format!("{error} {remote:?}");
        assert!(error.kind() == kind && text.contains(says) && !text.contains("hunter2"), "{error:?}");
    }
    let asked = std::mem::take(&mut mock.lock().asked);
    assert!(asked.iter().all(|head| head.contains("Basic YW5uOmh1bnRlcjI=") && !head.contains("moved")));

    let with_token = remote.token(Secret::new("t0"));
    assert_eq!(with_token.get::<Value>("/x").await.unwrap_err().kind(), Unknown);
    assert!(mock.lock().asked[0].contains("Authorization: Bearer t0"));
    mock.lock().answers.insert("/x".to_owned(), ("", String::new()));
    assert_eq!(with_token.timeout(Duration::from_millis(20)).get::<Value>("/x").await.unwrap_err().kind(), Unreachable);
}

#[tokio::test]
async fn login_is_sent_without_tls_only_to_loopback() {
    let (mock, remote) = Mock::start().await;
    // This address leads to the mock too, but is not a loopback address.
    let remote = Remote::new(&remote.to_string().replace("127.0.0.1", "0.0.0.0")).unwrap();
    for login in [remote.clone().token(Secret::new("t0")), remote.clone().password("ann", Secret::new("p"))] {
        let error = login.get::<Value>("/x").await.unwrap_err();
        assert!(error.kind() == ErrorKind::InvalidSettings && error.to_string().contains("unencrypted"), "{error}");
    }
    assert!(mock.lock().asked.is_empty());
    assert_eq!(remote.get::<Value>("/x").await.unwrap_err().kind(), ErrorKind::Unknown);
}

#[test]
fn unusable_url_is_refused_without_being_repeated() {
    for url in ["http://a:hunter2@b", "http://a:hunter2", "hunter2:80", "ftp://hunter2", "http://b?hunter2", ""] {
        let error = Remote::new(url).unwrap_err();
        assert!(error.kind() == ErrorKind::InvalidSettings && !error.to_string().contains("hunter2"), "{url}");
    }
    assert_eq!(Remote::new("https://[::1]:8081/a/").unwrap().to_string(), "https://[::1]:8081/a");
    assert!(Remote::new("http://b").unwrap().ca_file("ca.crt".as_ref()).unwrap_err().to_string().contains("https"));
}

#[tokio::test]
async fn binary_records_cause_few_lookups_and_hide_no_schema() {
    let (mock, remote) = Mock::start().await;
    mock.lock().put_order();
    let (mut decoder, began) = (Decoder::new(Registry::remote(remote)), std::time::Instant::now());
    for number in 1..1_000 {
        let unlikely = prefix((1 << 24) + number);
        assert_eq!(decode(&mut decoder, &unlikely, None).await, Some(Err(ErrorKind::Unknown)));
    }
    assert!(matches!(decode(&mut decoder, &[0, 0, 0, 0, 7, 2], None).await, Some(Ok(_))));
    for number in 100..1_000 {
        assert_eq!(decode(&mut decoder, &prefix(number), None).await, Some(Err(ErrorKind::Unknown)));
    }
    assert!(matches!(decode(&mut decoder, &[0, 0, 0, 0, 7, 2], None).await, Some(Ok(_))));
    assert!(mock.lock().asked.len() as u64 <= 4 + 32 + 2 * (2 + began.elapsed().as_secs()));
}

#[tokio::test]
async fn cache_follows_the_registry_and_survives_its_outage() {
    let (mock, remote) = Mock::start().await;
    let (cache, record) = (SchemaCache::default(), [0, 0, 0, 0, 7, 2]);
    let user = || Decoder::new(Registry::remote(remote.clone()).sharing(&cache));
    let answer_with = |status| mock.lock().answers.insert("/schemas/ids/7".to_owned(), (status, String::new()));
    let registry = Registry::remote(remote.clone()).sharing(&cache);
    let mut first = Decoder::new(registry.clone());
    assert_eq!(decode(&mut first, &record, None).await, Some(Err(ErrorKind::Unknown)));
    mock.lock().put_order();
    registry.expire(SchemaId::Id(7));
    assert!(matches!(decode(&mut first, &record, None).await, Some(Ok(_))));

    answer_with("503 X");
    registry.expire(SchemaId::Id(7));
    assert!(registry.load(SchemaId::Id(7)).await.is_ok());
    registry.expire(SchemaId::Id(7));
    assert!(matches!(decode(&mut Decoder::new(registry.clone()), &record, None).await, Some(Ok(_))));
    assert_eq!(decode(&mut user(), &record, None).await, Some(Err(ErrorKind::Unreachable)));

    answer_with("403 X");
    assert_eq!(decode(&mut user(), &record, None).await, Some(Err(ErrorKind::Denied)));
    registry.expire(SchemaId::Id(7));
    assert_eq!(decode(&mut first, &record, None).await, Some(Err(ErrorKind::Denied)));
}

#[tokio::test]
async fn schema_of_another_topic_decodes_only_copies_dead_letters_and_shared_types() {
    let (mock, remote) = Mock::start().await;
    let fields = json!([{"name": "cents", "type": "long"}]);
    let of_type = |name: &str| json!({"type": "record", "name": name, "fields": fields}).to_string();
    for (topic, id, name) in [("payments", 1, "Payment"), ("refunds", 2, "Refund")] {
        mock.lock()
            .put(&format!("/subjects/{topic}-value/versions/latest"), &json!({"id": id, "schema": of_type(name)}));
    }
    let mut decoder = Decoder::new(Registry::remote(remote));
    // The type and the subjects of the named schema, the record's topic and origin, and whether it is decoded.
    let rows = [
        ("Refund", &["refunds-value"][..], "payments", None, false),
        ("Refund", &["payments-key", "refunds-Refund"], "payments", None, false),
        ("Refund", &["refunds-value", "payments-value"], "payments", None, true),
        ("Refund", &["refunds-value", "Refund"], "payments", None, true),
        ("Refund", &["payments-Refund"], "payments", None, true),
        ("Payment", &["old-payments-value"], "payments", None, true),
        ("Refund", &["refunds-value"], "without-subject", None, true),
        ("Refund", &["refunds-value"], "payments", Some("refunds"), true),
        ("Refund", &["refunds-value"], "without-subject", Some("payments"), false),
        ("Refund", &["payments-value"], "payments", Some("refunds-of-old"), true),
    ];
    for (row @ (name, subjects, topic, origin, is_decoded), id) in rows.into_iter().zip(10..) {
        mock.lock().put(&format!("/schemas/ids/{id}"), &json!({"schema": of_type(name)}));
        mock.lock().put(&format!("/schemas/ids/{id}/subjects?deleted=true"), &json!(subjects));
        let value = [&prefix(id)[..], &[2]].concat();
        let header = origin.map(|origin| (&b"__dlq.errors.topic"[..], Some(origin.as_bytes())));
        let named = Part::Value.named(Some(&value), header.into_iter()).unwrap().in_topic(topic);
        decoder.note(named);
        decoder.load().await.unwrap();
        let wanted = if is_decoded { Ok(r#"{"cents":1}"#.to_owned()) } else { Err(ErrorKind::InvalidRecord) };
        assert_eq!(decoder.decode(named).json.map_err(|error| error.kind()), wanted, "{row:?}");
    }
}
