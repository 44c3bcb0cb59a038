//! The authorisation matrix: every call of the public API, by every kind of caller, with its
//! expected result.
//!
//! The list of calls comes from the code: REST and operations routes from the routers' tables,
//! frames from the schema and exhaustive matches, and peer requests from the peer schema. A call
//! without a row fails the test or does not compile. Each row says who is allowed, and with which
//! code the others are refused. A refused caller must also learn no message content and change
//! nothing. Other test files cover what allowed calls do.
//!
//! `credentials` is a second matrix, generated from the OpenAPI document: every HTTP route with every
//! kind of credential.

mod callers;
mod credentials;
mod forged;
mod frames;
mod matrix;
mod peers;
mod ports;
mod rest;
mod route_rules;
mod world;

use matrix::AuthzMatrix;
use world::World;

/// Fewer cells than this means that rows or callers are missing.
const CELLS_MIN: usize = 6000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_is_allowed_only_for_authorised_callers() {
    let mut world = Box::pin(World::start()).await;
    let matrix = AuthzMatrix::default();
    rest::check(&world, &matrix).await;
    ports::check(&world, &matrix).await;
    frames::check(&mut world, &matrix).await;
    peers::check(&mut world, &matrix).await;
    world.stop().await;
    matrix.assert_passed(CELLS_MIN);
}
