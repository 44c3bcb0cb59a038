//! `synod cert`: lists and rotates node certificates, the cluster CA and token signing keys.
//!
//! The cluster carries out a rotation by itself. These commands request it and poll until it is
//! done.

use std::time::Duration;

use api_types::cluster::{
    CaRotationStep, CertificateList, ClusterCa, RenewCertificatesRequest, RotateCaRequest,
    RotateTokenKeyRequest, TokenKeyList,
};
use chat::Timestamp;
use common::exit::{CommandResult, Exit, Failure};
use common::output::{join_ids, or_dash, print_table};
use common::{outln, row};
use proto::time::rfc3339;
use serde::Serialize;
use synod_client::{AdminClient, RestError};

use crate::admin::{AdminArgs, admin_client, print_response};
use crate::cluster::args::{CertCommand, RotateCertArgs};
use crate::cluster::wait::poll_until_done;

/// How long to wait for a rotation. The rotation continues after the timeout.
const ROTATION_TIMEOUT: Duration = Duration::from_secs(120);

/// The output of `synod cert ca`.
#[derive(Serialize)]
#[serde(tag = "schema", rename = "synod/ca/v1")]
struct CaOutput {
    #[serde(flatten)]
    ca: ClusterCa,
}

/// `synod cert …`.
pub(crate) async fn cert(args: CertCommand) -> CommandResult {
    match args {
        CertCommand::Ls(admin) => {
            let certs = admin_client(&admin)?.certificates().await?;
            print_response(&admin, &certs, print_certificates)
        }
        CertCommand::Ca(admin) => {
            let Some(ca) = admin_client(&admin)?.certificates().await?.ca else {
                let reason =
                    "the cluster does not manage a CA: its certificates are loaded from files";
                return Err(Failure::new(Exit::NotFound, reason));
            };
            print_response(&admin, &CaOutput { ca }, |output| {
                outln!("{}", output.ca.certificate.trim_end())
            })
        }
        CertCommand::Rotate(args) => rotate_node_certificates(args).await,
        CertCommand::RotateCa { admin, dry_run: true } => rotate_ca_dry_run(&admin).await,
        CertCommand::RotateCa { admin, dry_run: false } => rotate_ca(&admin).await,
        CertCommand::RotateTokenKey { admin, retire_old, dry_run } => {
            let request = RotateTokenKeyRequest { retire_old, dry_run };
            let keys = admin_client(&admin)?.rotate_token_key(&request).await?;
            print_response(&admin, &keys, print_token_keys)
        }
    }
}

fn print_certificates(certs: &CertificateList) {
    let rows = certs.nodes.iter().map(|node| {
        let reachable = if node.alive { "yes" } else { "no" };
        row![node.node, or_dash(node.ca_generation), or_dash(node.days_left), reachable]
    });
    print_table(&["node", "CA generation", "days left", "reachable"], rows);
    match &certs.ca {
        None => outln!("The cluster does not hold the CA's private key."),
        Some(ca) => outln!("CA generation {}: {} days left", ca.generation, or_dash(ca.days_left)),
    }
    if let Some(public) = &certs.public {
        outln!(
            "public certificate for {}: {} days left",
            public.names.join(", "),
            public.days_left
        );
    }
    if let Some(step) = rotation_progress(certs) {
        outln!("{step}");
    }
}

/// Describes the current step of a CA rotation and the nodes that it waits for, or returns `None`
/// if no rotation is in progress.
fn rotation_progress(certs: &CertificateList) -> Option<String> {
    let rotation = certs.rotation.as_ref()?;
    let action = match rotation.step {
        CaRotationStep::Distributing => "distributing the new CA certificate to all nodes",
        CaRotationStep::Issuing => "issuing node certificates from the new CA",
    };
    let pending = rotation.waits_for.iter().map(|node| {
        if node.alive { node.node.to_string() } else { format!("{} (unreachable)", node.node) }
    });
    Some(format!("{action}; waiting for node {}", pending.collect::<Vec<_>>().join(", ")))
}

