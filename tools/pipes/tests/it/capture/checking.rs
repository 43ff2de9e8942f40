//! What a check refuses, and whether its SQL mends that.

use flowstone_pipes::Reset;

use super::shop::{Shop, operations};
use crate::support::file;

#[tokio::test(flavor = "multi_thread")]
async fn refusals_change_nothing_and_their_sql_mends_them() {
    let sql = "create table keyless (n int); create table docs (id int primary key, body text);
        create unlogged table fleeting (id int primary key);
        create table hidden (id int primary key); alter table hidden enable row level security;
        create table split (id int, body text) partition by range (id); create table part partition of split default;
        select format('create role %I login', current_database()) \\gexec";
    let Some(mut shop) = Shop::new(sql, "tables = ['keyless', 'docs', 'fleeting', 'hidden', 'split']").await else {
        return;
    };
    shop.text = shop.text.replace("postgres@", &format!("{}@", shop.database.name()));

    let refusals = shop.refusals().await;
    let all = Vec::from_iter(refusals.iter().map(|finding| finding.text.as_str())).join("\n");
    for wanted in [
        "may not read changes",
        "may not read public.docs",
        "public.keyless has no replica identity",
        "public.split has no replica identity",
        "public.docs can have large values",
        "public.fleeting is unlogged",
        "row security would hide rows of public.hidden",
        "must get public.docs",
    ] {
        assert!(all.contains(wanted), "{wanted}: {all}");
    }
    assert!(shop.start().ended().await.to_string().contains("replica identity full"));
    assert_eq!(shop.sql("update keyless set n = 1; select count(*) from pg_publication"), "0");

    for refusal in refusals {
        shop.sql(&refusal.sql.unwrap());
    }
    assert_eq!(shop.refusals().await, []);
    let _running = shop.run().await;
    shop.sql("insert into split values (1, 'a'); update split set id = 2");
    assert_eq!(operations(&shop.until_equal("split").await), "cu");
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_whose_topics_would_be_wrong_are_refused() {
    let sql = r#"create table deferred (id int primary key deferrable); create view seen as select 1;
        create table computed (a int, id int generated always as (a + 1) stored primary key);
        create table split (id int primary key) partition by range (id); create table part partition of split default;
        create table "a b" (id int primary key); create table a_b (id int primary key);
        create publication some_changes for table split with (publish = 'insert')"#;
    let Some(mut shop) = Shop::new(sql, "").await else { return };
    for (from, wanted) in [
        ("tables = ['deferred']", "is deferrable"),
        ("tables = ['seen']", "is a view"),
        ("tables = ['absent']", "does not exist"),
        ("tables = ['computed']", "has a generated column"),
        ("tables = ['part']", "is a partition"),
        (r#"tables = ['"a b"', 'a_b']"#, "would share the topic"),
        ("tables = ['split']\npublication = 'some_changes'", "leaves out some kinds of changes"),
        ("tables = ['split']\npublication = 'some_changes'", "by partition"),
        ("tables = ['a_b']\npublication = 'some_changes'", "does not change a publication that its file names"),
        ("tables = ['a_b']\nslot = 'mistyped'\npublication = 'new'\nsnapshot = false", "slot mistyped does not exist"),
    ] {
        shop.configure(from);
        let refusals = shop.refusals().await;
        assert!(refusals.iter().any(|finding| finding.text.contains(wanted)), "{from}: {refusals:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slot_of_another_reader_is_used_only_if_the_file_adopts_it() {
    let sql = "create table t (id int primary key); create table other (id int primary key); insert into t values (1);
        create publication theirs for all tables; select pg_create_logical_replication_slot(current_database(), 'pgoutput');
        insert into other values (1); insert into t values (2)";
    let Some(mut shop) = Shop::new(sql, "").await else { return };
    let from = format!("tables = ['t']\nslot = '{}'\npublication = 'theirs'", shop.database.name());
    shop.configure(&from);
    assert!(shop.start().ended().await.to_string().contains("this pipe has not made it"));

    shop.configure(&format!("{from}\nsnapshot = false"));
    let running = shop.run().await;
    let changes = shop.changes("t", 1).await;
    assert_eq!((operations(&changes).as_str(), changes[0].key.to_string().as_str()), ("c", r#"{"id":2}"#));

    let (removal, file) = (Reset { table: None, remove: true }, file(&shop.text));
    let refused = flowstone_pipes::reset(&shop.world.client, &file, &removal).await.unwrap_err();
    assert!(refused.to_string().contains("is running"), "{refused}");
    running.stop().await;
    flowstone_pipes::reset(&shop.world.client, &file, &removal).await.unwrap();
    let left = "select count(*) from pg_replication_slots where database = current_database(); select pubname from pg_publication";
    assert_eq!(shop.sql(left), "0\ntheirs");
}
