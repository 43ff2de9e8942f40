//! Finds orders that are not shipped within two days with a timer, and stolen cards with a pattern.
//!
//! ```text
//! flowstone topic create order-events letters charges alerts
//! cargo run -p flowstone-streams --example timers_and_patterns
//! echo 'o1:{"Ordered": {"email": "ada@example.com"}}' | flowstone produce order-events -k :
//! printf '{"card": "4111", "cents": %s}\n' 100 120 150 90000 | flowstone produce charges
//! flowstone consume letters alerts -f '%t %k %v\n'
//! ```
//!
//! The alert comes when `charges` has been quiet for ten seconds, or gets a later record. `FLOWSTONE_SERVER` names the
//! brokers. Ctrl-C stops the program.

use std::time::Duration;

use flowstone_streams::{App, BoxError, Client, Context, Pattern, Processor, Topic, json, text};
use serde::{Deserialize, Serialize};
use tokio::signal::ctrl_c;

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(86_400);

#[derive(Clone, Serialize, Deserialize)]
enum Event {
    Ordered { email: String },
    Shipped,
}

#[derive(Clone, Serialize, Deserialize)]
struct Charge {
    card: String,
    cents: u64,
}

// The key is the order.
const EVENTS: Topic<String, Event> = Topic::new("order-events", json());
const LETTERS: Topic<String, String> = Topic::new("letters", text());

const CHARGES: Topic<(), Charge> = Topic::new("charges", json());
/// The key is the card, and the value has the cents of each suspicious charge.
const ALERTS: Topic<String, Vec<u64>> = Topic::new("alerts", json());

/// Writes to a customer who has waited for two days.
struct Waiting;

impl Processor for Waiting {
    type Key = String;
    type In = Event;
    type Out = String;
    type State = String; // the customer's address, until the order is shipped

    fn record(&self, at: &mut Context<'_, Self>, event: Event) -> Result<(), BoxError> {
        match event {
            Event::Ordered { email } => {
                *at.state = Some(email);
                at.wake_at(at.time + 2 * DAY);
            }
            Event::Shipped => {
                *at.state = None;
                at.sleep();
            }
        }
        Ok(())
    }

    fn timer(&self, at: &mut Context<'_, Self>) -> Result<(), BoxError> {
        if let Some(email) = at.state.take() {
            at.emit(format!("order {} is late: write to {email}", at.key));
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let client = Client::connect(std::env::var("FLOWSTONE_SERVER").unwrap_or("localhost:7070".into())).await?;
    let app = App::new("watch");

    app.stream(EVENTS).process("waiting", Waiting).to(LETTERS);

    // A thief tries a card with three small charges, then makes a large one.
    let probing = Pattern::first(|charge: &Charge| charge.cents < 200)
        .times(3)
        .then(|charge| charge.cents > 50_000)
        .within(10 * MINUTE);
    app.stream(CHARGES)
        .key_by(|charge| charge.card.clone())
        .detect("probing", probing, |charges| charges.iter().map(|charge| charge.cents).collect())
        .to(ALERTS);

    Ok(app.run_until(&client, ctrl_c()).await?)
}
