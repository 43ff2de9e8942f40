//! Continues the Iceberg tables that earlier releases wrote.

use std::fs;

use flowstone_test_support::stores::{Store, compare, entries, fields, items};
use serde_json::{Value, json};

use super::Brokers;

/// A table's files name each other by absolute paths. In a store, the lake's path is padded to this length, so that it
/// can be replaced without changing any size.
const PATH_BYTES: usize = 160;

#[test]
fn tables_of_0_4_0_go_on() {
    go_on("0.4.0/table", "orders");
}

#[test]
fn partitioned_tables_of_0_5_0_go_on() {
    go_on("0.5.0/tables-by-day", "shop-notes");
}

/// Checks that a writer adds each record that a table lacks once, and that a key can then be erased from `keyed`.
fn go_on(name: &str, keyed: &str) {
    let store = Store::unpack(name);
    let lake = move_lake(&store);
    let brokers = Brokers::start(&store.brokers());
    let describe = |table: &str| brokers.run(&format!("table describe {table} --in {lake} -o json")).json();
    let rows = |table: &str| describe(table)["rows"].as_u64().expect("a number");
    let copy = |table: &str| brokers.run(&format!("table run {table} --to {lake} --once")).ok();
    // The command reads every file. It fails for a row that is missing, is there twice, or has no record.
    let verify = |table: &str| -> u64 {
        let partitions = brokers.run(&format!("table verify {table} --in {lake} -o json")).json();
        items(&partitions).iter().map(|it| it["behind"].as_u64().expect("a number")).sum()
    };

    for (table, saved) in fields(&store.expected["tables"]) {
        let mut described = describe(table);
        described["columns"] = items(&described["columns"]).iter().map(|it| it["name"].clone()).collect();
        compare(table, &saved["described"], &described).unwrap();
        assert_eq!(saved["behind"], verify(table), "{table}");

        let had = rows(table);
        copy(table);
        assert_eq!(saved["to_copy"], rows(table) - had, "{table}");
        assert_eq!(verify(table), 0, "{table}");
        compare(table, &saved["columns"], &columns(&lake, table)).unwrap();
    }

    let (had, erased) = (rows(keyed), brokers.records(keyed).iter().filter(|it| it["key"] == "bob").count() as u64);
    assert!(erased > 0);
    brokers.run(&format!("key erase {keyed} bob --yes")).ok();
    brokers.run(&format!("table erase {keyed} bob --in {lake} --yes")).ok();
    copy(keyed);
    assert_eq!((rows(keyed), verify(keyed)), (had - erased, 0));
}

/// Gives the lake a path of the stored length, writes that path into its tables, and returns it.
fn move_lake(store: &Store) -> String {
    let unpacked = store.path("lake").canonicalize().expect("the store has a lake");
    let [old, new] = ["/nonexistent/lake", unpacked.to_str().expect("a text")].map(|it| format!("{it:_<PATH_BYTES$}"));
    assert_eq!(new.len(), PATH_BYTES, "the temporary folder's path is too long");
    for file in entries(&unpacked).iter().flat_map(|table| entries(&table.join("metadata"))) {
        let mut bytes = fs::read(&file).expect("it is readable");
        while let Some(at) = bytes.windows(PATH_BYTES).position(|window| window == old.as_bytes()) {
            bytes[at..at + PATH_BYTES].copy_from_slice(new.as_bytes());
        }
        fs::write(file, bytes).expect("it is writable");
    }
    fs::rename(&unpacked, &new).expect("the name is free");
    new
}

/// Returns a table's columns by their ids, with which readers find them in old files.
fn columns(lake: &str, table: &str) -> Value {
    let read = |name: &str| fs::read_to_string(format!("{lake}/{table}/metadata/{name}")).expect("it is readable");
    let newest = read(&format!("v{}.metadata.json", read("version-hint.text").trim()));
    let metadata: Value = serde_json::from_str(&newest).expect("JSON");
    let schema = items(&metadata["schemas"]).iter().find(|it| it["schema-id"] == metadata["current-schema-id"]);
    items(&schema.expect("a current schema")["fields"]).iter().map(|it| (it["id"].to_string(), json!(it))).collect()
}
