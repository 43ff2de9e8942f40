use std::collections::BTreeMap;

use bytes::Bytes;
use flowstone_protocol::internal::{SchemaReferenceValue, SchemaValue, SchemasCheckpoint};
use flowstone_protocol::pb::{SchemaCompatibility, SchemaMode};
use flowstone_protocol::{ErrorCode, Offset, Timestamp, pb};
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::commands::{Basis, IDS_SKIPPED, Import, Limits, Registration, SchemaCommand, SchemaReply};
use super::record::SchemaRecord;
use super::table::{LATEST, SchemaTable};
use crate::coordinator::{LoggedRecord, StateMachine};

const LIMITS: Limits = Limits { versions: 1000, bytes: 1 << 20 };

/// A table with the log that built it.
#[derive(Clone, Default)]
struct Registry {
    table: SchemaTable,
    log: Vec<(Option<Bytes>, Option<Bytes>)>,
}

impl Registry {
    fn run(&mut self, command: SchemaCommand) -> Result<SchemaReply, ErrorCode> {
        let (records, reply) = self.table.decide(command, Timestamp::new(7));
        for record in records {
            let (key, value) = record.to_log();
            let read = SchemaRecord::from_log(key.clone(), value.clone()).unwrap();
            self.table.apply(read, Offset::new(self.log.len() as i64)).unwrap();
            self.log.push((key, value));
        }
        reply.map_err(|error| error.code)
    }

    fn new_version(&self, subject: &str, text: &str, references: &[(&str, i32)]) -> Registration {
        let reference = |(subject, version): &(&str, i32)| SchemaReferenceValue {
            name: "name".to_owned(),
            subject: (*subject).to_owned(),
            version: *version,
        };
        let references: Vec<_> = references.iter().map(reference).collect();
        Registration {
            subject: subject.to_owned(),
            basis: Basis::of(&self.table, subject, &references),
            schema: SchemaValue {
                text: text.to_owned(),
                identity: format!("{text:32}").into(),
                references,
                ..Default::default()
            },
            version: 0,
            import: None,
            losses: 0,
            limits: LIMITS,
            validate_only: false,
        }
    }

    /// Returns the version and the id.
    fn submit(&mut self, registration: Registration) -> Result<(i32, i32), ErrorCode> {
        match self.run(SchemaCommand::Register(Box::new(registration)))? {
            SchemaReply::Registered { version, .. } => Ok((version.version, version.id)),
            other => panic!("{other:?}"),
        }
    }

    fn register(&mut self, subject: &str, text: &str) -> Result<(i32, i32), ErrorCode> {
        self.submit(self.new_version(subject, text, &[]))
    }

    fn import(
        &mut self,
        subject: &str,
        text: &str,
        version: i32,
        id: i32,
        guid: &str,
    ) -> Result<(i32, i32), ErrorCode> {
        let import = Some(Import { id, deleted: false, in_any_mode: true, reuses_id: false });
        let mut new = Registration { version, import, ..self.new_version(subject, text, &[]) };
        new.schema.guid = Bytes::copy_from_slice(guid.as_bytes());
        self.submit(new)
    }

    fn delete(&mut self, subject: &str, version: i32, permanent: bool) -> Result<Vec<i32>, ErrorCode> {
        let request =
            pb::DeleteSchemaVersionsRequest { subject: subject.to_owned(), version, permanent, import: false };
        match self.run(SchemaCommand::Delete(request))? {
            SchemaReply::Deleted(versions) => Ok(versions),
            other => panic!("{other:?}"),
        }
    }

    fn set(&mut self, subject: &str, level: SchemaCompatibility, mode: SchemaMode) -> Result<(), ErrorCode> {
        let set = Some(pb::SchemaSettings { compatibility: level.into(), mode: mode.into(), ..Default::default() });
        let request = pb::AlterSchemaSettingsRequest { subject: subject.to_owned(), set, ..Default::default() };
        self.run(SchemaCommand::AlterSettings(request, LIMITS)).map(drop)
    }

    /// Returns the state that the log gives after compaction.
    fn compacted(&self) -> SchemaTable {
        let last: BTreeMap<_, _> = self.log.iter().enumerate().map(|(at, (key, _))| (key, at)).collect();
        let mut table = SchemaTable::default();
        for (at, (key, value)) in self.log.iter().enumerate() {
            if last[key] == at && value.is_some() {
                table.set(SchemaRecord::from_log(key.clone(), value.clone()).unwrap()).unwrap();
            }
        }
        table.applied = self.table.applied;
        table
    }
}

/// The naive model: a list of (subject, version, text, id, deleted).
#[derive(Default)]
struct Model {
    rows: Vec<(String, i32, String, i32, bool)>,
    id_max: i32,
}

impl Model {
    fn register(&mut self, subject: &str, text: &str) -> (i32, i32) {
        if let Some(row) = self.rows.iter().find(|row| row.0 == subject && row.2 == text && !row.4) {
            return (row.1, row.3);
        }
        let id = self.rows.iter().find(|row| row.2 == text).map_or(self.id_max + 1, |row| row.3);
        let version = self.rows.iter().filter(|row| row.0 == subject).map(|row| row.1).max().unwrap_or(0) + 1;
        self.rows.retain(|row| row.0 != subject || row.3 != id);
        self.rows.push((subject.to_owned(), version, text.to_owned(), id, false));
        self.id_max = self.id_max.max(id);
        (version, id)
    }

