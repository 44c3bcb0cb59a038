//! The endpoints under `/v1/admin` for groups, moderation and imports, which take an operator's token
//! or an API key.

use api_types::admin_users::UserListQuery;
use api_types::groups::{
    AddMembersRequest, Group, GroupPage, MemberPage, Role, SetRoleRequest, UpdateGroupRequest,
};
use api_types::import::ImportCounts;
use api_types::moderation::ReportPage;
use bytes::Bytes;
use chat::{CanonicalId, GroupId, UserId};
use serde_json::{Value, json};
use transport::http::Method;

use super::{AdminClient, query_string};
use crate::RestError;
use crate::rest::encode_segment;

/// Reads fail like [`AdminClient::get`], and changes like [`AdminClient::post`].
impl AdminClient {
    /// Imports complete JSON lines, each an [`ImportLine`](api_types::import::ImportLine).
    ///
    /// Send a large file in parts of about a thousand lines, in order. After any error, the same
    /// lines can be sent again. If the error has the code `invalid_line`, its `expected` field is
    /// the number of the refused line, counted from 1.
    pub async fn import(&self, lines: Bytes) -> Result<ImportCounts, RestError> {
        self.rest.post_lines("/v1/admin/import", self.token.as_deref(), lines).await
    }

    /// Returns a page of all groups and channels.
    pub async fn list_groups(&self, query: &UserListQuery) -> Result<GroupPage, RestError> {
        let UserListQuery { prefix, after, limit } = query.clone();
        let limit = limit.map(|limit| limit.to_string());
        let query = query_string(&[("prefix", prefix), ("after", after), ("limit", limit)]);
        self.request(Method::GET, format!("/v1/admin/groups?{query}"), None).await
    }

    /// Returns any group.
    pub async fn group(&self, group: &GroupId) -> Result<Group, RestError> {
        self.request(Method::GET, group_path(group), None).await
    }

    /// Changes any group's name or custom data.
    pub async fn update_group(
        &self,
        group: &GroupId,
        request: &UpdateGroupRequest,
    ) -> Result<(), RestError> {
        self.change(Method::PATCH, group_path(group), Some(json!(request))).await
    }

    /// Deletes any group, with its messages.
    pub async fn delete_group(&self, group: &GroupId) -> Result<(), RestError> {
        self.change(Method::DELETE, group_path(group), None).await
    }

    /// Returns a page of the members of any group. To continue, pass the previous page's `next` as
    /// `after`.
    pub async fn members(
        &self,
        group: &GroupId,
        after: Option<String>,
    ) -> Result<MemberPage, RestError> {
        let path = format!(
            "{}/members?limit=1000&{}",
            group_path(group),
            query_string(&[("after", after)])
        );
        self.request(Method::GET, path, None).await
    }

    /// Adds users to any group.
    pub async fn add_members(&self, group: &GroupId, members: &[UserId]) -> Result<(), RestError> {
        let request = AddMembersRequest { members: members.iter().map(Into::into).collect() };
        self.change(Method::POST, group_path(group) + "/members", Some(json!(request))).await
    }

    /// Sets the role of a member of any group.
    pub async fn set_role(
        &self,
        group: &GroupId,
        member: &UserId,
        role: Role,
    ) -> Result<(), RestError> {
        self.change(Method::PUT, member_path(group, member), Some(json!(SetRoleRequest { role })))
            .await
    }

    /// Removes a member from any group.
    pub async fn remove_member(&self, group: &GroupId, member: &UserId) -> Result<(), RestError> {
        self.change(Method::DELETE, member_path(group, member), None).await
    }

    /// Returns a page of open reports. To continue, pass the previous page's `next` as `after`.
    pub async fn reports(&self, after: Option<String>) -> Result<ReportPage, RestError> {
        let path = format!("/v1/admin/reports?{}", query_string(&[("after", after)]));
        self.request(Method::GET, path, None).await
    }

    /// Removes any user's reaction to a message, and erases its text.
    pub async fn remove_reaction(
        &self,
        message: CanonicalId,
        user: &UserId,
    ) -> Result<(), RestError> {
        let path =
            format!("/v1/admin/messages/{message}/reactions/{}", encode_segment(user.as_str()));
        self.change(Method::DELETE, path, None).await
    }

    async fn change(
        &self,
        method: Method,
        path: String,
        body: Option<Value>,
    ) -> Result<(), RestError> {
        self.rest.request_json(method, &path, self.token.as_deref(), body).await.map(drop)
    }
}

fn group_path(group: &GroupId) -> String {
    format!("/v1/admin/groups/{}", encode_segment(group.as_str()))
}

fn member_path(group: &GroupId, member: &UserId) -> String {
    format!("{}/members/{}", group_path(group), encode_segment(member.as_str()))
}
