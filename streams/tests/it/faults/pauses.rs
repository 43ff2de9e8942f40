//! A producer pauses, and then sends old records: what the readers of the results get.

use std::time::Duration;

use flowstone_client::Record;
use flowstone_streams::{BoxError, ErrorKind, Row, Sink, Window};
use flowstone_test_support::{soon, until};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::scene::{COUNTS, Scene, WORDS, assert_says};

/// Tells its calls, and leaves corrections and tombstones to the defaults.
struct Plain(UnboundedSender<String>);

impl Sink<String, u64> for Plain {
    async fn write(&mut self, rows: &[Row<String, u64>]) -> Result<(), BoxError> {
        Ok(rows.iter().try_for_each(|row| self.0.send(format!("write {}", row.value)))?)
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

    async fn delete(&mut self, _: &[Row<String, ()>]) -> Result<(), BoxError> {
        Ok(self.0.0.send("delete".to_owned())?)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn output_and_sinks_get_a_correction_and_a_withdrawal() {
    let (scene, (correcting, mut of_correcting)) = (Scene::new(1).await, unbounded_channel());
    let app = scene.app("state").quiet_after(Some(Duration::from_millis(50)));
    let counts = app.stream(WORDS).window(Window::tumbling(Duration::from_secs(1))).count("seen");
    counts.map(|window| window.value).filter(|count| *count != 3).to(COUNTS);
    app.sink("correcting", COUNTS, Correcting(Plain(correcting)));
    let running = scene.start(app).await;
    for (time, expected) in (1..).zip(["write 1", "1 to Some(2)", "2 to None", "write 4"]) {
        scene.brokers.send([Record::to("words").key("a").value("").timestamp_millis(time)]).await;
        assert_eq!(soon(expected, of_correcting.recv()).await.unwrap(), expected);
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

#[tokio::test(flavor = "multi_thread")]
async fn sink_without_the_method_stops_the_app_and_gets_the_record_once_it_has_it() {
    let (scene, (calls, mut of_sink)) =
        (Scene::of(1, &[("words", 1), ("counts", 1), ("bad", 1)]).await, unbounded_channel());
    let app = || {
        let app = scene.app("state").dead_letters("bad");
        app.stream(WORDS).count("seen").to(COUNTS);
        app
    };
    let record = || Record::to("counts").key("a");
    for (record, method, call) in [
        (record().value("2").header("flowstone.correction", "1"), "`Sink::correct`", "1 to Some(2)"),
        (record().header("flowstone.correction", "2"), "`Sink::correct`", "2 to None"),
        (record(), "`Sink::delete`", "delete"),
    ] {
        scene.brokers.send([record]).await;
        let plain = app();
        plain.sink("copy", COUNTS, Plain(calls.clone()));
        assert_says(&scene.failure(plain).await, ErrorKind::BadRecord, &["sink `copy`", "`counts`", method]);

        let mended = app();
        mended.sink("copy", COUNTS, Correcting(Plain(calls.clone())));
        let running = scene.start(mended).await;
        assert_eq!(soon(call, of_sink.recv()).await.unwrap(), call);
        let admin = scene.brokers.client.admin();
        until("the sink's commit", async || admin.group_lag("app.copy").await.is_ok_and(|lag| lag[0].lag == 0)).await;
        running.stop().await.unwrap();
    }
}
