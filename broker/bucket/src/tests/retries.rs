//! Servers that refuse a request now and then, or all of them.

use bytes::Bytes;
use flowstone_archive::Store;
use flowstone_archive::store::retries::ATTEMPTS_MAX;

use super::scripted::{CLOSE, HELLO, PATIENCE, Server, open, refusal};
use super::{KEYS, assert_fails};

fn success(headers: &str, body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\n{headers}content-length: {}\r\n\r\n{body}", body.len())
}

/// Returns a page of a listing with the file `a/NAME`. `next` is the token of the next page.
fn page(name: &str, next: &str) -> String {
    let file = format!("<Key>a/{name}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>");
    let next = format!("<NextContinuationToken>{next}</NextContinuationToken>");
    success("", &format!("<ListBucketResult><Contents>{file}</Contents>{next}</ListBucketResult>"))
}

/// Returns `answer` without its last bytes.
fn broken_off(answer: &str) -> String {
    format!("{}{CLOSE}", &answer[..answer.len() - 2])
}

#[tokio::test]
async fn request_that_fails_for_a_passing_cause_is_sent_again() {
    for failure in [
        refusal("503 Service Unavailable", "SlowDown"),
        refusal("500 Internal Server Error", "InternalError"),
        refusal("429 Too Many Requests", ""),
        refusal("400 Bad Request", "RequestTimeout"),
        CLOSE.to_owned(),
    ] {
        let server = Server::answering(&[&*failure, HELLO].repeat(3), None).await;
        let bucket = open(&server.config("s3://b"), &KEYS, PATIENCE);
        assert_eq!(bucket.put("a", vec![Bytes::from("b")]).await, Ok(()), "{failure}");
        assert_eq!(bucket.get("a").await.unwrap(), "hello");
        assert_eq!(bucket.delete("a").await, Ok(()));
        assert_eq!((bucket.retries(), server.requests.lock().len()), (3, 6));
    }
    let server = Server::answering(&[&broken_off(HELLO), HELLO], None).await;
    assert_eq!(open(&server.config("s3://b"), &KEYS, PATIENCE).get("a").await.unwrap(), "hello");
}

#[tokio::test]
async fn listing_repeats_only_the_page_that_has_failed() {
    let (refused, last) = (refusal("503 Service Unavailable", "SlowDown"), page("2", ""));
    let server = Server::answering(&[&page("1", "second"), &refused, &broken_off(&last), &last], None).await;
    let files = open(&server.config("s3://b"), &KEYS, PATIENCE).list("a/").await.unwrap();
    assert_eq!(files.iter().map(|file| &*file.key).collect::<Vec<_>>(), ["a/1", "a/2"]);
    let are_second: Vec<_> = server.requests.lock().iter().map(|it| it.contains("continuation-token=second")).collect();
    assert_eq!(are_second, [false, true, true, true]);
}

#[tokio::test]
async fn outage_is_reported_with_its_cause_and_gets_a_limited_number_of_retries() {
    let server = Server::start(&refusal("503 Service Unavailable", "SlowDown"), None).await;
    let bucket = open(&server.config("s3://b"), &KEYS, PATIENCE);
    assert_fails(bucket.get("a").await, "SlowDown: No; the store limits the rate");
    assert_eq!(server.requests.lock().len(), ATTEMPTS_MAX as usize);
    for _ in 1..100 {
        assert_fails(bucket.delete("a").await, "SlowDown");
    }
    assert_eq!(server.requests.lock().len(), 99 + ATTEMPTS_MAX as usize);
}

#[tokio::test]
async fn azures_refusal_inside_a_batch_is_retried_or_named() {
    let batch = |status: &str| {
        let part = format!("Content-Type: application/http\r\nContent-ID: 0\r\n\r\nHTTP/1.1 {status}\r\nx: y\r\n\r\n");
        success("content-type: multipart/mixed; boundary=b\r\n", &format!("--b\r\n{part}\r\n--b--\r\n"))
    };
    let statuses = ["503 The server is busy.", "202 Accepted", "404 No such blob.", "409 The blob is immutable."];
    let answers = statuses.map(batch);
    let server = Server::answering(&answers.each_ref().map(String::as_str), None).await;
    let keys = [("AZURE_STORAGE_ACCOUNT_NAME", "account"), ("AZURE_STORAGE_ACCOUNT_KEY", "c2VjcmV0")];
    let bucket = open(&server.config("az://b"), &keys, PATIENCE);
    assert_eq!([bucket.delete("a").await, bucket.delete("a").await], [Ok(()), Ok(())]);
    assert_fails(bucket.delete("a").await, "a hold locks the file");
    assert_eq!(server.requests.lock().len(), 4);
}
