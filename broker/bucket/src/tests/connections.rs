//! Servers that answer badly, slowly or not at all; TLS and proxies; the requests to Google's and Azure's endpoints.

use std::time::Duration;

use bytes::Bytes;
use flowstone_archive::{Store, StoreError};
use flowstone_security::authority::{Authority, Validity};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::scripted::{HELLO, PATIENCE, Server, acceptor, open, read_head, refusal};
use super::{KEYS, assert_fails, config};

#[tokio::test]
async fn only_a_missing_key_counts_as_a_missing_file_and_no_lasting_refusal_is_retried() {
    for (answer, cause) in [
        (refusal("404 Not Found", "NoSuchBucket"), "create the bucket"),
        ("HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n".to_owned(), "archive.endpoint"),
        (refusal("403 Forbidden", "SignatureDoesNotMatch"), "403 Forbidden: SignatureDoesNotMatch: No; check the keys"),
        (refusal("301 Moved Permanently", "PermanentRedirect"), "archive.region"),
        (refusal("507 Insufficient Storage", "XMinioStorageFull"), "more space"),
        (refusal("301 Moved\r\nx-amz-bucket-region: eu-west-1", "PermanentRedirect"), "in the region eu-west-1"),
    ] {
        let server = Server::start(&answer, None).await;
        let bucket = open(&server.config("s3://b"), &KEYS, PATIENCE);
        assert!(!format!("{:?}", bucket.get("a").await).contains("hush"));
        assert_fails(bucket.get_range("a", 0..1).await, cause);
        assert_fails(bucket.delete("a").await, cause);
        assert_fails(bucket.list("a/").await, cause);
        assert_fails(bucket.put("a", vec![Bytes::from("b")]).await, cause);
        assert_eq!(server.requests.lock().len(), 5);
    }
    let server = Server::start(&refusal("403 Forbidden", "InvalidObjectState"), None).await;
    let bucket = open(&server.config("s3://b"), &KEYS, PATIENCE);
    for read in [bucket.get("a").await, bucket.get_range("a", 0..1).await] {
        assert!(matches!(&read, Err(StoreError::Cold(why)) if why.contains("storage class") && !why.contains("hush")));
    }
    assert_fails(bucket.delete("a").await, "storage class");
    assert_fails(bucket.list("a/").await, "storage class");
    assert_fails(bucket.put("a", vec![Bytes::from("b")]).await, "storage class");
    assert_eq!(server.requests.lock().len(), 5);
    let server = Server::start(&refusal("404 Not Found", "NoSuchKey"), None).await;
    let bucket = open(&server.config("s3://b"), &KEYS, PATIENCE);
    assert_eq!(bucket.get("a").await, Err(StoreError::NotFound("a".into())));
    assert_eq!(bucket.delete("a").await, Ok(()));
    assert_fails(bucket.put("a", Vec::new()).await, "404");
}

#[tokio::test]
async fn silent_server_fails_a_request_before_and_inside_the_body() {
    for answer in ["", &HELLO[..HELLO.len() - 2]] {
        let server = Server::start(answer, None).await;
        let bucket = open(&server.config("s3://b"), &KEYS, Duration::from_millis(200));
        assert_fails(bucket.get("a").await, "has not answered for 200ms");
    }
}

#[tokio::test]
async fn slow_upload_outlasts_the_timeout_while_it_makes_progress() {
    const PIECES: usize = 64;
    let stall_max = Duration::from_secs(2);
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(64 << 10).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let listener = socket.listen(1).unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let bucket = open(&config("s3://b", &endpoint, "environment"), &KEYS, stall_max);
    let server = async {
        let mut socket = BufReader::new(listener.accept().await.unwrap().0);
        read_head(&mut socket).await.unwrap();
        for _ in 0..PIECES {
            tokio::time::sleep(stall_max / 48).await;
            socket.read_exact(&mut vec![0; 1 << 20]).await.unwrap();
        }
        socket.write_all(HELLO.as_bytes()).await.unwrap();
    };
    let (put, ()) = tokio::join!(bucket.put("a", vec![vec![0; PIECES << 20].into()]), server);
    assert_eq!(put, Ok(()));
}

