//! Imports from models of other registries, alone and by a copier.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use flowstone_client::schemas::{Compatibility, DeleteVersions, Format, GetSchema, Mode, RegisterSchema, Source};
use flowstone_client::{ErrorCode, NewTopic};
use flowstone_registry::import::{Importer, Item};
use flowstone_registry::{Decoder, ErrorKind, Part, Registry, Remote};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::{described, file, run, sync};
use crate::support::{assert_refused, client, cluster, records, send};
use crate::world::until;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Dialect {
    /// Its lists have pages, here of three entries.
    #[default]
    Confluent,
    /// Its lists have no pages, and `/schemas` reads `deleted` the other way round.
    Karapace,
    /// It has no `/schemas`.
    Plain,
}

#[derive(Default)]
struct Model {
    dialect: Dialect,
    /// The JSON of each version, and whether it is deleted.
    versions: BTreeMap<(String, i64), (Value, bool)>,
    asked: Vec<String>,
    /// The highest id that was given out.
    id_max: i32,
    /// The beginning of the paths that are answered with 403.
    denied: Option<&'static str>,
    /// Whether it hides subjects, if it tells that.
    has_hidden: Option<bool>,
    /// The schema with which it answers for any id.
    by_id: Option<&'static str>,
}

impl Model {
    fn add(&mut self, (subject, version): (&str, i64), id: i32, schema: &str, deleted: bool) -> &mut Value {
        self.id_max = self.id_max.max(id);
        let json = json!({"subject": subject, "version": version, "id": id, "schema": schema});
        &mut self.versions.entry((subject.to_owned(), version)).or_insert((json, deleted)).0
    }

    fn answer(&self, target: &str) -> Option<Value> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let offset = query.split('&').find_map(|it| it.strip_prefix("offset=")?.parse().ok()).unwrap_or(0);
        let is_inverted = self.dialect == Dialect::Karapace && path == "/schemas";
        let shown = self.versions.values().filter(|(_, deleted)| !deleted || query.contains("deleted") != is_inverted);
        let shown = shown.map(|(json, _)| json.clone());
        let page = |mut list: Vec<Value>| {
            list.dedup();
            if self.dialect == Dialect::Confluent {
                list.into_iter().skip(offset).take(3).collect()
            } else {
                json!(list)
            }
        };
        match Vec::from_iter(path.split('/').skip(1))[..] {
            ["subjects"] => Some(page(shown.map(|it| it["subject"].clone()).collect())),
            ["schemas"] if self.dialect != Dialect::Plain => Some(page(shown.collect())),
            ["schemas", "ids", _] if self.by_id.is_some() => Some(json!({"schema": self.by_id})),
            ["schemas", "ids", _] => Some(json!({"maxId": self.id_max})),
            ["subjects", name, "versions"] => {
                let numbers = Vec::from_iter(shown.filter(|it| it["subject"] == name).map(|it| it["version"].clone()));
                (!numbers.is_empty()).then(|| json!(numbers))
            }
            ["subjects", name, "versions", number] => {
                Some(self.versions.get(&(name.to_owned(), number.parse().ok()?))?.0.clone())
            }
            ["v1", "metadata", "visibility"] => Some(json!({"hasHiddenSubjects": self.has_hidden?})),
            ["config"] => Some(json!({"compatibilityLevel": "FULL"})),
            ["config", "a"] => Some(json!({"compatibilityLevel": "NONE", "compatibilityGroup": "major"})),
            ["mode", ..] => Some(json!({"mode": "READONLY"})),
            _ => None,
        }
    }
}

/// Serves the model until the last result is dropped. The first is its URL.
async fn serve(model: &Arc<Mutex<Model>>) -> (String, JoinSet<()>) {
    let (listener, model, mut task) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), model.clone(), JoinSet::new());
    let url = format!("http://{}", listener.local_addr().unwrap());
    task.spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (mut socket, mut head) = (BufReader::new(socket), String::new());
            while !head.ends_with("\r\n\r\n") && socket.read_line(&mut head).await.is_ok_and(|count| count > 0) {}
            let target = head.split(' ').nth(1).unwrap_or_default();
            model.lock().unwrap().asked.push(target.to_owned());
            let answer = model.lock().unwrap().answer(target);
            let (status, body) = answer.map_or((404, json!({"error_code": 40401})), |json| (200, json));
            let status =
                if model.lock().unwrap().denied.is_some_and(|it| target.starts_with(it)) { 403 } else { status };
            drop(socket.write_all(format!("HTTP/1.1 {status} \r\n\r\n{body}").as_bytes()).await);
        }
    });
    (url, task)
}

