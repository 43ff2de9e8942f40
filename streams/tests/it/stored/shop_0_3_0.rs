//! The app whose state release 0.3.0 stored. Its steps and their names must stay as they are.
//!
//! Its input is old, so the clock closes all windows whenever the input pauses, and later input corrects them.

use std::path::Path;
use std::time::Duration;

use flowstone_streams::{App, Pattern, Schema, Timestamp, Topic, Window, Within, registered, registered_with, text};
use serde::{Deserialize, Serialize};

use super::steps::{Away, Click, Places, SECOND, of_json};

const CENTURY: Duration = Duration::from_secs(36_500 * 86_400);

#[derive(Clone, Serialize, Deserialize)]
struct Purchase {
    customer: String,
    cents: u64,
}

#[derive(Clone, Serialize, Deserialize)]
struct Price {
    cents: i64,
}

/// State with a flattened field, a tagged enum and nested options.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Profile {
    #[serde(flatten)]
    seen: Seen,
    last: Last,
    /// Nothing before a user's first click, and `Some(None)` while all were cheap.
    dearest: Option<Option<u64>>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Seen {
    clicks: u64,
    first_was_awaited: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Last {
    #[default]
    Nothing,
    Page {
        page: String,
    },
}

fn note(profile: &mut Profile, click: Click) {
    profile.seen.clicks += 1;
    profile.seen.first_was_awaited += u64::from(profile.dearest.is_none());
    profile.dearest = Some(profile.dearest.flatten().max((click.cents > 90).then_some(click.cents)));
    profile.last = Last::Page { page: click.page };
}

pub(super) fn app(folder: &Path) -> App {
    let app = App::new("shop").state_dir(folder.join("state")).workers(1).session_timeout(10 * SECOND);
    let app = app.quiet_after(Some(2 * SECOND)).correct_for(CENTURY);
    let texts = |name| Topic::<String, String>::new(name, text());

    let lines = Topic::<(), String>::new("lines", text());
    let words =
        app.stream(lines.clone()).flat_map(|line| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
    words.key_by(|word| word.clone()).sum("words", |_| 1_u64).to(of_json("counts"));
    app.sink("places", lines, Places(folder.join("sunk")));

    let clicks = app.stream(of_json::<String, Click>("clicks")).event_time(|click| Timestamp(click.at));
    let pages = clicks.key_by(|click| click.page.clone());
    let views = pages.window(Window::tumbling(60 * SECOND).grace(10 * SECOND)).count("views");
    views.to(of_json("views"));
    views.sum("viewed", |minute| minute.value).to(of_json("viewed"));
    pages.window(Window::sliding(180 * SECOND, 60 * SECOND)).sum("trends", |click| click.cents).to(of_json("trends"));
    clicks.window(Window::session(45 * SECOND)).max("visits", |click| click.cents).to(of_json("visits"));
    clicks.window(Window::day("Europe/Berlin")).min("days", |click| click.cents).to(of_json("days"));
    clicks.min("cheapest", |click| click.cents).to(of_json("cheapest"));
    clicks.max("dearest", |click| click.cents).expire_after(CENTURY).to(of_json("dearest"));
    clicks.map(|click| click.page).reduce("paths", |path, page| format!("{path}{page}")).to(texts("paths"));
    clicks.fold("profiles", note).to(of_json("profiles"));
    clicks.process("away", Away).to(of_json("away"));
    let rising =
        Pattern::first(|click: &Click| click.cents < 50).times(2).then(|click| click.cents > 80).within(300 * SECOND);
    clicks
        .detect("rising", rising, |found| found.iter().map(|click| click.at).collect::<Vec<_>>())
        .to(of_json("rising"));
    let add = |sum: &mut u64, click: Click| *sum += click.cents;
    clicks
        .set_header("page", |click| click.page.clone().into_bytes())
        .key_by(|click| click.cents % 3)
        .fold("spent", add)
        .to(of_json("spent"));

    let (orders, payments) = (app.stream(texts("orders")), app.stream(texts("payments")));
    let paid = orders
        .left_join("paid", &payments, Within::after(120 * SECOND), |order, payment| format!("{order}: {payment:?}"));
    paid.to(texts("paid"));

    let (customers, purchases) = (app.table(texts("customers")), app.table(of_json::<String, Purchase>("purchases")));
    let sales = purchases.join_by(
        "sales",
        &customers,
        |it| Some(it.customer.clone()),
        |it, country| (country.clone(), it.cents),
    );
    sales.to(of_json("sales"));
    sales.group_by(|sale| sale.0.clone()).sum("countries", |sale| sale.1).to(of_json("countries"));
    let addresses = app.stream_with_tombstones(texts("addresses")).to_table_with_tombstones("addresses");
    customers.outer_join(&addresses, |country, street| format!("{street:?}, {country:?}")).to(texts("labels"));

    let recent = clicks.count("recent").expire_after(100 * SECOND);
    let parcels = app.stream(texts("parcels"));
    parcels.lookup(&addresses, |parcel, street| format!("{parcel} to {street:?}")).to(texts("shipped"));
    parcels.lookup(&recent, |parcel, clicks| format!("{parcel} after {clicks:?}")).to(texts("tracked"));

    let prices = app.table(Topic::<String, Price>::new("prices", registered())).shuffle();
    prices.map(|price| price.cents).to(Topic::new("priced", registered_with(Schema::avro(r#""long""#))));
    app
}
