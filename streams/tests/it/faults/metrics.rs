//! The metrics of an app that is behind, meets bad records, and loses a commit.

use std::net::SocketAddr;
use std::time::Duration;

use flowstone_client::Record;
use flowstone_streams::{BoxError, Codec, Row, Running, Sink, Timestamp, Topic, Window};
use flowstone_test_support::{soon, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::scene::{COUNTS, Scene, WORDS};

/// Fails at its first call.
struct Shaky(bool);

impl Sink<String, ()> for Shaky {
    async fn write(&mut self, _: &[Row<String, ()>]) -> Result<(), BoxError> {
        if std::mem::replace(&mut self.0, true) { Ok(()) } else { Err("not yet".into()) }
    }
}

fn refuse_poison(value: &[u8]) -> Result<(), BoxError> {
    assert_ne!(value, b"poison");
    Ok(())
}

/// Returns the value of the only series with this name whose labels have `label`.
fn figure(running: &Running, name: &str, label: &str) -> Option<f64> {
    let (text, start) = (running.metrics(), format!("flowstone_streams_{name}{{app=\"app\""));
    let mut lines = text.lines().filter(|line| line.starts_with(&start) && line.contains(label));
    let figure = lines.next()?.rsplit(' ').next()?.parse().unwrap();
    assert_eq!(lines.next(), None);
    Some(figure)
}

async fn expect(running: &Running, name: &str, label: &str, wanted: f64) {
    until(name, async || (figure(running, name, label) == Some(wanted)).then_some(()).ok_or(running.metrics())).await;
}

async fn get(address: SocketAddr, path: &str) -> String {
    let (mut socket, mut answer) = (TcpStream::connect(address).await.unwrap(), String::new());
    socket.write_all(format!("GET {path} HTTP/1.1\r\nhost: app\r\n\r\n").as_bytes()).await.unwrap();
    soon("the answer", socket.read_to_string(&mut answer)).await.unwrap();
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_show_lag_and_count_only_what_is_committed() {
    let scene = Scene::of(1, &[("words", 1), ("counts", 1), ("bad", 1)]).await;
    let start = (Timestamp::now().0 / 1000 - 60) * 1000;
    let word = |time: i64, value| Record::to("words").key("a").value(value).timestamp_millis(start + time);
    scene.brokers.send([word(0, ""), word(1, "poison"), word(-3_605_000, ""), word(2, ""), word(3, "")]).await;

    let (open, gate) = tokio::sync::watch::channel(false);
    let app = scene.app("state").dead_letters("bad").guard_steps().quiet_after(Some(Duration::from_millis(100)));
    let words = app.stream(WORDS).map_async(1, move |value| {
        let mut gate = gate.clone();
        async move {
            gate.wait_for(|is_open| *is_open).await?;
            refuse_poison(value.as_bytes())
        }
    });
    words.window(Window::tumbling(Duration::from_secs(1))).count("seen").map(|window| window.value).to(COUNTS);
    app.sink("shaky", Topic::new("words", Codec::new(|(), _| Ok(()), refuse_poison)), Shaky(false));
    let running = scene.start(app).await;
    let address = running.serve_metrics("127.0.0.1:0").await.unwrap();

    // The first record waits in its call. So far, only the sink has got to the poison.
    expect(&running, "lag", "task=\"words/0\"", 4.0).await;
    expect(&running, "tasks", "state=\"running\"", 1.0).await;
    expect(&running, "dead_letters_total", "", 1.0).await;
    expect(&running, "sink_failures_total", "sink=\"shaky\"", 1.0).await;
    assert_eq!(figure(&running, "commits_total", ""), Some(0.0));

    open.send_replace(true);
    until("the result", async || scene.counts().await.get("a") == Some(&3)).await;
    scene.brokers.send([word(4, "")]).await;
    for (name, wanted) in
        [("corrections_total", 1.0), ("late_records_total", 1.0), ("dead_letters_total", 2.0), ("lag", 0.0)]
    {
        expect(&running, name, "", wanted).await;
    }
    assert!(figure(&running, "time_seconds", "").unwrap() >= (start / 1000) as f64);
    for name in ["state_bytes", "commits_total", "commit_seconds_sum"] {
        assert!(figure(&running, name, "").unwrap() > 0.0, "{name}");
    }
    assert_eq!(figure(&running, "failed_commits_total", ""), Some(0.0));

    // A connection that sends nothing holds up no other.
    let _silent = TcpStream::connect(address).await.unwrap();
    let answer = get(address, "/metrics?a=b").await;
    assert!(answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.ends_with("# EOF\n"), "{answer}");
    assert!(answer.contains("\nflowstone_streams_corrections_total{app=\"app\"} 1\n"), "{answer}");
    assert!(get(address, "/").await.starts_with("HTTP/1.1 404 "));

    // The commit of a correction fails, since the output no longer takes that.
    scene.command("flowstone topic alter counts -c max.message.bytes=70");
    scene.brokers.send([word(5, "")]).await;
    soon("the failure", running.failed()).await;
    assert_eq!(figure(&running, "failed_commits_total", ""), Some(1.0));
    assert_eq!(figure(&running, "corrections_total", ""), Some(1.0));
    assert_eq!(figure(&running, "tasks", "state=\"running\""), Some(0.0));
    assert_eq!(figure(&running, "lag", ""), None);
    until("the closed port", async || TcpStream::connect(address).await.is_err()).await;
}
