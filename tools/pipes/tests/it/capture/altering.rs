//! Changes of tables for which PostgreSQL sends no rows.

use super::shop::{Shop, operations};

#[tokio::test(flavor = "multi_thread")]
async fn table_is_copied_again_only_if_its_rows_have_changed() {
    let sql =
        "create table t (id int primary key, n int); alter table t replica identity full; insert into t values (1, 1)";
    let Some(shop) = Shop::new(sql, "tables = ['t']").await else { return };
    let running = shop.run().await;
    let mut seen = 1;
    for (sql, wanted) in [
        ("alter table t add m int default 5; update t set n = 2", "ur"),
        ("alter table t alter n type int using n + 1; update t set m = 6", "ur"),
        ("alter table t rename id to number; update t set m = 7", "utr"),
        ("alter table t drop m, add m int; update t set n = 8", "ur"),
    ] {
        shop.sql(sql);
        seen += wanted.len();
        assert_eq!(operations(&shop.changes("t", seen).await[seen - wanted.len()..]), wanted, "{sql}");
        shop.until_equal("t").await;
    }

    // The copy of an added table has the catalog compared, so a needless copy of `t` would come before its own.
    running.stop().await;
    shop.sql("vacuum full t; create table added (id int primary key); insert into added values (1)");
    let mut shop = shop;
    shop.configure("tables = ['t', 'added']");
    let running = shop.run().await;
    assert_eq!(operations(&shop.until_equal("added").await), "r");
    shop.sql("alter table t add o int; update t set o = 1");
    assert_eq!(operations(&shop.until_equal("t").await[seen..]), "u");

    running.stop().await;
    shop.configure("tables = ['added']");
    shop.run().await.stop().await;
    assert_eq!(shop.sql("select tablename from pg_publication_tables"), "added");
}

#[tokio::test(flavor = "multi_thread")]
async fn table_without_a_key_gets_no_change_of_a_row_that_its_topic_has_in_an_older_form() {
    let sql = "create table h (a int); alter table h replica identity full; insert into h select generate_series(1, 3)";
    let Some(shop) = Shop::new(sql, "tables = ['h']").await else { return };
    shop.run().await.stop().await;
    shop.sql("delete from h where a = 3");
    shop.sql("alter table h add c int default 7; delete from h where a = 1");
    let _running = shop.run().await;
    let mut seen = "rrrdtr".len();
    assert_eq!(operations(&shop.changes("h", seen).await), "rrrdtr");

    for (sql, wanted) in [
        ("alter table h add d int; update h set d = 1", "u"),
        ("alter table h add e int default 8; update h set d = 2", "tr"),
        ("alter table h alter a type int using a + 1; update h set d = 3", "tr"),
        ("alter table h add f int default 9; update h set d = 4; alter table h drop f", "tr"),
        ("update h set d = 5", "u"),
    ] {
        shop.sql(&format!("begin; {sql}; commit"));
        seen += wanted.len();
        assert_eq!(operations(&shop.changes("h", seen).await[seen - wanted.len()..]), wanted, "{sql}");
        shop.until_equal("h").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn renamed_label_of_an_enum_has_the_table_copied_again() {
    let sql = "create type k as enum ('a'); create type v as enum ('x'); create table t (id k primary key, tags v[]);
        alter table t replica identity full; insert into t values ('a', '{x}')";
    let Some(shop) = Shop::new(sql, "tables = ['t']").await else { return };
    shop.run().await.stop().await;
    for (sql, wanted) in [
        ("alter type k add value 'b' before 'a'; alter type v rename value 'x' to 'y'", "rr"),
        ("alter type k rename value 'a' to 'c'", "rrtr"),
    ] {
        shop.sql(sql);
        let running = shop.run().await;
        assert_eq!(operations(&shop.until_equal("t").await), wanted, "{sql}");
        running.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn publication_that_has_left_out_changes_for_a_while_stops_the_pipe() {
    let Some(shop) = Shop::new("create table t (id int primary key); insert into t values (1)", "tables = ['t']").await
    else {
        return;
    };
    shop.run().await.stop().await;
    let set = |what| shop.sql(&format!("alter publication {} set (publish = '{what}')", shop.slot()));
    set("insert");
    shop.sql("update t set id = 2");
    set("insert, update, delete, truncate");
    let error = shop.start().ended().await.to_string();
    assert!(error.contains("options were altered"), "{error}");

    shop.reset(Some("t")).await;
    let _running = shop.run().await;
    assert_eq!(operations(&shop.until_equal("t").await), "rtr");
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_that_come_are_copied_and_those_that_go_stop_the_pipe() {
    let sql =
        "create table t (id int primary key) partition by list (id); create table one partition of t for values in (1);
        create table two partition of t for values in (2); insert into t values (1);
        create table three (id int primary key); insert into three values (3)";
    let Some(shop) = Shop::new(sql, "tables = ['t']").await else { return };
    let running = shop.run().await;
    shop.sql("truncate t; insert into t values (1), (2); alter table t attach partition three for values in (3)");
    assert_eq!(operations(&shop.until_equal("t").await), "rtccrrr");
    running.stop().await;

    for (sql, wanted) in
        [("truncate one", "was truncated"), ("alter table t detach partition two", "has lost a partition")]
    {
        shop.sql(sql);
        let error = shop.start().ended().await.to_string();
        assert!(error.contains(wanted) && error.contains("--table public.t"), "{error}");
        shop.reset(Some("t")).await;
        shop.run().await.stop().await;
        shop.until_equal("t").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn table_that_is_replaced_or_unpublished_stops_the_pipe() {
    let Some(shop) = Shop::new("create table t (id int primary key); insert into t values (1)", "tables = ['t']").await
    else {
        return;
    };
    let publication = shop.slot();
    for (sql, wanted) in [
        (
            "begin; drop table t; create table t (id int primary key); insert into t values (2); commit".to_owned(),
            "was replaced",
        ),
        (
            format!(
                "alter publication {publication} drop table t; delete from t; alter publication {publication} add table t"
            ),
            "was taken out of the publication",
        ),
    ] {
        let running = shop.run().await;
        shop.until_equal("t").await;
        shop.sql(&sql);
        assert!(running.ended().await.to_string().contains(wanted), "{wanted}");
        assert!(shop.refusals().await[0].text.contains(wanted));
        shop.reset(Some("public.t")).await;
    }
    let _running = shop.run().await;
    assert_eq!(operations(&shop.until_equal("t").await), "rtrt");
}

#[tokio::test(flavor = "multi_thread")]
async fn update_without_its_large_value_stops_the_pipe_after_the_transactions_before_it() {
    let Some(shop) = Shop::new("create table t (id int primary key, n int)", "tables = ['t']").await else { return };
    let running = shop.run().await;
    shop.sql(
        "alter table t add big text; insert into t select 1, 1, string_agg(md5(g::text), '') from generate_series(1, 400) g;
        begin; insert into t values (2); update t set n = 2; commit",
    );
    let error = running.ended().await.to_string();
    assert!(error.contains(r#"lacks the large value of "big""#), "{error}");
    assert_eq!(operations(&shop.changes("t", 1).await), "c");

    shop.sql("alter table t replica identity full");
    shop.reset(Some("t")).await;
    let _running = shop.run().await;
    assert_eq!(operations(&shop.until_equal("t").await), "ctrr");
}
