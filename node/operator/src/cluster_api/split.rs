//! Admin endpoint that splits a shard. The metadata group records the request, and the split itself
//! is carried out through the shard's own log.

use std::ops::Range;
use std::sync::Arc;

use api::extract::{ApiJson, PathParam, invalid_field};
use api::problems::ApiError;
use api_types::cluster::{ShardSplit, SplitShardRequest};
use axum::Json;
use axum::extract::State;
use cluster_config::{ClusterConfig, Command, GroupId};
use proto::Problem;

use super::placement::{latest_config, parse_group, shard_placement};
use super::{AdminState, Operator, outcomes};

/// Split a shard
///
/// Moves the given slots, or by default the upper half, to a new shard. With `dryRun`, only reports
/// the result. If those slots were already split off, reports the existing shards.
#[utoipa::path(
    post, path = "/v1/cluster/shards/{group}/split",
    operation_id = "splitShard",
    params(("group" = u32, Path, description = "The Raft group; 0 is the metadata group")),
    request_body = SplitShardRequest,
    responses((status = 200, description = "OK", body = ShardSplit)),
)]
pub(super) async fn split_shard(
    State(admin): State<Arc<AdminState>>,
    Operator(operator_name): Operator,
    PathParam(group): PathParam,
    ApiJson(request): ApiJson<SplitShardRequest>,
) -> Result<Json<ShardSplit>, ApiError> {
    let config = latest_config(&admin).await?;
    let group = parse_group(&config, &group)?;
    let slots = parse_slots(&config, group, &request)?;
    let dry_run = request.dry_run;
    let is_new = config.split_child(group, &slots).is_none();
    let split = |latest: &ClusterConfig| -> Result<Command, Problem> {
        Ok(Command::SplitShard { group, slots: slots.clone(), if_epoch: latest.epoch })
    };
    let requested = if dry_run {
        Arc::new(outcomes::simulate(&config, &split(&config)?)?)
    } else {
        admin.execute_on_latest(&operator_name, split).await?
    };
    let to = requested.split_child(group, &slots).expect("the split was accepted");
    let finished = outcomes::simulate(&requested, &Command::FinishSplit { group, to })?;
    let after = [group, to].map(|group| shard_placement(&finished, group));
    Ok(Json(ShardSplit { group: group.0, to: to.0, after, changed: is_new, dry_run }))
}

/// Reads the slot range of the request, in which `lastSlot` is inclusive.
fn parse_slots(
    config: &ClusterConfig,
    group: GroupId,
    request: &SplitShardRequest,
) -> Result<Range<u16>, Problem> {
    let slot = |field: &str, number: u16| {
        let slot = Some(number).filter(|slot| *slot < cluster_config::SLOTS);
        slot.ok_or_else(|| invalid_field(field, "is not a valid slot"))
    };
    match (request.first_slot, request.last_slot) {
        (Some(first), Some(last)) => Ok(slot("firstSlot", first)?..slot("lastSlot", last)? + 1),
        (None, None) => {
            let Some(shard) = config.shards.get(&group) else {
                return Err(invalid_field("group", "owns no slots"));
            };
            let Range { start, end } = shard.slots;
            Ok(start + (end - start) / 2..end)
        }
        (Some(_), None) => Err(invalid_field("lastSlot", "is required with firstSlot")),
        (None, Some(_)) => Err(invalid_field("firstSlot", "is required with lastSlot")),
    }
}
