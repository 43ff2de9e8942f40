//! The app as a process of its own, which a test can kill and whose log it can read. It is this test program again.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Once;
use std::time::Duration;

use flowstone_streams::{App, Client};
use flowstone_test_support::{Process, until};
use rustix::process::{Signal, getpid, kill_process};

use super::scene::{Scene, WORDS, count};

const STEPS: &str = "FAULTS_APP_STEPS";
const FOLDER: &str = "FAULTS_APP_FOLDER";

#[derive(Clone, Copy, Debug)]
pub(super) enum Steps {
    Count,
    CountBehindShuffle,
    /// Counts with a short session. The process stops itself by SIGSTOP at the first value `sleep`.
    CountAndSleep,
    /// Reads `words` as a table.
    Table,
}

/// Dropping this kills the process with SIGKILL.
pub(super) struct Child {
    process: Process,
}

impl Child {
    pub(super) fn start(scene: &Scene, steps: Steps, folder: &Path) -> Self {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "faults::child::app", "--ignored", "--nocapture"]);
        command.env(STEPS, format!("{steps:?}")).env(FOLDER, folder);
        command.env("FLOWSTONE_SERVER", scene.brokers.cluster.servers());
        command.stdin(Stdio::piped()).stdout(Stdio::null());
        Self { process: Process::logged(&mut command).unwrap() }
    }

    pub(super) fn id(&self) -> u32 {
        self.process.child.id()
    }

    pub(super) fn log(&self) -> String {
        self.process.log()
    }

    pub(super) async fn until_it_logs(&self, words: &str) {
        until(words, async || Some(self.log()).filter(|log| !log.contains(words)).map_or(Ok(()), Err)).await;
    }

    pub(super) fn wake(&self) {
        self.process.signal(Signal::CONT).unwrap();
    }

    /// Stops the app in order, and returns its log.
    pub(super) async fn stop(mut self) -> String {
        drop(self.process.child.stdin.take());
        let status = until("the end of the process", async || self.process.child.try_wait().unwrap()).await;
        assert!(status.success(), "{status}");
        self.log()
    }
}

/// Runs the app until its input is closed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "no test: other tests start it as their app"]
async fn app() {
    let Ok(steps) = std::env::var(STEPS) else { return };
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let mut app = App::new("app").state_dir(std::env::var(FOLDER).unwrap()).standbys(1);
    match steps.as_str() {
        "Count" => count(&app.stream(WORDS)),
        "CountBehindShuffle" => count(&app.stream(WORDS).shuffle()),
        "CountAndSleep" => {
            static SLEEP: Once = Once::new();
            app = app.session_timeout(Duration::from_secs(2));
            count(&app.stream(WORDS).map(|value| {
                if value == "sleep" {
                    SLEEP.call_once(|| {
                        eprintln!("the step sleeps");
                        kill_process(getpid(), Signal::STOP).unwrap();
                    });
                }
                value
            }));
        }
        "Table" => drop(app.table(WORDS)),
        other => panic!("no steps are named {other}"),
    }
    let (tell, closed) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || tell.send(std::io::read_to_string(std::io::stdin()).is_ok()));
    let client = Client::connect(std::env::var("FLOWSTONE_SERVER").unwrap()).await.unwrap();
    app.run_until(&client, closed).await.unwrap();
}
