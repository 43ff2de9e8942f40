use std::sync::Arc;
use std::time::Duration;

use flowstone_client::placement::KeyPartitioner::{self, Crc32, Murmur2};

use super::*;
use crate::engine::{OwnedRecord, named, tag, value_key};
use crate::layout::Existing;
use crate::manifest::placement::{self, Fitting, Survey};
use crate::{App, BoxError, Key, Stream, Timestamp, Topic, Window, Within, text};

const ORDERS: Topic<String, String> = Topic::new("orders", text());
const NAMES: Topic<String, String> = Topic::new("names", text());
/// It has the partitioner crc32.
const PYTHON: Topic<String, String> = Topic::new("python", text());

type Version = fn(&App, Stream<String, String>);

const NOTHING: Version = |_, _| {};
const COUNT: Version = |_, orders| drop(orders.count("n"));
const SHUFFLED: Version = |_, orders| drop(orders.shuffle().count("n"));
const KEYED: Version = |_, orders| drop(orders.key_by(Clone::clone).count("n"));
const LOOKING_UP: Version = |app, orders| drop(orders.key_by(Clone::clone).lookup(&app.table(NAMES), |_, _| ()));

macro_rules! keys {
    ($($type:ident $($name:literal)?),+) => {$(
        #[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
        struct $type;

        impl Key for $type {
            $(fn name() -> String {
                $name.to_owned()
            })?

            fn encode(&self, _: &mut Vec<u8>) {}

            fn decode(_: &[u8]) -> Result<Self, BoxError> {
                Ok(Self)
            }
        }
    )+};
}

keys!(Town, Shop, City "Town");

fn layout(version: Version) -> Layout {
    let app = App::new("app");
    version(&app, app.stream(ORDERS));
    let topics = [("orders", Murmur2), ("names", Murmur2), ("python", Crc32)];
    let topics =
        topics.map(|(name, partitioner)| (name.to_owned(), Existing { id: name.into(), partitions: 4, partitioner }));
    Layout::new(Arc::new(app.into_plan().unwrap().0), topics.into(), 0).unwrap()
}

/// Returns the manifest after these versions, as it is read from its topic.
fn after(versions: &[Version]) -> Manifest {
    let manifest = versions.iter().fold(Manifest::default(), |stored, version| stored.with(&layout(*version)));
    let records: Vec<_> = (manifest.records().into_iter())
        .map(|(key, value)| OwnedRecord { key: Some(key), value: Some(value), ..OwnedRecord::default() })
        .collect();
    Manifest::of(records.iter().map(OwnedRecord::raw)).unwrap()
}

/// Returns the manifest that release 0.2.0 writes for a version.
fn released(version: Version) -> Manifest {
    let mut manifest = after(&[version]);
    manifest.stores.retain(|_, store| store.kind != LOOKUP);
    for store in manifest.stores.values_mut() {
        (store.key_type, store.feeds, store.sources, store.is_unchecked) = Default::default();
    }
    (manifest.shuffles, manifest.sources) = Default::default();
    manifest.app.format = 1;
    manifest
}

/// Returns the refusal, or else the stores whose keys and the topics whose records must be looked at.
fn outcome(stored: &Manifest, version: Version) -> String {
    let layout = layout(version);
    if let Err(refusal) = check(stored, &layout) {
        return refusal.to_string();
    }
    let stores = placement::doubted(stored, &layout).into_iter().map(|(name, _)| name.clone());
    let topics = leftovers(stored, &layout).into_iter().map(|leftover| leftover.topic);
    format!("{:?}", stores.chain(topics).chain(new_follower(stored, &layout).map(str::to_owned)).collect::<Vec<_>>())
}

fn windows(orders: &Stream<String, String>) {
    let _ = orders.window(Window::tumbling(Duration::from_secs(1))).count("n");
}