async fn rotate_node_certificates(RotateCertArgs { admin, node }: RotateCertArgs) -> CommandResult {
    let cluster = admin_client(&admin)?;
    let before = cluster.certificates().await?;
    let requested = cluster.renew_certificates(&RenewCertificatesRequest { node }).await?.nodes;
    let done = wait_until_done(&cluster, |certs| pending_renewals(&before, &requested, certs));
    print_response(&admin, &done.await?, print_certificates)
}

/// Lists the `requested` nodes that still have the same certificate as in `before`, or returns
/// `None` if there are none.
///
/// It is not enough to check that `now` shows no pending renewal request. `now` may come from a
/// node that lags behind and has not seen the request yet, even though nothing has been renewed.
/// The certificates themselves are therefore compared.
fn pending_renewals(
    before: &CertificateList,
    requested: &[u64],
    now: &CertificateList,
) -> Option<String> {
    // Wait only for nodes that are still listed. A node that was removed from the cluster in the
    // meantime never gets a new certificate.
    let entries = now.nodes.iter().filter(|entry| requested.contains(&entry.node));
    let pending = entries.filter(|entry| {
        let old = before.nodes.iter().find(|old| old.node == entry.node);
        entry.renewal_requested || entry.issued_at_ms == old.and_then(|old| old.issued_at_ms)
    });
    let pending: Vec<u64> = pending.map(|entry| entry.node).collect();
    (!pending.is_empty()).then(|| format!("waiting for node {}", join_ids(&pending)))
}

fn print_token_keys(response: &TokenKeyList) {
    let verb = if response.dry_run { "would sign" } else { "signs" };
    for key in &response.keys {
        let name = &key.key;
        match key.expires_at_ms.map(Timestamp) {
            Some(ends) => outln!("key {name}: its signatures are valid until {}", rfc3339(ends)),
            None => outln!("key {name} {verb} from now on"),
        }
    }
}

async fn rotate_ca_dry_run(admin: &AdminArgs) -> CommandResult {
    let cluster = admin_client(admin)?;
    let preview = cluster.rotate_ca(&RotateCaRequest { generation: None, dry_run: true }).await?;
    print_response(admin, &preview, |preview| {
        let pending = preview.rotation.iter().flat_map(|rotation| &rotation.waits_for);
        let nodes: Vec<u64> = pending.map(|node| node.node).collect();
        outln!(
            "The CA can be rotated: node {} would get a new certificate, without a restart.",
            join_ids(&nodes)
        );
        outln!("Unused join tokens would become invalid.");
    })
}

async fn rotate_ca(admin: &AdminArgs) -> CommandResult {
    let cluster = admin_client(admin)?;
    let before = cluster.certificates().await?;
    // If a rotation is already in progress, only wait for it.
    if before.rotation.is_none() {
        // Include the current CA's generation in the request, so that repeating the request cannot
        // start a second rotation.
        let generation = before.ca.as_ref().map(|ca| ca.generation.into());
        let started = cluster.rotate_ca(&RotateCaRequest { generation, dry_run: false }).await;
        started.map_err(|error| match error {
            RestError::Unknown(_) => unknown_outcome(&error),
            _ => error.into(),
        })?;
    }
    let done = wait_until_done(&cluster, |certs| pending_ca_rotation(&before, certs));
    let done = done.await.map_err(|failure| match failure.exit {
        Exit::Unavailable => unknown_outcome(&failure),
        _ => failure,
    });
    print_response(admin, &done?, |certs| {
        print_certificates(certs);
        outln!(
            "Unused join tokens are now invalid. Give clients the new CA certificate (`synod \
             cert ca`) before the next rotation:"
        );
        outln!(
            "until then, nodes also present a certificate that is cross-signed by the \
             previous CA."
        );
    })
}

