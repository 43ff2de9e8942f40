//! What a program writes an app with. Each call adds to the app's plan; nothing runs until the app starts.

mod aggregate;
mod app;
mod everywhere;
mod expiry;
mod followers;
mod info;
mod join;
mod lineage;
mod lookup;
mod patience;
pub(crate) mod pattern;
pub(crate) mod processor;
mod record;
#[cfg(feature = "registry")]
mod registered;
mod results;
pub(crate) mod sink;
mod stream;
mod sums;
mod table;
mod window;

pub use app::App;
pub use everywhere::Everywhere;
pub use info::RecordInfo;
pub use join::Within;
pub use pattern::Pattern;
pub use record::Record;
pub use results::Results;
pub use sink::{Row, Sink};
pub use stream::Stream;
pub use sums::{Aggregate, Number};
pub use table::{Change, Groups, Table};
pub use window::{InWindow, Window};
