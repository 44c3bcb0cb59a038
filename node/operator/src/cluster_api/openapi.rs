//! The OpenAPI description of the cluster API, generated from the handlers' `#[utoipa::path]`
//! attributes.

use utoipa::OpenApi as _;
use utoipa::openapi::security::SecurityRequirement;
use utoipa::openapi::{ContentBuilder, OpenApi, Ref, ResponseBuilder};

use super::{
    admission, api_keys, audit, backups, certificates, dead_letters, disks, health, message_trace,
    overview, placement, repair, split, token_keys, upgrade,
};

#[derive(utoipa::OpenApi)]
#[openapi(
    paths(
        admission::join,
        admission::claim,
        admission::create_join_token,
        admission::create_claim,
        admission::list_secrets,
        admission::revoke_secret,
        admission::remove_operator,
        api_keys::list,
        api_keys::create,
        api_keys::revoke,
        backups::list,
        backups::list_of_node,
        backups::start,
        certificates::list,
        certificates::renew,
        certificates::rotate,
        dead_letters::list,
        dead_letters::retry,
        dead_letters::discard,
        disks::release_reserve,
        health::show,
        message_trace::show,
        overview::cluster,
        overview::status,
        overview::ready,
        overview::metrics,
        overview::nodes,
        overview::node,
        overview::settings,
        overview::change_settings,
        audit::list,
        placement::set_state,
        placement::show_plan,
        placement::apply_plan,
        placement::shards,
        placement::shard,
        placement::explain_shard,
        placement::change_shard,
        repair::repair_shards,
        split::split_shard,
        token_keys::rotate,
        upgrade::show,
        upgrade::raise_level,
    ),
    tags((
        name = "Cluster",
        description = "Inspect and change the cluster. The bearer token must be an operator's. \
                       Most responses also have a `schema` field that names their format.",
    )),
)]
struct AdminApi;

/// The name of the error response that all endpoints share.
const ERROR_RESPONSE: &str = "RequestFailed";

/// Returns the description of every endpoint under `/v1/cluster`.
pub fn openapi() -> OpenApi {
    let problem = ContentBuilder::new().schema(Some(Ref::from_schema_name("Problem"))).build();
    let error = ResponseBuilder::new()
        .description("The request failed")
        .content("application/problem+json", problem)
        .build();
    let mut document = AdminApi::openapi();
    let components = document.components.get_or_insert_default();
    components.responses.insert(ERROR_RESPONSE.to_owned(), error.into());
    for path in document.paths.paths.values_mut() {
        let operations = [&mut path.get, &mut path.post, &mut path.patch, &mut path.delete];
        for operation in operations.into_iter().flatten() {
            let operator = SecurityRequirement::new("operator", Vec::<String>::new());
            operation.security.get_or_insert(vec![operator]);
            operation.tags = Some(vec!["Cluster".to_owned()]);
            let reference = Ref::from_response_name(ERROR_RESPONSE);
            operation.responses.responses.insert("default".to_owned(), reference.into());
        }
    }
    document
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_is_described() {
        let document = serde_json::to_value(openapi()).expect("serializable");
        for (method, path) in super::super::methods_and_paths() {
            let operation = &document["paths"][path][method.to_lowercase()];
            assert!(operation["summary"].is_string(), "{method} {path}");
        }
    }
}
