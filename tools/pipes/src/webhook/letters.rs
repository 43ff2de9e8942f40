//! The dead letters of a webhook, in the topic `NAME.rejected`.

use flowstone_client::{Producer, Record, RecordRef};

use crate::error::Result;
use crate::finding::Finding;
use crate::pipe::Pipe;
use crate::{bad_records, own_topic};

pub(super) struct Letters {
    pipe: Pipe,
    topic: String,
    producer: Producer,
}

pub(super) async fn check(pipe: &Pipe) -> Result<Option<Finding>> {
    own_topic::check_creation(&pipe.client, bad_records::definition(&pipe.name)).await
}

impl Letters {
    /// Creates the topic if it is missing.
    pub(super) async fn open(pipe: &Pipe) -> Result<Self> {
        pipe.create_topic(bad_records::definition(&pipe.name)).await?;
        let topic = bad_records::topic(&pipe.name);
        pipe.update(|status| status.topics = vec![topic.clone()]);
        Ok(Self { pipe: pipe.clone(), topic, producer: pipe.client.producer().build().await? })
    }

    /// Stores `record` with the headers of a queue's dead letters, by which `flowstone topic resend` finds its topic.
    pub(super) async fn keep(&self, record: RecordRef<'_>, reason: &str) -> Result<()> {
        let mut letter = Record::to(&self.topic);
        // The letter of an erasure only says where it is, and so does not keep the person's key.
        if !record.is_erasure() {
            letter = letter.key(record.key_bytes()).value(record.value_bytes());
            letter = record.headers().fold(letter, |letter, (name, value)| letter.header(name, value));
        }
        let letter = letter
            .header("__dlq.errors.topic", record.topic())
            .header("__dlq.errors.partition", record.partition().to_string())
            .header("__dlq.errors.offset", record.offset().to_string())
            .header("__dlq.errors.message", bad_records::tidy(reason));
        self.producer.send(letter).await?.await?;
        bad_records::count(&self.pipe, record, reason, &self.topic);
        Ok(())
    }
}
