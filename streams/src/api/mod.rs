//! What a program writes an app with. Each call adds to the app's plan; nothing runs until the app starts.

mod aggregate;
mod app;
mod join;
mod lineage;
mod pattern;
mod processor;
mod sink;
mod stream;
mod table;
mod window;
mod writer;

pub use aggregate::Aggregate;
pub use app::App;
pub use join::Within;
pub use pattern::Pattern;
pub use processor::{Context, Processor};
pub use sink::{Row, Sink};
pub use stream::Stream;
pub(crate) use table::Getter;
pub use table::{Everywhere, Table};
pub use window::{InWindow, Window, Windowed};
pub(crate) use writer::Writer;