    fn delete(&mut self, subject: &str, version: i32, permanent: bool) -> Option<Vec<i32>> {
        let named = |row: &(String, i32, String, i32, bool)| row.0 == subject && (version == 0 || row.1 == version);
        if permanent && self.rows.iter().any(|row| named(row) && !row.4) {
            return None;
        }
        let versions: Vec<_> = self.rows.iter().filter(|row| named(row) && row.4 == permanent).map(|it| it.1).collect();
        self.rows.retain(|row| !(permanent && named(row)));
        self.rows.iter_mut().filter(|row| named(row)).for_each(|row| row.4 = true);
        (!versions.is_empty()).then_some(versions)
    }
}

#[test]
fn table_equals_naive_model_and_survives_compaction_and_checkpoints() {
    for seed in 0..60 {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut registry, mut model) = (Registry::default(), Model::default());
        let mut meanings = BTreeMap::new();
        for _ in 0..120 {
            let subject = ["a", "b", "c"][random.random_range(0..3)];
            if random.random_bool(0.5) {
                let text = format!("schema {}", random.random_range(0..6));
                let (version, id) = model.register(subject, &text);
                assert_eq!(registry.register(subject, &text), Ok((version, id)), "seed {seed}");
                assert_eq!(*meanings.entry(id).or_insert_with(|| text.clone()), text, "seed {seed}");
            } else {
                let (version, permanent) = (random.random_range(0..5), random.random_bool(0.5));
                let deleted = registry.delete(subject, version, permanent).ok();
                assert_eq!(deleted, model.delete(subject, version, permanent), "seed {seed}");
            }
            for id in 1..=model.id_max {
                let text = registry.table.schema(id).ok().map(|schema| &schema.text);
                assert_eq!(text, model.rows.iter().find(|row| row.3 == id).map(|row| &row.2), "seed {seed}");
            }
            assert_eq!(registry.table.size().versions, model.rows.len());
        }
        assert_eq!(registry.compacted(), registry.table, "seed {seed}");
        let mut restored = SchemaTable::default();
        restored.restore(&registry.table.checkpoint()).unwrap();
        assert_eq!(restored, registry.table, "seed {seed}");
        let mut from_backup = Registry::default();
        let entries = SchemasCheckpoint::decode(registry.table.checkpoint()).unwrap().entries;
        for piece in entries.chunks(3).flat_map(|piece| [piece, piece]) {
            from_backup.run(SchemaCommand::Restore(piece.to_vec())).unwrap();
        }
        assert_eq!(from_backup.log.len(), entries.len(), "seed {seed}");
        from_backup.table.applied = registry.table.applied;
        assert_eq!(from_backup.table, registry.table, "seed {seed}");
    }
}

#[test]
fn registration_is_checked_again_if_what_it_saw_has_changed() {
    let changes: [fn(&mut Registry); 4] = [
        |it| assert!(it.register("s", "other").is_ok()),
        |it| assert!(it.delete("s", 1, false).is_ok()),
        |it| assert!(it.delete("shared", 1, false).is_ok()),
        |it| assert!(it.set("", SchemaCompatibility::Full, SchemaMode::Unspecified).is_ok()),
    ];
    for change in changes {
        let mut registry = Registry::default();
        registry.register("s", "first").unwrap();
        registry.register("shared", "type").unwrap();
        let new = registry.new_version("s", "second", &[("shared", 1)]);
        let mut unrelated = registry.clone();
        unrelated.register("t", "other").unwrap();
        assert_eq!(unrelated.submit(new.clone()), Ok((2, 4)));
        // The repeated command gets the same answer, although its basis has changed.
        assert_eq!(unrelated.submit(new.clone()), Ok((2, 4)));
        change(&mut registry);
        assert_eq!(registry.run(SchemaCommand::Register(Box::new(new))), Ok(SchemaReply::Outdated));
    }
}

#[test]
fn each_loss_skips_ids_even_if_the_earlier_skip_was_lost() {
    let mut registry = Registry::default();
    registry.register("s", "kept").unwrap();
    let after = |registry: &mut Registry, losses, text| {
        registry.submit(Registration { losses, ..registry.new_version(text, text, &[]) }).map(|(_, id)| id)
    };
    assert_eq!(after(&mut registry.clone(), 1, "lost"), Ok(IDS_SKIPPED + 2));
    assert_eq!(after(&mut registry, 2, "new"), Ok(2 * IDS_SKIPPED + 2));
    assert_eq!(after(&mut registry, 2, "next"), Ok(2 * IDS_SKIPPED + 3));
    registry.import("high", "high", 1, i32::MAX, "").unwrap();
    assert_eq!(after(&mut registry, 2, "none left"), Err(ErrorCode::SchemaChangeRefused));
}

