//! Counts hashtags over windows of five seconds, and writes each count to PostgreSQL exactly once.
//!
//! ```text
//! flowstone topic create posts && flowstone topic create mentions
//! cargo run -p flowstone-streams --example hashtags_postgres -- 'host=localhost user=postgres'
//! echo "{\"text\": \"hello #world\", \"written_at\": $(date +%s000)}" | flowstone produce posts
//! ```
//!
//! `FLOWSTONE_SERVER` names the brokers. While the database is away, the counts wait in the topic `mentions`.

use std::collections::HashMap;
use std::time::Duration;

use flowstone_streams::{App, BoxError, Client, Row, Sink, Timestamp, Topic, Window, Windowed, json};
use serde::{Deserialize, Serialize};
use tokio_postgres::NoTls;
use tokio_postgres::types::ToSql;

#[derive(Clone, Serialize, Deserialize)]
struct Post {
    text: String,
    /// Milliseconds since 1970.
    written_at: i64,
}

const POSTS: Topic<(), Post> = Topic::new("posts", json());
const MENTIONS: Topic<String, Windowed<u64>> = Topic::new("mentions", json());

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let config = std::env::args().nth(1).ok_or("name the database, such as 'host=localhost user=postgres'")?.parse()?;
    let client = Client::connect(std::env::var("FLOWSTONE_SERVER").unwrap_or("localhost:7070".into())).await?;

    let app = App::new("hashtags");
    app.stream(POSTS)
        .event_time(|post| Timestamp(post.written_at))
        .flat_map(|post| {
            let tags = post.text.split_whitespace().filter_map(|word| word.strip_prefix('#'));
            // PostgreSQL refuses a NUL and a very long key, and the sink would repeat such a row for ever.
            tags.filter(|tag| (1..=200).contains(&tag.len()) && !tag.contains('\0'))
                .map(str::to_lowercase)
                .collect::<Vec<_>>()
        })
        .key_by(|tag| tag.clone())
        .window(Window::tumbling(Duration::from_secs(5)).grace(Duration::from_secs(5)))
        .count("windows")
        .to(MENTIONS);
    app.sink("postgres", MENTIONS, Postgres { config, connection: None, positions: HashMap::new() });
    Ok(app.run(&client).await?)
}

const CREATE_TABLES: &str = "
    create table if not exists mentions (
        hashtag text, window_end timestamptz, mentions bigint not null, primary key (hashtag, window_end));
    create table if not exists positions (partition int primary key, next_offset bigint not null)";
const READ_POSITION: &str = "select next_offset from positions where partition = $1";
const MOVE_POSITION: &str = "
    insert into positions values ($1, $2)
    on conflict (partition) do update set next_offset = $2 where positions.next_offset = $3";
const UPSERT_MENTIONS: &str = "
    insert into mentions
    select hashtag, to_timestamp(end_ms / 1000), mentions
    from unnest($1::text[], $2::bigint[], $3::bigint[]) as new (hashtag, end_ms, mentions)
    on conflict (hashtag, window_end) do update set mentions = excluded.mentions";
const DELETE_WINDOW: &str = "delete from mentions where hashtag = $1 and window_end = to_timestamp($2::bigint / 1000)";
const DELETE_HASHTAGS: &str = "delete from mentions where hashtag = any($1::text[])";

/// Stores each change and its position in one transaction, so that none is made twice.
struct Postgres {
    config: tokio_postgres::Config,
    connection: Option<tokio_postgres::Client>,
    /// The position that this process has last read or written, by partition. `None` if the table had none.
    positions: HashMap<i32, Option<i64>>,
}

impl Postgres {
    /// Returns the connection, and replaces it if it has ended.
    async fn connected(&mut self) -> Result<&mut tokio_postgres::Client, BoxError> {
        let connection = match self.connection.take() {
            Some(connection) if !connection.is_closed() => connection,
            _ => {
                let (connection, socket) = self.config.connect(NoTls).await?;
                tokio::spawn(socket);
                connection.batch_execute(CREATE_TABLES).await?;
                connection
            }
        };
        Ok(self.connection.insert(connection))
    }

    /// Runs a statement, and moves the partition's position past the offset `last` in the same transaction.
    async fn store(
        &mut self,
        partition: i32,
        last: i64,
        statement: &str,
        values: &[&(dyn ToSql + Sync)],
    ) -> Result<(), BoxError> {
        let (known, next) = (self.positions.get(&partition).copied().flatten(), last + 1);
        let transaction = self.connected().await?.transaction().await?;
        // A process may go on after a long pause, in which another one took over its partition. Its write fails here.
        if transaction.execute(MOVE_POSITION, &[&partition, &next, &known]).await? == 0 {
            return Err(format!("another process has written partition {partition}").into());
        }
        transaction.execute(statement, values).await?;
        transaction.commit().await?;
        self.positions.insert(partition, Some(next));
        Ok(())
    }
}

impl Sink<String, Windowed<u64>> for Postgres {
    /// This is also called after each failure. So it finds a commit whose answer was lost.
    async fn position(&mut self, partition: i32) -> Result<Option<i64>, BoxError> {
        let position = self.connected().await?.query_opt(READ_POSITION, &[&partition]).await?.map(|row| row.get(0));
        self.positions.insert(partition, position);
        Ok(position)
    }

    async fn write(&mut self, rows: &[Row<String, Windowed<u64>>]) -> Result<(), BoxError> {
        let Some(last) = rows.last() else { return Ok(()) };
        // One statement cannot change a row twice, so each window keeps its last count.
        let newest: HashMap<_, _> =
            rows.iter().map(|row| ((row.key.as_str(), row.value.end.0), row.value.value)).collect();
        let (hashtags, ends): (Vec<&str>, Vec<i64>) = newest.keys().copied().unzip();
        let counts: Vec<i64> = newest.values().map(|count| *count as i64).collect();
        self.store(last.partition, last.offset, UPSERT_MENTIONS, &[&hashtags, &ends, &counts]).await
    }

    /// A post for a window that the clock has closed gives a new count, which replaces the earlier one.
    async fn correct(
        &mut self,
        earlier: Row<String, Windowed<u64>>,
        row: Option<Row<String, Windowed<u64>>>,
    ) -> Result<(), BoxError> {
        match row {
            Some(row) => self.write(&[row]).await,
            None => {
                self.store(earlier.partition, earlier.offset, DELETE_WINDOW, &[&earlier.key, &earlier.value.end.0])
                    .await
            }
        }
    }

    async fn delete(&mut self, rows: &[Row<String, ()>]) -> Result<(), BoxError> {
        let Some(last) = rows.last() else { return Ok(()) };
        let hashtags: Vec<&str> = rows.iter().map(|row| row.key.as_str()).collect();
        self.store(last.partition, last.offset, DELETE_HASHTAGS, &[&hashtags]).await
    }
}
