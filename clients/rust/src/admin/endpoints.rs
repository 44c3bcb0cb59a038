//! One typed method for each endpoint of the cluster API.

use api_types::cluster::{
    AdmissionSecretList, ApiKeyList, AppliedPlan, ApplyPlanRequest, AuditLog, AuditQuery,
    BackupStarted, CaRotationResponse, CertificateList, ChangeSettingsRequest, ChangeShardRequest,
    ChangedSettings, ClaimRequest, ClaimResponse, ClaimSecret, ClusterNodeList,
    ClusterNodeResponse, ClusterOverview, ClusterSettings, CreateApiKeyRequest,
    CreateJoinTokenRequest, CreatedApiKey, DeadLetterList, DryRunRequest, JoinTokenResponse,
    NodeBackups, NodeReadiness, NodeReportList, NodeStateChange, NodeStatus, NodeTrace,
    RaiseLevelRequest, RaisedLevel, RebalancePlan, RenewCertificatesRequest, RepairPlan,
    RepairRequest, RequestedRenewals, ReserveRelease, RotateCaRequest, RotateTokenKeyRequest,
    SetNodeStateRequest, ShardExplanation, ShardList, ShardResponse, ShardSplit, SplitShardRequest,
    TokenKeyList, UpgradeStatus,
};
use serde_json::Map;

use super::AdminClient;
use crate::RestError;

/// The endpoints. Reads fail like [`AdminClient::get`], and changes like [`AdminClient::post`].
impl AdminClient {
    /// Returns the nodes, shards and operators of the cluster.
    pub async fn overview(&self) -> Result<ClusterOverview, RestError> {
        self.get(&[]).await
    }

    /// Returns the responding node's view of the cluster.
    pub async fn status(&self) -> Result<NodeStatus, RestError> {
        self.get(&["status"]).await
    }

    /// Returns whether the responding node is ready for clients.
    pub async fn readiness(&self) -> Result<NodeReadiness, RestError> {
        self.get(&["ready"]).await
    }

    /// Registers an operator with a claim secret. Needs no access token.
    pub async fn claim(&self, request: &ClaimRequest) -> Result<ClaimResponse, RestError> {
        self.post(&["claim"], request).await
    }

    /// Creates a secret with which another operator can register.
    pub async fn create_claim(&self) -> Result<ClaimSecret, RestError> {
        self.post(&["claims"], &Map::new()).await
    }

    /// Creates a token with which nodes can join.
    pub async fn create_join_token(
        &self,
        request: &CreateJoinTokenRequest,
    ) -> Result<JoinTokenResponse, RestError> {
        self.post(&["join-tokens"], request).await
    }

    /// Lists the claims and join tokens that can still be used.
    pub async fn admission_secrets(&self) -> Result<AdmissionSecretList, RestError> {
        self.get(&["admission-secrets"]).await
    }

    /// Revokes the claim or join token with this id.
    pub async fn revoke_admission_secret(&self, id: &str) -> Result<(), RestError> {
        self.delete(&["admission-secrets", id], false).await
    }

    /// Creates an API key. Only this response contains its secret.
    pub async fn create_api_key(
        &self,
        request: &CreateApiKeyRequest,
    ) -> Result<CreatedApiKey, RestError> {
        self.post(&["api-keys"], request).await
    }

    /// Lists the API keys.
    pub async fn api_keys(&self) -> Result<ApiKeyList, RestError> {
        self.get(&["api-keys"]).await
    }

    /// Revokes an API key. Every node refuses it within 5 s.
    pub async fn revoke_api_key(&self, name: &str) -> Result<(), RestError> {
        self.delete(&["api-keys", name], false).await
    }

    /// Lists all nodes.
    pub async fn list_nodes(&self) -> Result<ClusterNodeList, RestError> {
        self.get(&["nodes"]).await
    }

    /// Returns what each reachable node reports about itself.
    pub async fn node_reports(&self) -> Result<NodeReportList, RestError> {
        self.get(&["health"]).await
    }

    /// Returns one node.
    pub async fn node(&self, node: u64) -> Result<ClusterNodeResponse, RestError> {
        self.get(&["nodes", &node.to_string()]).await
    }

    /// Drains or decommissions a node, or undoes either.
    pub async fn set_node_state(
        &self,
        node: u64,
        request: &SetNodeStateRequest,
    ) -> Result<NodeStateChange, RestError> {
        self.post(&["nodes", &node.to_string(), "state"], request).await
    }

    /// Lets a node that is low on disk space use half of the space that it keeps in reserve.
    pub async fn release_reserve(
        &self,
        node: u64,
        request: &DryRunRequest,
    ) -> Result<ReserveRelease, RestError> {
        self.post(&["nodes", &node.to_string(), "reserve"], request).await
    }

    /// Lists all Raft groups.
    pub async fn list_shards(&self) -> Result<ShardList, RestError> {
        self.get(&["shards"]).await
    }

    /// Returns one Raft group.
    pub async fn shard(&self, group: u32) -> Result<ShardResponse, RestError> {
        self.get(&["shards", &group.to_string()]).await
    }

