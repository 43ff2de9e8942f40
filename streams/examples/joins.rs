//! Runs a shop with each kind of join: it addresses parcels, finds unpaid orders, and compares payments with the bank.
//!
//! ```text
//! flowstone topic create customers addresses postage orders payments bookings labels parcels outcomes fees bad-records
//! cargo run -p flowstone-streams --example joins
//! echo 'ada:Ada Lovelace' | flowstone produce customers -k :
//! echo 'ada:1 Mill Lane' | flowstone produce addresses -k :
//! echo 'CH:900' | flowstone produce postage -k :
//! echo 'o1:{"id": "o1", "customer": "ada", "country": "CH", "cents": 4200}' | flowstone produce orders -k :
//! echo 'p1:{"id": "p1", "order": "o1", "cents": 4200}' | flowstone produce payments -k :
//! echo 'p1:4130' | flowstone produce bookings -k :
//! flowstone consume labels parcels outcomes fees -f '%t %k %v\n'
//! ```
//!
//! `FLOWSTONE_SERVER` names the brokers. Ctrl-C stops the program.

use std::time::Duration;

use flowstone_streams::{App, BoxError, Client, Stream, Topic, Within, json, text};
use serde::{Deserialize, Serialize};
use tokio::signal::ctrl_c;

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Clone, Serialize, Deserialize)]
struct Order {
    id: String,
    customer: String,
    country: String,
    cents: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct Payment {
    id: String,
    order: String,
    cents: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct Parcel {
    order: Order,
    label: Option<String>,
    postage: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
enum Outcome {
    Paid { payment: String },
    Unpaid { cents: u64 },
}

// The key is the customer.
const CUSTOMERS: Topic<String, String> = Topic::new("customers", text());
const ADDRESSES: Topic<String, String> = Topic::new("addresses", text());
const LABELS: Topic<String, String> = Topic::new("labels", text());
const PARCELS: Topic<String, Parcel> = Topic::new("parcels", json());
// The key is the country.
const POSTAGE: Topic<String, u64> = Topic::new("postage", json());
// The key is the order.
const ORDERS: Topic<String, Order> = Topic::new("orders", json());
const OUTCOMES: Topic<String, Outcome> = Topic::new("outcomes", json());
// The key is the payment. A booking has the cents that have reached the bank.
const PAYMENTS: Topic<String, Payment> = Topic::new("payments", json());
const BOOKINGS: Topic<String, u64> = Topic::new("bookings", json());
const FEES: Topic<String, u64> = Topic::new("fees", json());

fn address_parcels(app: &App, orders: &Stream<String, Order>) {
    // Table with table: a change on either side changes the label.
    let labels = app.table(CUSTOMERS).join(&app.table(ADDRESSES), |name, address| format!("{name}, {address}"));
    labels.to(LABELS);

    let postage = app.everywhere(POSTAGE);
    orders
        .filter(|order| order.cents > 0)
        .key_by(|order| order.customer.clone())
        // Stream with table, by the record's key.
        .lookup(&labels, |order, label| Parcel { order, label: label.cloned(), postage: None })
        // Stream with a small table that each process has whole, by any key.
        .lookup_by(&postage, |it| it.order.country.clone(), |it, cents| Parcel { postage: cents.copied(), ..it })
        .to(PARCELS);
}

fn follow_payments(app: &App, orders: &Stream<String, Order>) {
    let payments = app.stream(PAYMENTS);

    // One window: an order waits an hour for its payment.
    let by_order = payments.key_by(|payment| payment.order.clone());
    orders
        .left_join("paid", &by_order, Within::after(60 * MINUTE), |order, payment| match payment {
            Some(payment) => Outcome::Paid { payment: payment.id.clone() },
            None => Outcome::Unpaid { cents: order.cents },
        })
        .to(OUTCOMES);

    // Two windows: the bank may report a payment before the shop does, or after.
    let fee = |payment: &Payment, booked: &u64| payment.cents.saturating_sub(*booked);
    payments.join("booked", &app.stream(BOOKINGS), Within::around(10 * MINUTE), fee).to(FEES);
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let client = Client::connect(std::env::var("FLOWSTONE_SERVER").unwrap_or("localhost:7070".into())).await?;
    let app = App::new("shop").dead_letters("bad-records");
    let orders = app.stream(ORDERS);
    address_parcels(&app, &orders);
    follow_payments(&app, &orders);
    Ok(app.run_until(&client, ctrl_c()).await?)
}
