//! The ways in which clients write their requests, and the features that are left out.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{put, record, register, shared, with};
use crate::support::encoded;

const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";

#[tokio::test]
async fn requests_are_read_as_clients_write_them() {
    let (_cluster, api) = shared().await;
    let body = record("Written", json!([]));
    let (first, path) = (register(&api, "written", &body).await, "/subjects/written/versions");
    assert_eq!(first.header("content-type"), Some(MEDIA_TYPE));
    let unset = json!({
        "schemaType": null, "references": null, "metadata": null, "ruleSet": null, "id": -1, "version": 0, "guid": "",
        "schemaTagsToAdd": [], "propagateSchemaTags": false, "unknown": [1],
    });
    let text = with(&body, unset).to_string();
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(text.as_bytes()).expect("in memory");
    let compressed = api.header("content-encoding", "gzip").send("POST", path, gzip.finish().expect("in memory")).await;
    assert_eq!(compressed.ok(), first.ok());
    for media_type in [MEDIA_TYPE, "application/octet-stream", "application/x-www-form-urlencoded"] {
        assert_eq!(api.header("content-type", media_type).send("POST", path, text.clone()).await.ok(), first.ok());
    }
    for path in ["//subjects/written/versions/?normalize=None&x", "/contexts/./subjects/%3A.%3Awritten/versions"] {
        assert_eq!(api.send("POST", path, text.clone()).await.ok(), first.ok());
    }
    let mut socket = TcpStream::connect(&api.address).await.expect("the port is open");
    let head = format!("POST {path} HTTP/1.1\r\nhost: flowstone-1\r\nconnection: close\r\ntransfer-encoding: chunked");
    let (chunked, mut answer) = (format!("{head}\r\n\r\n{:x}\r\n{text}\r\n0\r\n\r\n", text.len()), String::new());
    socket.write_all(chunked.as_bytes()).await.expect("sent");
    socket.read_to_string(&mut answer).await.expect("an answer");
    assert!(answer.ends_with(&first.text()), "{answer}");

    for name in ["a/b", "a+b c", "100%25", "..", "-", "grün:1"] {
        register(&api, &encoded(name), &body).await.ok();
        assert_eq!(api.get(&format!("/subjects/{}/versions/1", encoded(name))).await.ok()["subject"], name);
    }
    api.get("/subjects/a+b%20c/versions").await.ok();
    api.get("/subjects/-/versions?name=a/b").await.ok();

    let as_json = api.header("accept", "application/json");
    let probe = as_json.get("/").await;
    assert_eq!((probe.ok(), probe.header("content-type")), (json!({}), Some("application/json")));
    for accepted in ["*/*", "text/html, application/json"] {
        assert_eq!(api.header("accept", accepted).get("/").await.header("location"), Some("ui/"));
    }
    assert_eq!(api.send("HEAD", "/subjects", "").await.status, 200);
    assert_eq!(api.get("/schemas/types").await.ok(), json!(["AVRO", "PROTOBUF", "JSON"]));
    assert_eq!(api.get("/contexts?offset=0&limit=-1").await.ok(), json!(["."]));
    assert_eq!(api.get("/v1/metadata/version").await.ok()["version"], env!("CARGO_PKG_VERSION"));
    let clusters = api.get("/v1/metadata/id").await.ok()["scope"]["clusters"].take();
    assert_eq!(clusters["kafka-cluster"], api.get("session").await.ok()["cluster"]);
}

#[tokio::test]
async fn dry_run_is_refused_and_deletes_nothing() {
    let (_cluster, api) = shared().await;
    register(&api, "spared", &record("Spared", json!([]))).await.ok();
    api.delete("/subjects/spared?dry_run=true").await.is_refused(400, "`dry_run`");
    assert_eq!(api.get("/subjects/spared/versions").await.ok(), json!([1]));
}

#[tokio::test]
async fn mistakes_and_missing_features_are_named_in_confluents_form() {
    let (_cluster, api) = shared().await;
    for (path, code, part) in [
        ("/associations/resources/-/orders", 404, "associations"),
        ("/exporters", 404, "exporters"),
        ("/dek-registry/v1/keks/a", 404, "key management"),
        ("/subjects/a/versions/1/tags", 404, "tags"),
        ("/subjects/a/b/versions", 404, "%2F"),
        ("/contexts/.eu/subjects", 42208, "contexts"),
        ("/subjects/:.eu:a/versions", 42208, "contexts"),
        ("/schemas/ids/1?subject=:.eu:", 42208, "contexts"),
        ("/subjects//versions", 42208, "empty"),
        ("/subjects/a%00/versions", 42208, "control"),
        ("/subjects/%FF/versions", 400, "UTF-8"),
        ("/subjects?limit=few", 400, "`limit`"),
        ("/schemas/ids/x", 40403, "id"),
        ("/schemas/ids/-1", 40403, ""),
        ("/schemas/guids/x", 40403, "GUID"),
    ] {
        api.get(path).await.is_refused(code, part);
    }
    for field in ["alias", "compatibilityGroup", "defaultRuleSet", "overrideMetadata"] {
        put(&api, "/config/none", json!({"compatibility": "NONE", field: "x"})).await.is_refused(42205, field);
    }
    api.get("/config/none").await.is_refused(40408, "");
    let tagged = json!({"schema": "\"int\"", "schemaTagsToAdd": [{}]});
    register(&api, "none", &tagged).await.is_refused(42205, "schemaTagsToAdd");

    let path = "/subjects/none/versions";
    api.delete(path).await.is_refused(405, "POST");
    for (body, code, part) in [("{\"schema\":", 400, "column"), ("[]", 400, "object"), ("", 42201, "`schema`")] {
        api.send("POST", path, body).await.is_refused(code, part);
    }
    api.header("content-encoding", "br").send("POST", path, "{}").await.is_refused(415, "gzip");
    api.send("POST", path, vec![b' '; (8 << 20) + 1]).await.is_refused(413, "larger");
}