#[tokio::test]
async fn answer_that_ignores_the_range_or_is_too_large_is_refused() {
    let server = Server::start(HELLO, None).await;
    assert_fails(open(&server.config("s3://b"), &KEYS, PATIENCE).get_range("a", 1..3).await, "non-partial");
    let server = Server::start(&HELLO.replace("length: 5", "length: 5000000000"), None).await;
    assert_fails(open(&server.config("s3://b"), &KEYS, PATIENCE).get("a").await, "the limit is");
}

#[tokio::test]
async fn tls_needs_the_ca_and_passes_through_a_proxy() {
    let authority = Authority::create("Test CA", Validity::days(1)).unwrap();
    let server = Server::start(HELLO, Some(acceptor(&authority, "127.0.0.1"))).await;
    let (mut config, ca) = (server.config("s3://b"), tempfile::NamedTempFile::new().unwrap());
    (config.endpoint, config.ca) = (format!("https://{}", server.address), ca.path().into());

    std::fs::write(ca.path(), Authority::create("Other CA", Validity::days(1)).unwrap().certificate()).unwrap();
    assert_fails(open(&config, &KEYS, PATIENCE).get("a").await, "TLS with");
    std::fs::write(ca.path(), authority.certificate()).unwrap();
    assert_eq!(open(&config, &KEYS, PATIENCE).get("a").await.unwrap(), "hello");

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = format!("http://{}", listener.local_addr().unwrap());
    let tunnel = async {
        let mut client = BufReader::new(listener.accept().await.unwrap().0);
        assert!(read_head(&mut client).await.unwrap().starts_with(&format!("connect {} ", server.address)));
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        let mut target = TcpStream::connect(&server.address).await.unwrap();
        drop(tokio::io::copy_bidirectional(&mut client, &mut target).await);
    };
    let get = async { open(&config, &[KEYS[0], KEYS[1], ("HTTPS_PROXY", &proxy)], PATIENCE).get("a").await };
    let (got, ()) = tokio::time::timeout(PATIENCE, async { tokio::join!(get, tunnel) }).await.unwrap();
    assert_eq!(got.unwrap(), "hello");
}

#[tokio::test]
async fn requests_of_each_cloud_go_to_the_endpoint_with_the_keys() {
    let key = tempfile::NamedTempFile::new().unwrap();
    let json = r#"{"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": true}"#;
    std::fs::write(key.path(), json).unwrap();
    let account = ("AZURE_STORAGE_ACCOUNT_NAME", "account");
    for (url, variables, expected) in [
        ("s3://b/p", &[KEYS[0], KEYS[1], ("AWS_SESSION_TOKEN", "t")][..], ["get /b/p/a ", "x-amz-security-token: t"]),
        ("s3://b/p", &[KEYS[0], KEYS[1], ("AWS_REGION", "eu-west-1")], ["credential=test/", "/eu-west-1/s3/"]),
        ("gs://b/p", &[("GOOGLE_APPLICATION_CREDENTIALS", key.path().to_str().unwrap())], ["get /b/p", "a http/1.1"]),
        ("az://b/p", &[account, ("AZURE_STORAGE_ACCOUNT_KEY", "c2VjcmV0")], ["get /b/p/a ", "sharedkey account:"]),
        ("az://b/p", &[account, ("AZURE_STORAGE_SAS_TOKEN", "sv=1&sig=s")], ["get /b/p/a?", "sig=s"]),
    ] {
        let server = Server::start(HELLO, None).await;
        assert_eq!(open(&server.config(url), variables, PATIENCE).get("a").await.unwrap(), "hello");
        let request = server.requests.lock().remove(0);
        assert!(expected.iter().all(|part| request.contains(part)), "{request}");
    }
}
