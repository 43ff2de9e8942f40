//! A pipe that continues Debezium's topics must give each row the key that it has there.

use flowstone_client::NewTopic;

use super::shop::Shop;

/// Debezium 3.8 has written this key for the same table.
const SCHEMA: &str = r#"{"type":"struct","fields":[{"type":"int32","optional":false,"default":0,"field":"id"},{"type":"string","optional":false,"default":"north","field":"region"}],"optional":false,"name":"connect.public.accounts.Key"}"#;
const PAYLOAD: &str = r#"{"id":1,"region":"é\uD83D\uDE00"}"#;

/// Returns a shop with a slot, whose compacted topic has a record of `key`.
async fn left_with(key: &str) -> Option<Shop> {
    let sql = "create table t (id serial, region text default 'north', n int, primary key (id, region));
        alter table t replica identity full; insert into t values (1, 'é😀', 0); create publication theirs for table t;
        select pg_create_logical_replication_slot(current_database(), 'pgoutput')";
    let shop = Shop::new(sql, "").await?;
    let topic = NewTopic::new(shop.topic("t")).partitions(1).config("cleanup.policy", "compact");
    shop.world.client.admin().create_topic(topic).await.unwrap();
    shop.world.send(&shop.topic("t"), &[(key, "{}")]).await;
    Some(shop)
}

fn take_slot(shop: &mut Shop, types: &str, format: &str) {
    let slot = format!("slot = '{}'\npublication = 'theirs'\nsnapshot = false", shop.database.name());
    shop.configure(&format!("tables = ['t']\n{slot}\ntypes = '{types}'\nformat = '{format}'"));
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_keep_debeziums_schema_through_restarts_and_copies() {
    let key = format!(r#"{{"schema":{SCHEMA},"payload":{PAYLOAD}}}"#);
    let Some(mut shop) = left_with(&key).await else { return };
    take_slot(&mut shop, "debezium", "connect");
    for (sql, count) in [("update t set n = 1", 2), ("alter table t add m int default 1", 3), ("truncate t", 4)] {
        shop.sql(sql);
        let running = shop.run().await;
        shop.changes("t", count).await;
        running.stop().await;
    }
    let records = shop.world.records(&shop.topic("t")).await;
    let keys = Vec::from_iter(records.iter().map(|it| str::from_utf8(it.key_bytes().unwrap()).unwrap()));
    // Connect's converter fails at a key without `schema` and `payload`.
    assert_eq!(keys, [key.as_str(), &key, &key, r#"{"schema":null,"payload":{}}"#]);
}

#[tokio::test(flavor = "multi_thread")]
async fn move_that_would_give_rows_a_second_key_is_refused() {
    let Some(mut shop) = left_with(PAYLOAD).await else { return };
    let wrapped = |schema: &str| format!(r#"{{"schema":{schema},"payload":{PAYLOAD}}}"#);
    for (key, types, format, is_refused) in [
        (PAYLOAD.to_owned(), "debezium", "json", false),
        (PAYLOAD.to_owned(), "exact", "json", true),
        (PAYLOAD.to_owned(), "debezium", "connect", true),
        (r#"{"id":1}"#.to_owned(), "debezium", "json", true),
        (wrapped(SCHEMA), "debezium", "json", true),
        (wrapped(&SCHEMA.replace("int32", "int64")), "debezium", "connect", true),
        ("\0\0\0\0\x07\x02\x02a".to_owned(), "debezium", "avro", true),
    ] {
        shop.world.send(&shop.topic("t"), &[(&key, "{}")]).await;
        take_slot(&mut shop, types, format);
        let refusals = shop.refusals().await;
        assert!(refusals.iter().all(|it| it.text.contains("a second key")), "{refusals:?}");
        assert_eq!(refusals.len(), usize::from(is_refused), "{key} as {types} and {format}");
    }
}
