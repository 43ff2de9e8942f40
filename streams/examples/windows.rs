//! Adds up the clicks on a web site in each kind of window: by the time of the click, and by the time of its arrival.
//!
//! ```text
//! flowstone topic create clicks late-clicks views trends trails visits arrivals
//! cargo run -p flowstone-streams --example windows
//! echo "ada:{\"url\": \"/shop\", \"at\": $(date +%s000)}" | flowstone produce clicks -k :
//! flowstone consume arrivals views trends trails visits -f '%t %k %v\n'
//! ```
//!
//! A result comes when its window has closed. `FLOWSTONE_SERVER` names the brokers. Ctrl-C stops the program.

use std::time::Duration;

use flowstone_streams::{Aggregate, App, BoxError, Client, Timestamp, Topic, Window, Windowed, json};
use serde::{Deserialize, Serialize};
use tokio::signal::ctrl_c;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

#[derive(Clone, Serialize, Deserialize)]
struct Click {
    url: String,
    /// Milliseconds since 1970.
    at: i64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Visit {
    pages: u64,
    last: String,
}

impl Aggregate<Click> for Visit {
    fn add(&mut self, click: Click) {
        *self = Visit { pages: self.pages + 1, last: click.url };
    }

    fn merge(&mut self, later: Self) {
        *self = Visit { pages: self.pages + later.pages, last: later.last };
    }
}

// The key is the user.
const CLICKS: Topic<String, Click> = Topic::new("clicks", json());
const LATE_CLICKS: Topic<String, Click> = Topic::new("late-clicks", json());
const TRAILS: Topic<String, Windowed<Visit>> = Topic::new("trails", json());
const VISITS: Topic<String, Windowed<Visit>> = Topic::new("visits", json());
const ARRIVALS: Topic<String, Windowed<u64>> = Topic::new("arrivals", json());
// The key is the page.
const VIEWS: Topic<String, Windowed<u64>> = Topic::new("views", json());
const TRENDS: Topic<String, Windowed<u64>> = Topic::new("trends", json());

/// A click counts for the time at which it happened, so a replay gives the same results.
fn by_event_time() -> App {
    let app = App::new("site");
    let clicks = app.stream(CLICKS).event_time(|click| Timestamp(click.at));

    let pages = clicks.key_by(|click| click.url.clone());
    pages.window(Window::tumbling(MINUTE).grace(10 * SECOND)).count("views").to(VIEWS);
    pages.window(Window::sliding(3 * MINUTE, MINUTE).grace(10 * SECOND)).count("trends").to(TRENDS);
    clicks.window(Window::records(3)).aggregate::<Visit>("trails").to(TRAILS);

    let sessions = clicks.window(Window::session(30 * MINUTE).grace(MINUTE));
    sessions.aggregate::<Visit>("visits").to(VISITS);
    sessions.late().to(LATE_CLICKS);
    app
}

/// A click counts for the second in which it is processed, however old it is. This is a second app, because within one
/// app a topic has one time.
fn by_processing_time() -> App {
    let app = App::new("load");
    app.stream(CLICKS).processing_time().window(Window::tumbling(SECOND)).count("arrivals").to(ARRIVALS);
    app
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let client = Client::connect(std::env::var("FLOWSTONE_SERVER").unwrap_or("localhost:7070".into())).await?;
    tokio::try_join!(by_event_time().run_until(&client, ctrl_c()), by_processing_time().run_until(&client, ctrl_c()),)?;
    Ok(())
}
