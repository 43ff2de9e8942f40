//! Makes invoices with a slow step, and prints them with a slower sink. The argument says what a crash may cost.
//!
//! ```text
//! flowstone topic create sales invoices
//! cargo run -p flowstone-streams --example deliveries -- exactly-once     # or at-least-once, or at-most-once
//! seq 5000 | sed 's/.*/{"id": &, "cents": 1000}/' | flowstone produce sales
//! ```
//!
//! Kill it with `kill -9` while it works, start it again, and count: `flowstone consume invoices -e | wc -l`.
//!
//! What the step cannot take yet waits in `sales`, and what the sink cannot take yet waits in `invoices`. Neither waits in
//! memory. `flowstone streams lag billing` shows how much that is.
//!
//! `FLOWSTONE_SERVER` names the brokers. Ctrl-C stops the program.

#![allow(clippy::print_stdout, reason = "a program talks on stdout")]

use std::time::Duration;

use flowstone_streams::{App, BoxError, Client, Row, Sink, Topic, json};
use serde::{Deserialize, Serialize};
use tokio::signal::ctrl_c;
use tokio::time::sleep;

#[derive(Clone, Serialize, Deserialize)]
struct Sale {
    id: u64,
    cents: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct Invoice {
    sale: u64,
    tax: u64,
}

const SALES: Topic<(), Sale> = Topic::new("sales", json());
const INVOICES: Topic<(), Invoice> = Topic::new("invoices", json());

/// Takes as long as a call to another service would.
async fn add_tax(sale: Sale) -> Result<Invoice, BoxError> {
    sleep(Duration::from_millis(20)).await;
    Ok(Invoice { sale: sale.id, tax: sale.cents / 5 })
}

/// Prints 20 invoices a second.
struct Printer;

impl Sink<(), Invoice> for Printer {
    async fn write(&mut self, rows: &[Row<(), Invoice>]) -> Result<(), BoxError> {
        for row in rows {
            println!("sale {}: {} cents of tax", row.value.sale, row.value.tax);
            sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let app = App::new("billing").memory(16 << 20);
    let app = match std::env::args().nth(1).as_deref() {
        Some("exactly-once") => app,
        Some("at-least-once") => app.at_least_once(),
        Some("at-most-once") => app.at_most_once(),
        _ => return Err("name a delivery: exactly-once, at-least-once or at-most-once".into()),
    };
    app.stream(SALES).map_async(8, add_tax).to(INVOICES);
    app.sink("printer", INVOICES, Printer);

    let client = Client::connect(std::env::var("FLOWSTONE_SERVER").unwrap_or("localhost:7070".into())).await?;
    Ok(app.run_until(&client, ctrl_c()).await?)
}
