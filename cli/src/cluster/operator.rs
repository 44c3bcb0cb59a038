//! `synod operator`: registers and removes the cluster's operators.

use std::path::Path;

use api_types::cluster::OpenedClaim;
use chat::Timestamp;
use common::address::Address;
use common::context::{self, Context, read_token};
use common::exit::{CommandResult, Failure, identity_failure};
use common::node_config::load_config;
use common::output::print_table;
use common::{operations, outln, random, row};
use node::{SystemClock, SystemEntropy, identity};
use proto::time::rfc3339;
use serde::Serialize;
use serde_json::json;

use crate::admin::{AdminArgs, admin_client, print_response, token_file};
use crate::cluster::args::OperatorCommand;
use crate::node_clients::{NodeClients, updated_addresses};

/// Length of a generated operator token. Each character carries five random bits.
pub(crate) const TOKEN_CHARACTERS: usize = 48;

/// Runs `synod operator`.
pub(crate) async fn run(args: OperatorCommand) -> CommandResult {
    match args {
        OperatorCommand::Claim { admin, secret, name } => claim(&admin, &secret, &name).await,
        OperatorCommand::Invite { admin, config: Some(file) } => {
            invite_with_node_key(&admin, &file).await
        }
        OperatorCommand::Invite { admin, config: None } => {
            let response = admin_client(&admin)?.create_claim().await?;
            let (context, name) = context::resolve(&admin.cluster)?;
            print_response(&admin, &response, |response| {
                outln!("{}", response.secret);
                let address = context.nodes.first().map_or_else(String::new, Address::to_string);
                let name = name.as_deref().unwrap_or("CLUSTER");
                eprintln!(
                    "The new operator needs ca.pem (`synod cert ca`) and has 24 hours to run:"
                );
                eprintln!(
                    "   synod operator claim SECRET --name THEIR-NAME --addr {address} --ca ca.pem --ctx {name}"
                );
            })
        }
        OperatorCommand::Ls(admin) => {
            let names = admin_client(&admin)?.overview().await?.operators;
            let output = json!({ "schema": "synod/operators/v1", "operators": names });
            print_response(&admin, &output, |_| {
                for name in &names {
                    outln!("{name}");
                }
            })
        }
        OperatorCommand::Secrets(admin) => list_secrets(&admin).await,
        OperatorCommand::RevokeSecret { admin, id } => {
            admin_client(&admin)?.revoke_admission_secret(&id).await?;
            let output = json!({ "schema": "synod/admission-secret-revoked/v1", "id": id });
            print_response(&admin, &output, |_| outln!("revoked {id}"))
        }
        OperatorCommand::Rm { admin, name, dry_run } => remove(&admin, &name, dry_run).await,
    }
}

async fn list_secrets(admin: &AdminArgs) -> CommandResult {
    print_response(admin, &admin_client(admin)?.admission_secrets().await?, |list| {
        let claims = list.claims.iter().map(|secret| ("claim", secret));
        let join_tokens = list.join_tokens.iter().map(|secret| ("join token", secret));
        let rows = claims.chain(join_tokens).map(|(kind, secret)| {
            let creator = secret.created_by.as_deref().unwrap_or("-");
            row![secret.id, kind, creator, secret.uses, rfc3339(Timestamp(secret.expires_at_ms))]
        });
        print_table(&["id", "kind", "creator", "uses", "expires"], rows);
    })
}

