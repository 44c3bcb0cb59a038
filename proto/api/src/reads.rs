//! Query parameters shared by the endpoints that read.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// The page size.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct LimitQuery {
    /// Page size; defaults to 50.
    #[serde(default, deserialize_with = "crate::query::limit")]
    #[param(minimum = 1, maximum = 100)]
    pub limit: Option<u32>,
}

/// How recent the state seen by a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReadConsistency {
    /// Sees every write acknowledged before the request.
    Linearizable,
    /// Sees whatever the node has applied so far, which may lack recent writes.
    Local,
    /// Sees at least the messages up to the sequence given in `at_least`.
    AtLeast,
}

/// The consistency of a read.
#[derive(Debug, Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ConsistencyQuery {
    /// Read consistency. The default, `linearizable`, sees every write acknowledged before the
    /// request.
    #[param(inline)]
    pub consistency: Option<ReadConsistency>,
    /// With `consistency=at_least`, the sequence that the read must include. If omitted, the read
    /// is linearizable.
    #[serde(default, deserialize_with = "crate::query::number")]
    pub at_least: Option<u64>,
}