    /// Sets the preferred leader of a shard, or freezes it.
    pub async fn change_shard(
        &self,
        group: u32,
        request: &ChangeShardRequest,
    ) -> Result<ShardResponse, RestError> {
        self.patch(&["shards", &group.to_string()], request).await
    }

    /// Diagnoses a Raft group.
    pub async fn explain_shard(&self, group: u32) -> Result<ShardExplanation, RestError> {
        self.get(&["shards", &group.to_string(), "explanation"]).await
    }

    /// Moves slots to a new shard.
    pub async fn split_shard(
        &self,
        group: u32,
        request: &SplitShardRequest,
    ) -> Result<ShardSplit, RestError> {
        self.post(&["shards", &group.to_string(), "split"], request).await
    }

    /// Plans or starts the repair of the shards that have lost their quorum.
    pub async fn repair_shards(&self, request: &RepairRequest) -> Result<RepairPlan, RestError> {
        self.post(&["repair"], request).await
    }

    /// Returns the rebalancing plan: the moves in progress, and all the moves that would follow
    /// them.
    pub async fn plan(&self) -> Result<RebalancePlan, RestError> {
        self.get(&["plan"]).await
    }

    /// Starts the next moves, even if rebalancing is paused.
    pub async fn apply_plan(&self, request: &ApplyPlanRequest) -> Result<AppliedPlan, RestError> {
        self.post(&["plan"], request).await
    }

    /// Returns the feature level and the levels that the nodes support.
    pub async fn upgrade_status(&self) -> Result<UpgradeStatus, RestError> {
        self.get(&["upgrade"]).await
    }

    /// Raises the feature level. This cannot be undone.
    pub async fn raise_level(&self, request: &RaiseLevelRequest) -> Result<RaisedLevel, RestError> {
        self.post(&["upgrade"], request).await
    }

    /// Returns the replicated settings.
    pub async fn settings(&self) -> Result<ClusterSettings, RestError> {
        self.get(&["settings"]).await
    }

    /// Changes replicated settings.
    pub async fn change_settings(
        &self,
        request: &ChangeSettingsRequest,
    ) -> Result<ChangedSettings, RestError> {
        self.patch(&["settings"], request).await
    }

    /// Returns a page of the audit log.
    pub async fn audit_log(&self, query: &AuditQuery) -> Result<AuditLog, RestError> {
        let parameters = [
            ("actor", query.actor.clone()),
            ("sinceMs", query.since_ms.map(|ms| ms.to_string())),
            ("untilMs", query.until_ms.map(|ms| ms.to_string())),
            ("after", query.after.clone()),
            ("limit", query.limit.map(|limit| limit.to_string())),
        ];
        self.get_with_query(&["audit"], &parameters).await
    }

    /// Lists the node certificates and the CA.
    pub async fn certificates(&self) -> Result<CertificateList, RestError> {
        self.get(&["certificates"]).await
    }

    /// Requests new node certificates.
    pub async fn renew_certificates(
        &self,
        request: &RenewCertificatesRequest,
    ) -> Result<RequestedRenewals, RestError> {
        self.post(&["certificates"], request).await
    }

    /// Starts to replace the CA.
    pub async fn rotate_ca(
        &self,
        request: &RotateCaRequest,
    ) -> Result<CaRotationResponse, RestError> {
        self.post(&["authority"], request).await
    }

    /// Generates a new token signing key.
    pub async fn rotate_token_key(
        &self,
        request: &RotateTokenKeyRequest,
    ) -> Result<TokenKeyList, RestError> {
        self.post(&["token-keys"], request).await
    }

    /// Returns the processing stages that a message went through on the responding node.
    pub async fn trace(&self, id: &str) -> Result<NodeTrace, RestError> {
        self.get(&["trace", id]).await
    }

    /// Lists the push notifications that could not be delivered.
    pub async fn dead_letters(&self) -> Result<DeadLetterList, RestError> {
        self.get(&["dead-letters"]).await
    }

    /// Queues a dead letter again.
    pub async fn retry_dead_letter(&self, id: &str) -> Result<(), RestError> {
        self.post(&["dead-letters", id, "retry"], &Map::new()).await
    }

    /// Lists the responding node's backups.
    pub async fn backups(&self) -> Result<NodeBackups, RestError> {
        self.get(&["backups"]).await
    }

    /// Starts a backup on the responding node.
    pub async fn start_backup(&self) -> Result<BackupStarted, RestError> {
        self.post(&["backups"], &Map::new()).await
    }

    /// Discards a dead letter.
    pub async fn discard_dead_letter(&self, id: &str) -> Result<(), RestError> {
        self.delete(&["dead-letters", id], false).await
    }

    /// Revokes an operator's rights. With `dry_run`, only checks that this is possible.
    pub async fn remove_operator(&self, name: &str, dry_run: bool) -> Result<(), RestError> {
        self.delete(&["operators", name], dry_run).await
    }
}
