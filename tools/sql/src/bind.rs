//! Turns the parser's tree into a typed plan, and refuses all that would not mean what it means in DuckDB.
//!
//! The parser accepts far more than the engine runs. So each node is destructured without `..`: a clause that the parser
//! gains is then an error of the compiler, and not a clause that is ignored.

mod aggregates;
mod calls;
mod expressions;
mod from;
mod joins;
mod query;
mod scope;
mod select;
mod typing;
mod windows;

pub(crate) use scope::Binder;