/// Describes what the CA rotation is still waiting for, or returns `None` if it is done.
///
/// `before` is the certificate list at the time when this command started the rotation, or found it
/// already in progress. `now` is the latest list. It may come from a node that lags behind and has
/// not seen the rotation yet.
fn pending_ca_rotation(before: &CertificateList, now: &CertificateList) -> Option<String> {
    let generation = |certs: &CertificateList| certs.ca.as_ref().map_or(0, |ca| ca.generation);
    let step = before.rotation.as_ref().map(|rotation| rotation.step);
    let next = generation(before) + u32::from(step != Some(CaRotationStep::Issuing));
    let lagging = || "the responding node has not seen the new CA yet".to_owned();
    rotation_progress(now).or_else(|| (generation(now) < next).then(lagging))
}

/// Returns the failure for a CA rotation whose outcome is unknown.
///
/// The failure must not suggest simply running the command again. If the first rotation has
/// finished by then, the command starts a second one, which locks out clients that still trust only
/// the original CA.
fn unknown_outcome(reason: &dyn std::fmt::Display) -> Failure {
    let advice = "the rotation may have started and will then continue in the background: check its \
         progress with `synod cert ls`. Retry only if that still shows the old CA";
    Failure::new(Exit::Partial, format!("{reason}; {advice}"))
}

/// Polls the certificates until `pending` returns `None`.
async fn wait_until_done(
    cluster: &AdminClient,
    pending: impl Fn(&CertificateList) -> Option<String>,
) -> Result<CertificateList, Failure> {
    let poll = async || -> Result<(CertificateList, Option<String>), Failure> {
        let certs = cluster.certificates().await?;
        let progress = pending(&certs);
        Ok((certs, progress))
    };
    poll_until_done(ROTATION_TIMEOUT, poll).await
}

#[cfg(test)]
mod tests {
    use api_types::cluster::{CaRotationProgress, NodeCertificate};

    use super::*;

    #[test]
    fn response_from_a_lagging_node_does_not_end_the_wait() {
        let response = |generation, step: Option<CaRotationStep>| CertificateList {
            ca: Some(ClusterCa { generation, ..Default::default() }),
            rotation: step.map(|step| CaRotationProgress { step, waits_for: Vec::new() }),
            ..Default::default()
        };
        let distributing = response(4, Some(CaRotationStep::Distributing));
        let issuing = response(5, Some(CaRotationStep::Issuing));
        for before in [response(4, None), distributing.clone(), issuing.clone()] {
            for now in [response(4, None), distributing.clone(), issuing.clone()] {
                assert!(pending_ca_rotation(&before, &now).is_some(), "{before:?} {now:?}");
            }
            assert_eq!(pending_ca_rotation(&before, &response(5, None)), None, "{before:?}");
        }

        let entry = |node, issued_at, renewal_requested| NodeCertificate {
            node,
            issued_at_ms: Some(issued_at),
            renewal_requested,
            ..Default::default()
        };
        let response = |issued_at, is_requested| CertificateList {
            nodes: vec![entry(1, 7, false), entry(2, issued_at, is_requested)],
            ..Default::default()
        };
        let before = response(8, false);
        let requested = [2];
        for now in [response(8, false), response(8, true)] {
            let pending = pending_renewals(&before, &requested, &now);
            assert_eq!(pending.as_deref(), Some("waiting for node 2"), "{now:?}");
        }
        assert_eq!(pending_renewals(&before, &requested, &response(9, false)), None);
        assert_eq!(
            pending_renewals(&before, &requested, &CertificateList::default()),
            None,
            "the node was removed"
        );
    }

    #[test]
    fn unknown_ca_rotation_outcome_does_not_suggest_a_retry() {
        let failure = unknown_outcome(&RestError::Unknown("no answer".to_owned()));
        assert_eq!(failure.exit, Exit::Partial, "exit code 6 would mean that a retry is safe");
        assert!(failure.message.contains("synod cert ls"), "{failure}");
    }
}
