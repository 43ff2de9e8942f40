//! What a pipe with many tables does at its start, so that the stream need not.

use flowstone_client::schemas::GetVersion;

use super::shop::Shop;

const TABLES: usize = 20;

/// Returns how often the pipe has stored the state of all its tables.
async fn times_stored(shop: &Shop) -> usize {
    let records = shop.world.records(&format!("{}.pipe", shop.database.name())).await;
    records.iter().filter(|record| record.key.as_deref() == Some("tables".as_bytes())).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn first_changes_find_their_schemas_registered_and_store_no_tables() {
    let names = Vec::from_iter((0..TABLES).map(|number| format!("t{number}")));
    let for_all = |sql: &str| String::from_iter(names.iter().map(|name| sql.replace("NAME", name)));
    let from = format!("tables = {names:?}\nsnapshot = false");
    let Some(shop) = Shop::new(&for_all("create table NAME (id int primary key);"), &from).await else { return };
    let _running = shop.run().await;
    for name in &names {
        let first = GetVersion::new(format!("{}-value", shop.topic(name)), 1);
        shop.world.client.schemas().get_version(first).await.unwrap();
    }

    let stored = times_stored(&shop).await;
    shop.sql(&for_all("insert into NAME values (1);"));
    shop.until_equal(&names[TABLES - 1]).await;
    assert_eq!(times_stored(&shop).await, stored);
}

#[tokio::test(flavor = "multi_thread")]
async fn first_change_has_the_columns_and_the_key_of_its_own_time() {
    let sql = "create table wider (id int primary key); create table rekeyed (id int primary key, n int)";
    let Some(shop) = Shop::new(sql, "tables = ['wider', 'rekeyed']").await else { return };
    let _running = shop.run().await;
    shop.sql(
        "begin; alter table wider add n int; alter table rekeyed drop constraint rekeyed_pkey, add primary key (n);
        insert into wider values (1, 2); insert into rekeyed values (1, 2); commit",
    );
    assert_eq!(shop.changes("wider", 1).await[0].value["after"]["n"], 2);
    assert_eq!(shop.changes("rekeyed", 1).await[0].key.to_string(), r#"{"n":2}"#);
}
