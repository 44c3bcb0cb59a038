//! Integration tests of the journal and the tables. All files in this directory are modules of one
//! binary, so that it is linked only once. Crash tests re-run this binary as their child process.
//! `cargo xtask verify` detects files that are not included here.

#[path = "support/child.rs"]
mod child;
#[path = "support/journal.rs"]
mod journal;
#[path = "support/power.rs"]
mod power;
#[path = "support/tables.rs"]
mod tables;

mod journal_conformance;
mod journal_corruption;
mod journal_crash;
mod journal_faults;
mod journal_inspection;
mod journal_power_cut;
mod journal_power_loss;
mod journal_retire;
mod journal_scrub;
mod tables_conformance;
mod tables_crash;
mod tables_encryption;
mod tables_model;