fn texts(items: &[Item]) -> Vec<String> {
    items.iter().map(ToString::to_string).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn import_keeps_ids_and_deletions_and_names_all_that_it_leaves_out() {
    let destination = cluster(1, &[]).await;
    let cluster = client(&destination).await;
    let to = cluster.schemas();
    to.register(RegisterSchema::new("own", Source::new(Format::Avro, "\"bytes\""))).await.unwrap();
    let mut model = Model::default();
    let uses = |subject: &str| json!([{"name": "F", "subject": subject, "version": 1}]);
    let fixed = r#"{"type":"fixed","name":"F","size":1}"#;
    model.add((":.eu:a", 1), 1, "\"int\"", false);
    model.add(("a", 2), 20, "\"int\"", true)["guid"] = json!("00000000-0000-0000-0000-000000000020");
    model.add(("a", 4), 21, r#"["null","F"]"#, false)["references"] = uses("z");
    model.add(("bad", 1), 22, "{", false);
    model.add(("c", 1), 23, r#"["int","F"]"#, false)["references"] = uses("taken");
    model.add(("gone", 1), 24, "\"long\"", true);
    model.add(("taken", 1), 1, fixed, false);
    model.add(("z", 1), 25, fixed, false);
    let model = Arc::new(Mutex::new(model));
    let (url, _server) = serve(&model).await;
    let importer = || Importer::new(Remote::new(&url).unwrap(), &cluster);

    let changes = [
        "a version 2 (id 20): add as deleted",
        "gone version 1 (id 24): add as deleted",
        "z version 1 (id 25): add",
        "a version 4 (id 21): add",
        "global settings: set compatibility to FULL",
        "a: set compatibility to NONE",
    ];
    for dialect in [Dialect::Plain, Dialect::Karapace, Dialect::Confluent] {
        model.lock().unwrap().dialect = dialect;
        let report = importer().plan(true).await.unwrap().report;
        assert_eq!(texts(&report.changes), changes, "{dialect:?}");
        let problems = Vec::from_iter(report.problems().map(|it| it.subject.as_deref().unwrap()));
        assert_eq!((problems, report.conflicts.len()), (vec!["taken", "bad", "c"], 1), "{report:?}");
        let notes = report.notes.join("\n");
        assert!([": .eu", "compatibilityGroup", "global mode"].iter().all(|it| notes.contains(it)), "{notes}");
    }
    assert!(to.get(GetSchema::by_id(20)).await.is_err(), "a plan changes nothing");

    let (mut later, mut importer) = (importer(), importer());
    let plan = importer.plan(true).await.unwrap();
    assert_eq!(texts(&importer.carry_out(plan).await.unwrap().changes), changes);
    let old = to.get(GetSchema::by_id(20).with_versions(true)).await.unwrap();
    assert_eq!((old.guid.bytes()[15], old.versions[0].version, old.versions[0].deleted), (0x20, 2, true));
    let settings = to.settings(Some("a")).await.unwrap().effective;
    assert_eq!((settings.compatibility, settings.mode), (Compatibility::None, Mode::ReadWrite));

    model.lock().unwrap().versions.get_mut(&("a".to_owned(), 4)).unwrap().1 = true;
    model.lock().unwrap().asked.clear();
    let report = importer.plan(false).await.unwrap().report;
    assert_eq!((texts(&report.changes), report.unchanged), (vec!["a version 4 (id 21): delete".to_owned()], 3));
    assert!(!model.lock().unwrap().asked.iter().any(|path| path.contains("/versions/")), "the lists are enough");
    assert!(importer.has_seen_all_ids().await);
    model.lock().unwrap().add(("z", 2), 26, "\"float\"", false);
    assert!(!importer.has_seen_all_ids().await);

    // Only the importer that has seen a version at the source may delete it.
    let plan = importer.plan(false).await.unwrap();
    importer.carry_out(plan).await.unwrap();
    model.lock().unwrap().versions.remove(&("z".to_owned(), 2));
    let report = later.plan(false).await.unwrap().report;
    let advised = texts(&report.failures).iter().any(|it| it.contains("`flowstone schema delete z --version 2`"));
    assert!(advised && report.changes.is_empty(), "{report:?}");
    let plan = importer.plan(false).await.unwrap();
    let report = importer.carry_out(plan).await.unwrap();
    assert_eq!(texts(&report.changes), ["z version 2 (id 26): delete, because the source has removed it"]);
    assert!(to.get(GetSchema::by_id(26).with_versions(true)).await.unwrap().versions[0].deleted);

    for (denied, told, has_hidden) in [
        (None, Some(true), true),
        (Some("/schemas/ids/26"), None, true),
        (Some("/schemas/ids/"), None, false),
        (None, None, false),
    ] {
        model.lock().unwrap().denied = denied;
        model.lock().unwrap().has_hidden = told;
        assert_eq!(importer.plan(false).await.unwrap().report.has_hidden, has_hidden, "{denied:?} {told:?}");
    }

    // A source that shows nothing may only hide it.
    model.lock().unwrap().versions.clear();
    let report = importer.plan(false).await.unwrap().report;
    let warnings = report.warnings.join("\n");
    assert!(report.changes.is_empty(), "{report:?}");
    assert!(warnings.contains("lists no schema") && warnings.contains("`flowstone schema delete z`"), "{warnings}");
}

#[tokio::test(flavor = "multi_thread")]
async fn copier_is_synced_only_with_the_schemas_and_a_conflict_stops_no_record() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    from.admin().create_topic(NewTopic::new("t").partitions(1)).await.unwrap();
    to.schemas().register(RegisterSchema::new("own", Source::new(Format::Avro, "\"bytes\""))).await.unwrap();
    let model = Arc::new(Mutex::new(Model::default()));
    model.lock().unwrap().add(("t-value", 1), 1, "\"int\"", false);
    let (url, server) = serve(&model).await;
    let _copier = run(&file(&source, &destination, &format!("registry = '{url}'")));

    let has =
        |problems: &[String], text: &str| problems.iter().any(|it| it.starts_with("schemas: ") && it.contains(text));
    described(&to, "the conflict", |mirror| has(&mirror.problems, "the id 1 belongs to another schema")).await;
    send(&from, "t", 0, &["x"]).await.unwrap();
    until("the record", async || records(&to, "t", 0).await.pop().ok_or_else(String::new)).await;
    assert_eq!(described(&to, "the mirror", |_| true).await.synced_at_ms, None);

    for permanent in [false, true] {
        to.schemas().delete(DeleteVersions::all("own").permanent(permanent)).await.unwrap();
    }
    described(&to, "the former id", |mirror| has(&mirror.problems, "the id 1 belonged to another schema")).await;
    let mut importer = Importer::new(Remote::new(&url).unwrap(), &to).reuse_ids(true);
    let plan = importer.plan(false).await.unwrap();
    assert!(importer.carry_out(plan).await.unwrap().has_all_schemas());
    assert!(!has(&sync(&to).await.problems, ""));
    model.lock().unwrap().add(("t-value", 2), 9, "\"long\"", false);
    sync(&to).await;
    assert_eq!(to.schemas().get(GetSchema::by_id(9)).await.unwrap().source.text, "\"long\"");

    let own = to.schemas().register(RegisterSchema::new("new", Source::new(Format::Avro, "\"float\""))).await;
    assert_refused(own, ErrorCode::SchemaChangeRefused, "register it at the source");

    drop(server);
    described(&to, "the lost registry", |mirror| has(&mirror.problems, "cannot be reached")).await;

    // Copied records may name ids that were never imported.
    to.mirrors().end("m", &["t".to_owned()], false).await.unwrap();
    to.schemas().register(RegisterSchema::new("new", Source::new(Format::Avro, "\"float\""))).await.unwrap();
    assert_eq!(to.schemas().versions("new", false).await.unwrap()[0].id, 100_010);
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_without_its_schemas_is_decoded_only_with_a_named_registry() {
    let (source, destination) = tokio::join!(cluster(1, &[]), cluster(1, &[]));
    let (from, to) = (client(&source).await, client(&destination).await);
    from.admin().create_topic(NewTopic::new("t").partitions(1)).await.unwrap();
    to.admin().create_topic(NewTopic::new("own").partitions(1)).await.unwrap();
    from.schemas().register(RegisterSchema::new("t-value", Source::new(Format::Avro, "\"boolean\""))).await.unwrap();
    to.schemas().register(RegisterSchema::new("own-value", Source::new(Format::Avro, "\"int\""))).await.unwrap();
    let _copier = run(&file(&source, &destination, ""));
    described(&to, "the omission", |mirror| mirror.left_out.iter().flatten().any(|it| it.kind == "schemas")).await;

    // Schema 1 makes this `true` at the source, and -1 at the destination.
    let value = [0, 0, 0, 0, 1, 1];
    let decode = async |registry: Registry, topic: &str| {
        let named = Part::Value.named(Some(&value), std::iter::empty()).unwrap().in_topic(topic);
        let mut decoder = Decoder::new(registry);
        decoder.note(named);
        decoder.load().await.unwrap();
        decoder.decode(named).json
    };
    let refusal = decode(Registry::of(&to), "t").await.unwrap_err();
    assert!(refusal.kind() == ErrorKind::InvalidRecord && refusal.to_string().contains("--registry"), "{refusal}");
    assert_eq!(decode(Registry::of(&to), "own").await.unwrap(), "-1");

    let (url, _server) = serve(&Arc::new(Mutex::new(Model { by_id: Some("\"boolean\""), ..Model::default() }))).await;
    assert_eq!(decode(Registry::remote(Remote::new(&url).unwrap()), "t").await.unwrap(), "true");
}
