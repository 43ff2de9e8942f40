//! Counts hashtags over windows of five seconds, and writes the counts to Apache Cassandra. Create the table first:
//!
//! ```text
//! create keyspace hashtags with replication = {'class': 'SimpleStrategy', 'replication_factor': 1};
//! create table hashtags.mentions
//!     (hashtag text, window_end timestamp, mentions bigint, primary key (hashtag, window_end));
//! ```
//!
//! Then, in this package's folder:
//!
//! ```text
//! flowstone topic create posts && flowstone topic create mentions
//! cargo run -- localhost:9042
//! echo "{\"text\": \"hello #world\", \"written_at\": $(date +%s000)}" | flowstone produce posts
//! ```
//!
//! `FLOWSTONE_SERVER` names the brokers. While the database is away, the counts wait in the topic `mentions`.

use std::time::Duration;

use flowstone_streams::{App, BoxError, Client, Row, Sink, Timestamp, Topic, Window, Windowed, json};
use futures::future::try_join_all;
use scylla::client::session::Session;
use scylla::client::session_builder::SessionBuilder;
use scylla::statement::prepared::PreparedStatement;
use scylla::value::CqlTimestamp;
use serde::{Deserialize, Serialize};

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
    let node = std::env::args().nth(1).ok_or("name a node of Cassandra, such as localhost:9042")?;
    let session = SessionBuilder::new().known_node(node).build().await?;
    let insert = session.prepare(INSERT).await?;
    let delete = session.prepare(DELETE).await?;
    let client = Client::connect(std::env::var("FLOWSTONE_SERVER").unwrap_or("localhost:7070".into())).await?;

    let app = App::new("hashtags");
    app.stream(POSTS)
        .event_time(|post| Timestamp(post.written_at))
        .flat_map(|post| {
            let tags = post.text.split_whitespace().filter_map(|word| word.strip_prefix('#'));
            // Cassandra refuses an empty and a very long key, and the sink would repeat such a row for ever.
            tags.filter(|tag| (1..=200).contains(&tag.len())).map(str::to_lowercase).collect::<Vec<_>>()
        })
        .key_by(|tag| tag.clone())
        .window(Window::tumbling(Duration::from_secs(5)).grace(Duration::from_secs(5)))
        .count("windows")
        .to(MENTIONS);
    app.sink("cassandra", MENTIONS, Cassandra { session, insert, delete });
    Ok(app.run(&client).await?)
}

const INSERT: &str = "insert into hashtags.mentions (hashtag, window_end, mentions) values (?, ?, ?)";
const DELETE: &str = "delete from hashtags.mentions where hashtag = ? and window_end = ?";
/// Most inserts that are under way at a time.
const INSERTS_MAX: usize = 64;

/// A row may be written again after a fault. That changes nothing: an `insert` replaces the row with its key. A
/// counter column would count it twice.
struct Cassandra {
    /// It reconnects by itself.
    session: Session,
    insert: PreparedStatement,
    delete: PreparedStatement,
}

impl Sink<String, Windowed<u64>> for Cassandra {
    async fn write(&mut self, rows: &[Row<String, Windowed<u64>>]) -> Result<(), BoxError> {
        for rows in rows.chunks(INSERTS_MAX) {
            let values = rows.iter().map(|row| (&row.key, CqlTimestamp(row.value.end.0), row.value.value as i64));
            try_join_all(values.map(|values| self.session.execute_unpaged(&self.insert, values))).await?;
        }
        Ok(())
    }

    /// A post for a window that the clock has closed gives a new count, which replaces the earlier one.
    async fn correct(
        &mut self,
        earlier: Row<String, Windowed<u64>>,
        row: Option<Row<String, Windowed<u64>>>,
    ) -> Result<(), BoxError> {
        if let Some(row) = row {
            return self.write(&[row]).await;
        }
        self.session.execute_unpaged(&self.delete, (&earlier.key, CqlTimestamp(earlier.value.end.0))).await?;
        Ok(())
    }
}
