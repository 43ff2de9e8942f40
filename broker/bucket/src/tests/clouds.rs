//! What single clouds do differently, with servers that answer as their documentation says.

use flowstone_archive::store::{SoftDeleted, Store};
use flowstone_tables::{BucketAdvice, Buckets, ErrorKind};

use super::scripted::{CLOSE, HELLO, PATIENCE, Server, open};
use super::{KEYS, assert_fails, config, environment};
use crate::session::Session;
use crate::table_buckets::TableBuckets;

fn json(status: &str, body: &str) -> String {
    format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

#[tokio::test]
async fn soft_deleted_objects_of_google_are_listed_with_their_ends() {
    let key = tempfile::NamedTempFile::new().unwrap();
    let account = r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#;
    std::fs::write(key.path(), account).unwrap();
    let variables = [("GOOGLE_APPLICATION_CREDENTIALS", key.path().to_str().unwrap())];
    let list = async |server: &Server| open(&server.config("gs://b/p"), &variables, PATIENCE).soft_deleted("a/").await;

    let first =
        r#"{"nextPageToken": "next", "items": [{"name": "p/a/1", "hardDeleteTime": "1970-01-01T00:00:07.5Z"}]}"#;
    let server = Server::answering(&[&json("200 OK", first), &json("200 OK", "{}")], None).await;
    assert_eq!(list(&server).await.unwrap(), [SoftDeleted { key: "a/1".to_owned(), until_ms: 7000 }]);
    let requests = server.requests.lock().clone();
    assert!(requests[0].starts_with("get /storage/v1/b/b/o?softdeleted=true&prefix=p%2fa%2f&"), "{requests:?}");
    assert!(requests[1].contains("&pagetoken=next "), "{requests:?}");

    let is_off =
        r#"{"error": {"code": 400, "message": "Soft delete policy is required to list soft-deleted versions"}}"#;
    assert_eq!(list(&Server::start(&json("400 Bad Request", is_off), None).await).await.unwrap(), []);
    assert_fails(list(&Server::start(&json("403 Forbidden", "{}"), None).await).await, "403");
}

#[test]
fn directory_bucket_of_s3_express_is_refused() {
    let config = config("s3://logs--usw2-az1--x-s3/p", "http://127.0.0.1:1", "environment");
    assert!(Session::open(&config, environment(&KEYS)).err().unwrap().contains("S3 Express"));
}

#[tokio::test]
async fn file_of_a_table_may_exceed_a_gibibyte_and_an_oversized_one_is_no_outage() {
    let read = async |bytes: u64| {
        let answer = HELLO.replace("length: 5", &format!("length: {bytes}")) + CLOSE;
        let server = Server::answering(&[&answer, HELLO], None).await;
        let settings = vec![("endpoint", format!("http://{}", server.address)), ("credentials", "environment".into())];
        let files = TableBuckets::new(settings, environment(&KEYS)).open("s3://b/t", &BucketAdvice::default()).unwrap();
        files.get("data/a.parquet").await
    };
    assert_eq!(read(2 << 30).await.unwrap(), "hello", "the download has begun, and is repeated after it broke off");
    assert_eq!(read(6 << 30).await.unwrap_err().kind(), ErrorKind::Stopped);
}