#[test]
fn each_change_goes_on_is_checked_or_is_refused() {
    let town: Version = |_, orders| drop(orders.key_by(|_| Town).count("n"));
    let timed: Version = |_, orders| windows(&orders);
    let event_time: Version = |_, orders| windows(&orders.event_time(|_| Timestamp(0)));
    let with_names: Version = |app, _| drop(app.table(NAMES));
    let rows: [(&[Version], Version, &str); 21] = [
        (&[COUNT], COUNT, "[]"),
        (&[NOTHING], KEYED, "[]"),
        (&[COUNT], SHUFFLED, r#"["n"]"#),
        (&[COUNT], KEYED, r#"["n"]"#),
        (&[SHUFFLED], KEYED, r#"["app.orders.shuffle"]"#),
        (&[SHUFFLED], COUNT, "straight from `orders`"),
        (&[KEYED], COUNT, "straight from `orders`"),
        (&[COUNT], |app, _| drop(app.stream(NAMES).count("n")), "straight from `names`"),
        (&[with_names], LOOKING_UP, r#"["names"]"#),
        (&[LOOKING_UP], with_names, r#"["app.orders.names.shuffle", "app.orders.names.lookup.changelog"]"#),
        (&[SHUFFLED], |_, orders| drop(orders.map(|it| it.len()).shuffle().count("n")), r#"["app.orders.shuffle"]"#),
        (
            &[COUNT],
            |_, orders| drop(orders.sum("n", String::len)),
            "holds count by `String`, but this program makes it sum",
        ),
        (
            &[town],
            |_, orders| drop(orders.key_by(|_| Shop).count("n")),
            "by `Town`, but this program makes it count by `Shop`",
        ),
        (&[town], |_, orders| drop(orders.key_by(|_| City).count("n")), "[]"),
        (&[timed], event_time, "from its timestamps, but this program takes it from `event_time`"),
        (&[NOTHING], event_time, "[]"),
        (&[COUNT, NOTHING], COUNT, "lacks the records"),
        (&[KEYED, NOTHING], KEYED, "lacks the records"),
        // The store's source has rested with it.
        (&[with_names, NOTHING], with_names, "[]"),
        (&[LOOKING_UP, with_names], LOOKING_UP, r#"["names"]"#),
        (&[with_names], |app, _| drop(app.table(NAMES).group_by(Clone::clone).count("n")), r#"["n.rows"]"#),
    ];
    for (row, (earlier, version, wanted)) in rows.into_iter().enumerate() {
        let found = outcome(&after(earlier), version);
        assert!(found.contains(wanted), "row {row}: {found}");
    }
    for version in [COUNT, SHUFFLED, KEYED, LOOKING_UP, town, event_time] {
        assert_eq!([outcome(&released(version), version), outcome(&after(&[version]), version)], ["[]", "[]"]);
    }
    assert_eq!(outcome(&released(COUNT), SHUFFLED), r#"["n"]"#);
    for earlier in [SHUFFLED, KEYED] {
        assert!(outcome(&released(earlier), COUNT).contains("straight from `orders`"));
    }
}

fn join<V: crate::Data, W: crate::Data>(left: &Stream<String, V>, right: &Stream<String, W>) {
    let _ = left.join("n", right, Within::around(Duration::from_secs(1)), |_, _| ());
}

#[test]
fn swapped_sides_of_a_join_are_refused() {
    let pairs: [[Version; 2]; 4] = [
        [|app, orders| join(&orders, &app.stream(NAMES)), |app, orders| join(&app.stream(NAMES), &orders)],
        [
            |app, orders| join(&orders.key_by(Clone::clone).named("x"), &app.stream(NAMES).named("x")),
            |app, orders| join(&app.stream(NAMES).key_by(Clone::clone).named("x"), &orders.named("x")),
        ],
        [|_, it| join(&it, &it.map(|it| it.len())), |_, it| join(&it.map(|it| it.len()), &it)],
        [
            |_, it| join(&it, &it.count("c").map(|_| String::new()).changes()),
            |_, it| join(&it.count("c").map(|_| String::new()).changes(), &it),
        ],
    ];
    for [version, swapped] in pairs {
        assert_eq!(outcome(&after(&[version]), version), "[]");
        let found = outcome(&after(&[version]), swapped);
        assert!(found.contains("Swap the sides back"), "{found}");
    }
    let wider: Version = |app, orders| join(&orders, &app.stream(NAMES).merge(&orders));
    assert_eq!(outcome(&after(&[pairs[0][0]]), wider), "[]");
}

#[test]
fn process_is_outdated_once_a_version_without_its_store_has_started() {
    let stored = after(&[COUNT, NOTHING]);
    assert!(stored.outdates(&layout(COUNT)) && !stored.outdates(&layout(NOTHING)));
    assert!(!after(&[NOTHING, COUNT]).outdates(&layout(NOTHING)));
}

#[test]
fn renamed_lookup_is_told_the_name_that_keeps_it() {
    let stored = after(&[LOOKING_UP]);
    let renamed = layout(|app, orders| LOOKING_UP(app, orders.named("once")));
    let refusals: Vec<_> = leftovers(&stored, &renamed).iter().map(|it| it.refusal(&renamed, 1).to_string()).collect();
    assert!(refusals.len() == 2 && refusals.iter().all(|it| it.contains(r#"`.named("orders")`"#)), "{refusals:?}");
}

#[test]
fn shuffle_follows_the_state_and_source_must_fit_it() {
    let placed = |earlier, version, fits: &[KeyPartitioner]| {
        let mut layout = layout(version);
        let placed = placement::place(&after(&[earlier]), &mut layout, &Fitting::from([("n".into(), fits.to_vec())]));
        placed.map(|()| *layout.partitioners.last().unwrap()).map_err(|error| error.to_string())
    };
    assert_eq!(placed(COUNT, SHUFFLED, &[Crc32]), Ok(Crc32));
    assert_eq!(placed(COUNT, SHUFFLED, &[Crc32, Murmur2]), Ok(Murmur2));
    assert!(placed(COUNT, SHUFFLED, &[]).unwrap_err().contains("no partitioner"));
    let joined: Version = |app, orders| drop(orders.shuffle().lookup(&app.table(PYTHON), |_, _| ()).count("n"));
    assert_eq!(placed(COUNT, joined, &[Crc32]), Ok(Crc32));
    assert!(placed(COUNT, joined, &[Murmur2]).unwrap_err().contains("topic `python` has the partitioner crc32"));
}

#[test]
fn survey_finds_the_keys_of_each_kind_of_store_and_forgets_deleted_ones() {
    let key =
        (0..=u8::MAX).map(|byte| [byte]).find(|key| Crc32.partition(key, 4) != Murmur2.partition(key, 4)).unwrap();
    for (kind, entry) in [
        ("count", value_key(&key)),
        ("count in windows of 1 ms, every 1 ms", [&[tag::OWN; 9][..], &key].concat()),
        ("count in windows of sessions with a gap of 1 ms", named(tag::OWN, &key, &[0; 8])),
        ("pattern of 2 events", [&[tag::OWN; 21][..], &key].concat()),
    ] {
        let store = StoreEntry { kind: kind.to_owned(), ..after(&[COUNT]).stores["n"].clone() };
        let mut survey = Survey::new(&store, Crc32.partition(&key, 4));
        survey.take(Raw { offset: 0, timestamp: 0, key: Some(&entry), value: Some(b"") });
        assert!(survey.fits(Crc32) && !survey.fits(Murmur2), "{kind}");
        survey.take(Raw { offset: 1, timestamp: 0, key: Some(&entry), value: None });
        assert!(survey.fits(Murmur2), "{kind}");
    }
}