/// Removes an operator. Also lists the API keys that the operator created and the other operators
/// that they invited, because those are not removed.
async fn remove(admin: &AdminArgs, name: &str, dry_run: bool) -> CommandResult {
    let cluster = admin_client(admin)?;
    cluster.remove_operator(name, dry_run).await?;
    // Ignore errors: the removal has already succeeded, and these reads fail for an operator who
    // has removed themselves.
    let keys: Option<Vec<_>> = cluster.api_keys().await.ok().map(|list| {
        let own = list.keys.into_iter().filter(|key| key.created_by.as_deref() == Some(name));
        own.map(|key| key.name).collect()
    });
    let invited: Option<Vec<_>> = cluster.overview().await.ok().map(|overview| {
        let own = overview.invited_by.into_iter().filter(|(_, inviter)| inviter == name);
        own.map(|(other, _)| other).collect()
    });
    let output = json!({
        "schema": "synod/operator-removed/v1",
        "name": name,
        "dryRun": dry_run,
        "remainingApiKeys": keys,
        "remainingOperators": invited,
    });
    print_response(admin, &output, |_| {
        if dry_run {
            outln!("{name} can be removed")
        } else {
            outln!("{name} is no longer an operator")
        }
        if keys.is_none() || invited.is_none() {
            eprintln!(
                "cannot list what {name} leaves behind; see `synod api-key ls` and `synod operator ls`"
            );
        }
        for key in keys.iter().flatten() {
            eprintln!("{name} created the API key {key}, which works until `synod api-key revoke`");
        }
        for other in invited.iter().flatten() {
            eprintln!("{name} invited the operator {other}, who stays until `synod operator rm`");
        }
    })
}

/// The output of `synod operator invite --config`.
#[derive(Serialize)]
struct LocalInvitation<'a> {
    #[serde(flatten)]
    claim: OpenedClaim,
    secret: String,
    ca: &'a Path,
}

/// Creates a claim secret on the local node configured in `file`. The request is signed with the
/// node's key, so it needs no operator token.
async fn invite_with_node_key(admin: &AdminArgs, file: &Path) -> CommandResult {
    let config = load_config(file)?;
    let signed = identity::sign_claim(&config, &SystemClock, &SystemEntropy);
    let (secret, signed) = signed.map_err(|error| identity_failure(&error))?;
    let claim = operations::open_claim(&config.listen.operations.into(), &signed).await?;
    let invitation = LocalInvitation { claim, secret, ca: &config.tls.ca_file };
    print_response(admin, &invitation, |LocalInvitation { claim, secret, ca }| {
        outln!("Become an operator with this command. It works once, within 24 hours:");
        outln!(
            "   synod operator claim {secret} --name you --addr {} --ca {} --ctx {}",
            claim.client.as_deref().unwrap_or_default(),
            ca.display(),
            claim.cluster
        );
    })
}

/// Exchanges a claim secret for operator rights, with a token that is generated and stored locally.
async fn claim(admin: &AdminArgs, secret: &str, name: &str) -> CommandResult {
    let (context, existing_name) = context::resolve(&admin.cluster)?;
    // With `--addr`, there is no context yet, so one is created. Its name must be given with
    // `--ctx`, so that no other context is overwritten by accident.
    let new_name = admin.cluster.ctx.as_deref().filter(|_| existing_name.is_none());
    if existing_name.is_none() && new_name.is_none() && admin.token_file.is_none() {
        let message = "name the new context with --ctx NAME, for example after the cluster";
        return Err(Failure::usage(message));
    }
    // Save the token locally before sending it. Otherwise, if the response were lost, the cluster
    // could have registered an operator whose token nobody has.
    let file = token_file(admin)?;
    let token = match read_token(&file) {
        Ok(token) => token,
        Err(_) => {
            let token = random::generate_secret(TOKEN_CHARACTERS);
            context::write_secret(&file, &token)?;
            token
        }
    };
    context.register_operator(secret, name, &token).await?;
    if let Some(new_name) = new_name {
        // Save every node that responds, so that later commands can use any of them.
        let replies = NodeClients::from_args(admin)?.statuses().await?;
        let nodes = updated_addresses(&context.nodes, replies.iter());
        context::save(new_name, &Context { nodes, ..context }, None)?;
    }
    let output = json!({ "schema": "synod/operator/v1", "name": name, "tokenFile": file });
    print_response(admin, &output, |_| {
        outln!("added operator `{name}`; the token is stored in {}", file.display());
    })
}