#[test]
fn import_keeps_ids_and_never_gives_one_to_another_schema() {
    let mut registry = Registry::default();
    assert_eq!(registry.import("s", "one", 3, 40, ""), Ok((3, 40)));
    let derived = registry.table.schema(40).unwrap().guid.clone();
    let written = registry.log.len();
    assert_eq!(registry.import("s", "one", 3, 40, ""), Ok((3, 40)));
    assert_eq!(registry.log.len(), written);
    assert_eq!(registry.import("s", "one", 3, 40, "guid"), Ok((3, 40)));
    for guid in [&derived[..], b"guid"] {
        assert_eq!(registry.table.ids_of(guid).collect::<Vec<_>>(), [40]);
    }
    for (subject, text, version, id, guid) in
        [("t", "two", 1, 40, ""), ("s", "two", 3, 41, ""), ("t", "two", 1, 41, "guid"), ("s", "one", 3, 40, "other")]
    {
        assert_eq!(registry.import(subject, text, version, id, guid), Err(ErrorCode::SchemaChangeRefused));
    }
    assert_eq!(registry.import("s", "older", 1, 7, ""), Ok((1, 7)));
    assert_eq!(registry.register("s", "new"), Ok((4, 41)));

    // Records may still name an id after its permanent deletion.
    for (version, permanent) in [(1, false), (1, true), (4, false), (4, true)] {
        registry.delete("s", version, permanent).unwrap();
    }
    assert_eq!(registry.import("t", "other", 1, 7, ""), Err(ErrorCode::SchemaChangeRefused));
    assert_eq!(registry.import("t", "older", 1, 7, ""), Ok((1, 7)));
    let import = Some(Import { id: 41, deleted: false, in_any_mode: true, reuses_id: true });
    assert_eq!(registry.submit(Registration { import, ..registry.new_version("u", "other", &[]) }), Ok((1, 41)));
    assert!(registry.table.retired.is_empty());

    let reserve = pb::AlterSchemaSettingsRequest { reserve_ids_to: 90, ..Default::default() };
    registry.run(SchemaCommand::AlterSettings(reserve, LIMITS)).unwrap();
    assert_eq!(registry.register("s", "newest"), Ok((4, 91)));
}

#[test]
fn referenced_version_stays_while_any_id_needs_it() {
    let mut registry = Registry::default();
    registry.register("shared", "type").unwrap();
    registry.submit(registry.new_version("s", "user", &[("shared", 1)])).unwrap();
    assert_eq!(registry.delete("shared", 0, false), Err(ErrorCode::SchemaReferenced));
    assert_eq!(registry.delete("s", 0, true), Err(ErrorCode::SubjectNotDeleted));
    assert_eq!(registry.delete("s", 1, true), Err(ErrorCode::SchemaVersionNotDeleted));
    assert_eq!(registry.delete("s", LATEST, false), Ok(vec![1]));
    assert_eq!(registry.delete("s", 1, false), Err(ErrorCode::SchemaVersionDeleted));
    assert_eq!(registry.delete("s", 0, false), Err(ErrorCode::SubjectDeleted));
    assert_eq!(registry.delete("shared", 0, false), Ok(vec![1]));
    assert_eq!(registry.delete("shared", 0, true), Err(ErrorCode::SchemaReferenced));
    assert_eq!(registry.register("shared", "type"), Ok((2, 1)));
    assert!(registry.table.version("shared", 1, true).is_ok());
    assert_eq!(registry.delete("s", 0, true), Ok(vec![1]));
    assert_eq!(registry.delete("shared", 1, true), Ok(vec![1]));
}

#[test]
fn modes_and_limits_refuse_changes_but_not_known_schemas() {
    use SchemaCompatibility::{Full, Unspecified};

    let mut registry = Registry::default();
    registry.register("s", "one").unwrap();
    let refused = ErrorCode::SchemaChangeRefused;
    assert_eq!(registry.set("", Unspecified, SchemaMode::Import), Err(refused));
    registry.set("", Unspecified, SchemaMode::Readonly).unwrap();
    assert_eq!(registry.register("s", "one"), Ok((1, 1)));
    assert_eq!(registry.register("s", "two"), Err(refused));
    assert_eq!(registry.delete("s", 1, false), Err(refused));
    assert_eq!(registry.set("s", Full, SchemaMode::Unspecified), Err(refused));
    registry.set("s", Unspecified, SchemaMode::Readwrite).unwrap();
    assert_eq!(registry.register("s", "two"), Ok((2, 2)));
    for limits in [Limits { versions: 2, ..LIMITS }, Limits { bytes: registry.table.size().bytes, ..LIMITS }] {
        let new = Registration { limits, ..registry.new_version("s", "three", &[]) };
        assert_eq!(registry.submit(new), Err(ErrorCode::SchemaTooLarge));
    }
    registry.set("", Unspecified, SchemaMode::ReadonlyOverride).unwrap();
    assert_eq!(registry.register("s", "three"), Err(refused));
    assert_eq!(registry.import("s", "three", 3, 9, ""), Ok((3, 9)));
}
