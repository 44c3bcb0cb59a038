//! Integration tests of the checkers. All files in this directory are modules of one test program,
//! so that it is linked once.

mod anomalies;
mod brute_force;
