//! What `cluster health` and `doctor` tell an operator to do.
//!
//! Their causes, notes and findings take an [`Advice`], and [`advice!`] makes one only with the name of a test.
//! `tests/advice.md` lists all of them, and says what such a test must do. A name that clients choose goes into an
//! advised command through [`shell`](crate::shell).

use std::fmt;

/// A remedy, as it is printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advice(String);

impl Advice {
    /// For a finding that asks for nothing.
    pub const NONE: Self = Self(String::new());

    /// Only [`advice!`] calls this.
    #[doc(hidden)]
    pub fn from_advice_macro(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<Advice> for String {
    fn from(advice: Advice) -> Self {
        advice.0
    }
}

/// Makes an [`Advice`]. The first argument is the name of the test that follows it; the others are those of `format!`.
#[macro_export]
macro_rules! advice {
    ($test:ident, $text:literal $($arguments:tt)*) => {
        $crate::Advice::from_advice_macro(::std::format!($text $($arguments)*))
    };
}
