//! Tests the calls of the schema registry against a real broker.

use std::sync::{Arc, Mutex};

use flowstone_client::schemas::{
    AlterSettings, CheckSchema, Compatibility, DeleteVersions, Format, GetSchema, GetVersion, Guid, LATEST,
    ListSubjects, LookUpSchema, Mode, Reference, RegisterSchema, Source,
};
use flowstone_client::{Client, ErrorCode};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;

use crate::testkit::TestBroker;

/// A message of the broker at which its connection is cut, once.
type Lost = Arc<Mutex<Option<&'static [u8]>>>;

fn avro(name: &str) -> Source {
    Source::new(Format::Avro, format!("\"{name}\""))
}

async fn losing(address: String, lost: Lost) -> std::io::Result<DuplexStream> {
    let (mut from_broker, mut to_broker) = TcpStream::connect(address).await?.into_split();
    let (near, far) = tokio::io::duplex(1 << 16);
    let (mut from_client, mut to_client) = tokio::io::split(far);
    let answers = async move {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(count @ 1..) = from_broker.read(&mut buffer).await {
            let bytes = &buffer[..count];
            let is_lost = lost.lock().unwrap().take_if(|it| bytes.windows(it.len()).any(|part| part == *it)).is_some();
            if is_lost || to_client.write_all(bytes).await.is_err() {
                break;
            }
        }
    };
    tokio::spawn(async move {
        tokio::select! {
            () = answers => {}
            _ = tokio::io::copy(&mut from_client, &mut to_broker) => {}
        }
    });
    Ok(near)
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_keep_all_fields_and_a_deletion_survives_a_lost_answer() {
    let broker = TestBroker::start().await.unwrap();
    let (address, lost) = (broker.address().to_owned(), Lost::default());
    let open = {
        let lost = lost.clone();
        move |_| losing(address.clone(), lost.clone())
    };
    let schemas = Client::relayed(1, open).connect().await.unwrap().schemas();
    assert!(!schemas.is_in_use().await.unwrap());

    for name in ["int", "long", "float"] {
        assert!(schemas.register(RegisterSchema::new("s", avro(name))).await.unwrap().created);
    }
    assert!(schemas.is_in_use().await.unwrap());
    let verdict = schemas.check(CheckSchema::new("s", avro("long"))).await.unwrap();
    assert_eq!(verdict.compatibility, Compatibility::Backward);
    assert!(!schemas.check(CheckSchema::new("s", avro("string")).version(1)).await.unwrap().reasons.is_empty());
    assert_eq!(schemas.look_up(LookUpSchema::new("s", avro("long"))).await.unwrap().version.version, 2);

    let named = Source::new(Format::Avro, r#"{"type":"fixed","name":"F","size":1}"#);
    schemas.register(RegisterSchema::new("f", named)).await.unwrap();
    let mut source = Source::new(Format::Avro, r#"["null","F"]"#).reference(Reference::new("F", "f", 1));
    source.metadata = r#"{"properties":{"owner":"shop"}}"#.to_owned();
    let guid = Guid::new([7; 16]);
    let request = RegisterSchema::new("old", source.clone()).id(70).version(5).guid(guid).import(true);
    schemas.register(request).await.unwrap();
    let found = schemas.get(GetSchema::by_guid(guid).with_versions(true)).await.unwrap();
    assert_eq!((found.id, found.id_max, found.source, found.versions[0].version), (70, 70, source, 5));
    assert_eq!(schemas.get_version(GetVersion::new("f", 1).with_referrers(true)).await.unwrap().referenced_by, [70]);

    let request = AlterSettings::new(Some("old")).compatibility(Some(Compatibility::None)).mode(Some(Mode::ReadOnly));
    let altered = schemas.alter_settings(request).await.unwrap();
    assert_eq!((altered.previous.mode, altered.effective.mode), (None, Mode::ReadOnly));
    let listed = schemas.subjects(ListSubjects::default().after("f").prefix("o")).await.unwrap();
    assert_eq!(Vec::from_iter(listed.iter().map(|it| (&*it.name, it.settings))), [("old", Some(altered.own))]);

    // The broker reads an empty subject as all subjects, and version 0 as all versions.
    assert!(schemas.alter_settings(AlterSettings::new(Some("")).mode(Some(Mode::ReadOnly))).await.is_err());
    assert!(schemas.delete(DeleteVersions::one("s", 0)).await.is_err());

    // Each answer is the list of the deleted versions, after gRPC's five bytes.
    for (request, answer, deleted) in [
        (DeleteVersions::one("s", LATEST), &b"\0\0\0\0\x03\x0a\x01\x03"[..], &[3][..]),
        (DeleteVersions::all("s"), b"\0\0\0\0\x04\x0a\x02\x01\x02", &[1, 2]),
        (DeleteVersions::all("s").permanent(true), b"\0\0\0\0\x05\x0a\x03\x01\x02\x03", &[1, 2, 3]),
    ] {
        *lost.lock().unwrap() = Some(answer);
        assert_eq!(schemas.delete(request).await.unwrap(), deleted);
        assert_eq!(*lost.lock().unwrap(), None);
    }
    assert_eq!(schemas.delete(DeleteVersions::all("s")).await.unwrap_err().code(), ErrorCode::UnknownSubject);
    broker.stop().await;
}
