//! Keeps the results of two queries current, from Debezium's changes of two tables in PostgreSQL:
//!
//! ```sql
//! select orders.id, name, country, cents from orders join customers on customers.id = customer_id;
//! select country, count(*) from orders join customers on customers.id = customer_id group by country;
//! ```
//!
//! ```text
//! flowstone topic create db.public.customers db.public.orders sales sales-by-country
//! cargo run -p flowstone-streams --example change_capture
//! flowstone consume sales sales-by-country -f '%t %K %v\n'
//! ```
//!
//! The connector needs `topic.prefix=db` and Connect's `JsonConverter`. `FLOWSTONE_SERVER` names the brokers.

use flowstone_streams::{App, BoxError, Client, Data, Table, Topic, json, text};
use serde::{Deserialize, Serialize};
use tokio::signal::ctrl_c;

#[derive(Clone, Serialize, Deserialize)]
struct Customer {
    name: String,
    country: String,
}

#[derive(Clone, Serialize, Deserialize)]
struct Order {
    customer_id: Option<i64>,
    cents: i64,
}

#[derive(Clone, Serialize, Deserialize)]
struct Sale {
    name: String,
    country: String,
    cents: i64,
}

// The key is the order's id.
const SALES: Topic<i64, Sale> = Topic::new("sales", json());
const BY_COUNTRY: Topic<String, u64> = Topic::new("sales-by-country", json());

/// Returns the rows of a captured table by their column `id`.
///
/// A deletion is an event whose `after` is null, and then a tombstone. Compaction may leave only the tombstone, so both
/// delete the row. A change of `id` is a deletion and an insertion.
fn captured<R: Data>(app: &App, table: &str) -> Table<i64, R> {
    let events = Topic::<String, String>::new("", text()).named(format!("db.public.{table}"));
    app.stream_with_tombstones(events)
        .with_key()
        .try_map(|(key, event)| -> Result<(i64, Option<R>), BoxError> {
            Ok((field(&key, "id")?, event.map_or(Ok(None), |event| field(&event, "after"))?))
        })
        // The JSON of a key has chosen its partition, but a join looks for the number. So the rows need a shuffle.
        .key_by(|(id, _)| *id)
        .map(|(_, row)| row)
        .to_table_with_tombstones(table)
}

/// Returns a field of a key or an event. With `schemas.enable`, Connect wraps these in `{"schema": .., "payload": ..}`.
fn field<T: Data>(json: &str, name: &str) -> Result<T, BoxError> {
    let json: serde_json::Value = serde_json::from_str(json)?;
    let field = json.get("payload").unwrap_or(&json).get(name).ok_or_else(|| format!("it has no field `{name}`"))?;
    Ok(T::deserialize(field)?)
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let client = Client::connect(std::env::var("FLOWSTONE_SERVER").unwrap_or("localhost:7070".into())).await?;
    let app = App::new("sales");

    let (orders, customers) = (captured::<Order>(&app, "orders"), captured::<Customer>(&app, "customers"));
    let sale =
        |order: &Order, by: &Customer| Sale { name: by.name.clone(), country: by.country.clone(), cents: order.cents };
    let sales = orders.join_by("sales", &customers, |order| order.customer_id, sale);
    sales.to(SALES);
    sales.group_by(|sale| sale.country.clone()).count("countries").to(BY_COUNTRY);

    Ok(app.run_until(&client, ctrl_c()).await?)
}
