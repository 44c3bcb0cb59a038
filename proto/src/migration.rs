//! Reads the rows and commands that only earlier versions wrote.

mod rows;

pub use crate::command::migration::{ActivityStep, OldCommand};
pub use crate::keys::migration::activity_range;
pub use crate::row::migration::{Activity, decode_activity, encode_activity};
pub use rows::RowConverter;
