//! Counts the words of the topic `lines` into the topic `counts`, exactly once. Needs `flowstone dev`.

use flowstone_client::{Client, NewTopic};
use flowstone_streams::{App, BoxError, Topic, json, text};

const LINES: Topic<(), String> = Topic::new("lines", text());
const COUNTS: Topic<String, u64> = Topic::new("counts", json());

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let client = Client::connect(std::env::var("FLOWSTONE_SERVER").unwrap_or("localhost:7070".into())).await?;
    for topic in ["lines", "counts"] {
        client.admin().create_topic_if_missing(NewTopic::new(topic)).await?;
    }
    let app = App::new("word-count");
    app.stream(LINES)
        .flat_map(|line| line.split_whitespace().map(str::to_lowercase).collect::<Vec<_>>())
        .key_by(|word| word.clone())
        .count("words")
        .to(COUNTS);
    Ok(app.run(&client).await?)
}
