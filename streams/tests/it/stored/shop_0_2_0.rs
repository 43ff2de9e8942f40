//! The app whose state release 0.2.0 stored. Its steps and their names must stay as they are.

use std::path::Path;

use flowstone_streams::{
    Aggregate, App, BoxError, Context, Pattern, Processor, Timestamp, Topic, Window, Within, text,
};
use serde::{Deserialize, Serialize};

use super::steps::{Away, Click, Places, SECOND, of_json};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Visit {
    pages: Vec<String>,
    cents: u64,
}

impl Aggregate<Click> for Visit {
    fn add(&mut self, click: Click) {
        self.merge(Visit { pages: vec![click.page], cents: click.cents });
    }

    fn merge(&mut self, later: Self) {
        self.pages.extend(later.pages);
        self.pages.sort();
        self.cents += later.cents;
    }
}

/// Repeats a text after 30 s by the clock.
struct Alarm;

impl Processor for Alarm {
    type Key = String;
    type In = String;
    type Out = String;
    type State = String;

    fn record(&self, at: &mut Context<'_, Self>, text: String) -> Result<(), BoxError> {
        *at.state = Some(text);
        at.wake_after(30 * SECOND);
        Ok(())
    }

    fn timer(&self, at: &mut Context<'_, Self>) -> Result<(), BoxError> {
        let text = at.state.take().ok_or("a timer without its state")?;
        at.emit(text);
        Ok(())
    }
}

pub(super) fn app(folder: &Path) -> App {
    let app = App::new("shop").state_dir(folder.join("state")).quiet_after(None).workers(1).session_timeout(5 * SECOND);
    let texts = |name| Topic::<String, String>::new(name, text());

    let lines = Topic::<(), String>::new("lines", text());
    let words =
        app.stream(lines.clone()).flat_map(|line| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
    words.key_by(|word| word.clone()).count("words").to(of_json("counts"));
    app.sink("places", lines, Places(folder.join("sunk")));

    let clicks = app.stream(of_json::<String, Click>("clicks")).event_time(|click| Timestamp(click.at));
    let pages = clicks.key_by(|click| click.page.clone());
    pages.window(Window::tumbling(60 * SECOND).grace(10 * SECOND)).count("views").to(of_json("views"));
    pages.window(Window::sliding(180 * SECOND, 60 * SECOND)).aggregate::<Visit>("trends").to(of_json("trends"));
    clicks.window(Window::session(45 * SECOND)).aggregate::<Visit>("visits").to(of_json("visits"));
    clicks.window(Window::records(4)).aggregate::<Visit>("trails").to(of_json("trails"));
    clicks.key_by(|click| (click.page.clone(), click.cents % 2)).aggregate::<Visit>("pairs").to(of_json("pairs"));
    clicks.process("away", Away).to(of_json("away"));
    let rising =
        Pattern::first(|click: &Click| click.cents < 50).times(2).then(|click| click.cents > 80).within(300 * SECOND);
    clicks
        .detect("rising", rising, |found| found.iter().map(|click| click.at).collect::<Vec<_>>())
        .to(of_json("rising"));
    let add = |sum: &mut u64, click: Click| *sum += click.cents;
    clicks.key_by(|click| click.cents % 3).fold("spent", add).to(of_json("spent"));

    let (orders, payments) = (app.stream(texts("orders")), app.stream(texts("payments")));
    let paid = orders
        .left_join("paid", &payments, Within::after(120 * SECOND), |order, payment| format!("{order}: {payment:?}"));
    paid.to(texts("paid"));
    orders
        .join("near", &payments, Within::around(200 * SECOND), |order, payment| format!("{order}: {payment}"))
        .to(texts("near"));

    let labels = app
        .table(texts("customers"))
        .join(&app.table(texts("addresses")), |name, address| format!("{name}, {address}"));
    labels.to(texts("labels"));
    let postage = app.everywhere(of_json::<String, u64>("postage"));
    app.stream(texts("parcels"))
        .lookup(&labels, |country, label| (country, label.cloned()))
        .lookup_by(&postage, |parcel| parcel.0.clone(), |parcel, cents| format!("{parcel:?} {cents:?}"))
        .to(texts("shipped"));
    app.stream(texts("wakes")).process("alarm", Alarm).to(texts("alarms"));
    app
}
