//! A producer pauses, and then sends old records: what the readers of the results get.

use std::time::Duration;

use flowstone_client::Record;
use flowstone_streams::{BoxError, Row, Sink, Window};
use flowstone_test_support::soon;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::scene::{COUNTS, Scene, WORDS};

/// Tells its calls, and leaves corrections to the default.
struct Plain(UnboundedSender<String>);

impl Sink<String, u64> for Plain {
    async fn write(&mut self, rows: &[Row<String, u64>]) -> Result<(), BoxError> {
        Ok(rows.iter().try_for_each(|row| self.0.send(format!("write {}", row.value)))?)
    }

    async fn delete(&mut self, _: &[Row<String, ()>]) -> Result<(), BoxError> {
        Ok(self.0.send("delete".to_owned())?)
    }
}

struct Correcting(Plain);

impl Sink<String, u64> for Correcting {
    async fn write(&mut self, rows: &[Row<String, u64>]) -> Result<(), BoxError> {
        self.0.write(rows).await
    }

    async fn correct(&mut self, earlier: Row<String, u64>, row: Option<Row<String, u64>>) -> Result<(), BoxError> {
        Ok(self.0.0.send(format!("{} to {:?}", earlier.value, row.map(|row| row.value)))?)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn output_and_sinks_get_a_correction_and_a_withdrawal() {
    let (scene, (plain, mut of_plain), (correcting, mut of_correcting)) =
        (Scene::new(1).await, unbounded_channel(), unbounded_channel());
    let app = scene.app("state").quiet_after(Some(Duration::from_millis(50)));
    let counts = app.stream(WORDS).window(Window::tumbling(Duration::from_secs(1))).count("seen");
    counts.map(|window| window.value).filter(|count| *count != 3).to(COUNTS);
    app.sink("plain", COUNTS, Plain(plain));
    app.sink("correcting", COUNTS, Correcting(Plain(correcting)));
    let running = scene.start(app).await;
    for (time, expected) in (1..).zip(["write 1", "1 to Some(2)", "2 to None", "write 4"]) {
        scene.brokers.send([Record::to("words").key("a").value("").timestamp_millis(time)]).await;
        assert_eq!(soon(expected, of_correcting.recv()).await.unwrap(), expected);
    }
    for expected in ["write 1", "write 2", "write 4"] {
        assert_eq!(soon(expected, of_plain.recv()).await.unwrap(), expected);
    }
    running.stop().await.unwrap();

    let (records, text) = (scene.brokers.records("counts").await, crate::support::text);
    let shown = records.iter().map(|record| {
        let headers =
            record.headers.iter().map(|(name, value)| format!(" {}={}", text(Some(name)), text(value.as_deref())));
        text(record.value_bytes()) + &headers.collect::<String>()
    });
    assert_eq!(shown.collect::<Vec<_>>(), ["1", "2 flowstone.correction=1", " flowstone.correction=2", "4"]);
}
