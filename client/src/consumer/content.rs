//! Reads consumed records as text or JSON, and copies them into new records for forwarding.

use std::borrow::Cow;

use serde::Deserialize;

use super::{ConsumerRecord, RecordRef};
use crate::error::{Error, ErrorCode, Result};
use crate::record::Record;

impl<'a> RecordRef<'a> {
    /// Returns the key as text for display. Invalid UTF-8 is replaced, and a null key yields an empty string.
    pub fn key_text(&self) -> Cow<'a, str> {
        text(self.key_bytes())
    }

    /// Returns the value as text for display. Invalid UTF-8 is replaced, and a null value yields an empty string.
    pub fn value_text(&self) -> Cow<'a, str> {
        text(self.value_bytes())
    }

    /// Parses the value as JSON; the counterpart of [`Record::json`]. The result may borrow from the batch. A null
    /// value (a tombstone) is read as JSON's `null`, which is `None` for an `Option`.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let world = flowstone_test_worlds::single::World::new().await;
    /// # let client = flowstone_client::Client::connect(world.address()).await?;
    /// # client.admin().create_topic(flowstone_client::NewTopic::new("orders")).await?;
    /// use flowstone_client::Record;
    /// use serde::{Deserialize, Serialize};
    ///
    /// #[derive(Serialize, Deserialize)]
    /// struct Order {
    ///     apples: u32,
    /// }
    ///
    /// let producer = client.producer().build().await?;
    /// producer.send(Record::to("orders").json(&Order { apples: 2 })?).await?.await?;
    /// let mut consumer = client.consumer().topic("orders").build().await?;
    /// if let Some(batch) = consumer.next_batch().await {
    ///     for record in &batch? {
    ///         let order: Order = record.json()?;
    ///         assert_eq!(order.apples, 2);
    ///     }
    /// }
    /// # world.stop().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// `INVALID_RECORD`, with topic, partition and offset, if the value is not JSON or does not match `T`.
    pub fn json<T: Deserialize<'a>>(&self) -> Result<T> {
        json(self.value_bytes()).map_err(|error| unreadable(self.topic(), self.partition(), self.offset(), error))
    }

    /// Returns a copy of this record (key, value, headers and timestamp) addressed to `topic`. Use it to mirror records
    /// or to fill a dead-letter topic.
    ///
    /// ```no_run
    /// # use flowstone_client::{Producer, RecordRef, Result};
    /// async fn put_aside(record: RecordRef<'_>, error: &str, producer: &Producer) -> Result<()> {
    ///     producer.send(record.forward_to("orders.failed").header("error", error)).await?.await?;
    ///     Ok(())
    /// }
    /// ```
    pub fn forward_to<'r>(&self, topic: &'r str) -> Record<'r>
    where
        'a: 'r,
    {
        let record = forwarded(topic, self.timestamp()).key(self.key_bytes()).value(self.value_bytes());
        self.headers().fold(record, |record, (key, value)| record.header(key, value))
    }
}

impl ConsumerRecord {
    /// Returns the key as text for display. Invalid UTF-8 is replaced, and a null key yields an empty string.
    pub fn key_text(&self) -> Cow<'_, str> {
        text(self.key_bytes())
    }

    /// Returns the value as text for display. Invalid UTF-8 is replaced, and a null value yields an empty string.
    pub fn value_text(&self) -> Cow<'_, str> {
        text(self.value_bytes())
    }

    /// Parses the value as JSON: see [`RecordRef::json`].
    ///
    /// # Errors
    /// As [`RecordRef::json`].
    pub fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T> {
        json(self.value_bytes()).map_err(|error| unreadable(&self.topic, self.partition, self.offset, error))
    }

    /// Returns a copy of this record (key, value, headers and timestamp) addressed to `topic`: see
    /// [`RecordRef::forward_to`].
    pub fn forward_to<'r>(&'r self, topic: &'r str) -> Record<'r> {
        let record = forwarded(topic, self.timestamp).key(self.key_bytes()).value(self.value_bytes());
        self.headers.iter().fold(record, |record, (key, value)| record.header(key, value.as_ref()))
    }
}

/// Creates an empty record for `topic` that keeps a consumed record's timestamp. A negative timestamp is dropped: some
/// clients store -1 for "no timestamp", and this crate's producer would reject that.
fn forwarded(topic: &str, timestamp: i64) -> Record<'_> {
    match timestamp {
        0.. => Record::to(topic).timestamp_millis(timestamp),
        _ => Record::to(topic),
    }
}

fn text(bytes: Option<&[u8]>) -> Cow<'_, str> {
    String::from_utf8_lossy(bytes.unwrap_or_default())
}

fn json<'a, T: Deserialize<'a>>(value: Option<&'a [u8]>) -> serde_json::Result<T> {
    serde_json::from_slice(value.unwrap_or(b"null"))
}

fn unreadable(topic: &str, partition: i32, offset: i64, error: serde_json::Error) -> Error {
    let message = format!("the value at offset {offset} cannot be read as JSON: {error}");
    Error::new(ErrorCode::InvalidRecord, message).at(topic, partition).caused_by(error)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn record(value: Option<&'static str>) -> ConsumerRecord {
        ConsumerRecord {
            topic: "orders".into(),
            partition: 3,
            offset: 17,
            timestamp: 1000,
            key: Some("k".into()),
            value: value.map(Bytes::from),
            headers: vec![("a".into(), Some("1".into())), ("a".into(), None)],
        }
    }

    #[test]
    fn json_value_can_be_borrowed_and_null_is_none() {
        assert_eq!(record(Some(r#"["two", 3]"#)).json::<(&str, u8)>().unwrap(), ("two", 3));
        assert_eq!(record(None).json::<Option<u8>>().unwrap(), None);
    }

    #[test]
    fn bad_json_names_topic_partition_and_offset() {
        for bad in [Some("{"), Some("\"text\""), Some(""), None] {
            let error = record(bad).json::<u8>().unwrap_err();
            assert_eq!(
                (error.code(), error.topic(), error.partition()),
                (ErrorCode::InvalidRecord, Some("orders"), Some(3))
            );
            let text = error.to_string();
            assert!(text.contains("offset 17") && text.contains("topic orders, partition 3"), "{text}");
        }
    }

    #[test]
    fn forwarded_record_keeps_content_and_timestamp() {
        let record = record(None);
        let forwarded = record.forward_to("failed").header("error", "no price");
        assert_eq!(
            (forwarded.topic(), forwarded.key_bytes(), forwarded.value_bytes()),
            ("failed", Some(&b"k"[..]), None)
        );
        assert_eq!((forwarded.partition, forwarded.timestamp), (None, Some(1000)));
        let headers: Vec<_> = forwarded.headers.iter().map(|(key, value)| (key.as_bytes(), value.as_bytes())).collect();
        let expected = [("a", Some("1")), ("a", None), ("error", Some("no price"))];
        assert_eq!(headers, expected.map(|(key, value)| (Some(key.as_bytes()), value.map(str::as_bytes))));
    }
}
