//! The example `hashtags_postgres`, against a real PostgreSQL.

use flowstone_client::Record;
use flowstone_streams::{Timestamp, Windowed};
use flowstone_test_support::postgres::Postgres;
use flowstone_test_support::{Process, until};
use serde_json::json;
use tokio_postgres::NoTls;

use crate::support::Brokers;

const PARTITIONS: i32 = 2;
/// The example's window, and also its grace.
const WINDOW_MS: i64 = 5000;

#[tokio::test(flavor = "multi_thread")]
async fn hashtags_equal_a_recount_after_an_outage_a_restored_backup_and_a_kill() {
    let Some(mut database) = Postgres::start() else { return };
    let brokers = Brokers::with(&[("posts", PARTITIONS), ("mentions", PARTITIONS)]).await;
    let config = database.url("postgres");
    let start_worker = || Process::logged(brokers.example("hashtags_postgres").arg(&config)).unwrap();
    let worker = start_worker();
    let mut posts = Posts::new();

    posts.send(&brokers).await;
    posts.until_recounted(&database).await;

    database.stop();
    posts.send(&brokers).await;
    until("new counts in the topic while the database is stopped", async || {
        let counted = |bytes: &[u8]| serde_json::from_slice::<Windowed<u64>>(bytes).unwrap();
        let records = brokers.records("mentions").await;
        records.iter().any(|record| counted(record.value_bytes().unwrap()).end.0 == posts.closed_until())
    })
    .await;
    database.restart();
    posts.until_recounted(&database).await;

    // The positions are no longer those that the worker knows. Its next write must fail, and it must begin again.
    let empty_backup = "delete from mentions; update positions set next_offset = 0";
    connect(&database).await.batch_execute(empty_backup).await.unwrap();
    posts.send(&brokers).await;
    posts.until_recounted(&database).await;

    posts.send(&brokers).await;
    drop(worker);
    let _worker = start_worker();
    posts.send(&brokers).await;
    posts.until_recounted(&database).await;

    let connection = connect(&database).await;
    let count = |value: u64| {
        json!(Windowed { start: Timestamp(0), end: Timestamp(WINDOW_MS), value, is_final: true }).to_string()
    };
    let record = || Record::to("mentions").partition(0).key("late");
    for (record, wanted) in [
        (record().value(count(1)), Some(1)),
        (record().value(count(2)).header("flowstone.correction", count(1)), Some(2)),
        (record().header("flowstone.correction", count(2)), None),
        (record().value(count(3)), Some(3)),
        (record(), None),
    ] {
        brokers.send([record]).await;
        until("a row that follows corrections and tombstones", async || {
            let row = connection.query_opt("select mentions from mentions where hashtag = 'late'", &[]).await.unwrap();
            row.map(|row| row.get::<_, i64>(0)) == wanted
        })
        .await;
    }
}

/// Returns the rows that are only in the table or only in the recount of the posts `$1` and `$2`, up to the time `$3`.
const DIFFERENCES: &str = "
    with recount as (
        select lower(substr(word, 2)) as hashtag, to_timestamp((written_at / 5000 + 1) * 5) as window_end, count(*)
        from unnest($1::bigint[], $2::text[]) as posts (written_at, text), unnest(string_to_array(text, ' ')) as word
        where word like '#_%' and written_at < $3 group by 1, 2)
    select 'missing ' || missing::text from (table recount except all table mentions) as missing
    union all
    select 'wrong ' || wrong::text from (table mentions except all table recount) as wrong
    limit 5";

/// The posts that were sent.
struct Posts {
    times: Vec<i64>,
    texts: Vec<String>,
    /// The start of the next window. It is ahead of the clock, so that a pause of the test makes no post late.
    now: i64,
}

impl Posts {
    fn new() -> Self {
        Self { times: Vec::new(), texts: Vec::new(), now: (Timestamp::now().0 + 600_000) / WINDOW_MS * WINDOW_MS }
    }

    /// Sends the posts of four windows. The last two windows stay open.
    async fn send(&mut self, brokers: &Brokers) {
        let mut values = Vec::new();
        for number in 0..400 {
            let written_at = self.now + number * WINDOW_MS / 100;
            let text = format!("on #tag{} and #Tag{}, no#tag # #all", number % 7, number % 11);
            values.push(json!({ "text": text, "written_at": written_at }).to_string());
            self.times.push(written_at);
            self.texts.push(text);
        }
        self.now += 4 * WINDOW_MS;
        let partitions = (0..PARTITIONS).cycle();
        brokers
            .send(values.iter().zip(partitions).map(|(value, to)| Record::to("posts").partition(to).value(value)))
            .await;
    }

    fn closed_until(&self) -> i64 {
        self.now - 2 * WINDOW_MS
    }

    async fn until_recounted(&self, database: &Postgres) {
        let connection = connect(database).await;
        until("a table that equals the recount", async || {
            let rows = connection.query(DIFFERENCES, &[&self.times, &self.texts, &self.closed_until()]).await;
            let differences: Vec<String> =
                rows.map_err(|error| format!("{error:?}"))?.iter().map(|row| row.get(0)).collect();
            if differences.is_empty() { Ok(()) } else { Err(differences.join(", ")) }
        })
        .await;
    }
}

async fn connect(database: &Postgres) -> tokio_postgres::Client {
    let (connection, socket) = tokio_postgres::connect(&database.url("postgres"), NoTls).await.unwrap();
    tokio::spawn(socket);
    connection
}
