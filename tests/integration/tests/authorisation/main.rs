//! The authorisation matrix: every call of the public API, by every kind of caller, with its
//! expected result.
//!
//! The list of calls comes from the code: REST and operations routes from the routers' tables,
//! frames from the schema and exhaustive matches, and peer requests from the peer schema. A call
//! without a row fails the test or does not compile. Each row says who is allowed, and with which
//! code the others are refused. A refused caller must also learn no message content and change
//! nothing. Other test files cover what allowed calls do. The rows that need TLS are in
//! `processes/authorisation`.
//!
//! `credentials` is a second matrix, generated from the OpenAPI document: every HTTP route with every
//! kind of credential.

mod credentials;
mod frames;
mod ports;
mod rest;
mod route_rules;

use tests::authorisation::{AuthzMatrix, World};
use tests::{Cluster, cluster_test};

/// The minimum size of the matrix. If fewer cells are checked, some rows or callers are missing.
const CELLS_MIN: usize = 5000;

#[cluster_test]
async fn every_call_is_allowed_only_for_authorised_callers() {
    let mut world = Box::pin(World::create(Cluster::start().await)).await;
    let matrix = AuthzMatrix::default();
    rest::check(&world, &matrix).await;
    ports::check(&world, &matrix).await;
    frames::check(&mut world, &matrix).await;
    matrix.assert_passed(CELLS_MIN);
}
