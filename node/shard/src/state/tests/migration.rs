//! Tests that the log entries and rows of earlier versions give the same state as they did then.

mod activity_marks;
mod version_0_1;
