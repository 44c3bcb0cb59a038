//! Groups and channels, their members and invitations.

use std::time::Duration;

use api_types::groups as api;
use chat::{ConversationId, UserId};
use serde_json::json;
use transport::http::Method;

use super::peer::{parse_custom, parse_group, parse_user, parse_users};
use super::shared::{delete_request, flag_request, json_request};
use super::users::{avatar_request, load_avatar};
use super::{ConversationKind, Messenger, Peer, Result, SynodError, list};
use crate::rest::{RestRequest, encode_segment};

/// Creates and manages groups and channels. A `group_id` is the id of the group's
/// [`Peer`]. These calls need the network.
///
/// ```no_run
/// # use synod_client::messenger::*;
/// # async fn example(messenger: Messenger) -> Result<()> {
/// let members = vec!["bob".to_owned(), "carol".to_owned()];
/// let hiking = messenger.groups().create(NewGroup { name: "Hiking".into(), members, ..NewGroup::default() }).await?;
/// messenger.groups().set_role(hiking.id(), "bob", Role::Admin).await?;
/// messenger.messages().enqueue(&hiking, NewMessage::text("Welcome!")).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Groups(pub(super) Messenger);

/// A group or channel to create. Its creator becomes its owner.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NewGroup {
    /// Its display name.
    pub name: String,
    /// The ids of up to 1,000 other members.
    pub members: Vec<String>,
    /// The id of the new group. If it is not set, the cluster chooses one.
    pub id: Option<String>,
    /// Whether it is a channel: it can then have 100,000 members, but no receipts and no encryption.
    pub is_channel: bool,
    /// Whether all members of a channel may post, and not only its owners and admins.
    pub members_post: bool,
    /// Whether the members of a group can read the messages from before they joined.
    pub shows_earlier_messages: bool,
    /// The application's own data: the JSON text of an object, of up to 8 KiB.
    pub custom: Option<String>,
}

/// A group or a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDetails {
    /// Its id.
    pub id: String,
    /// Group or channel.
    pub kind: ConversationKind,
    /// Its display name.
    pub name: String,
    /// All members of a group. For a channel, only the owners and admins are listed.
    pub members: Vec<Member>,
    /// How many members it has.
    pub member_count: u64,
    /// This user's role.
    pub role: Option<Role>,
    /// What this user may do, such as `send`, `add_members` or `pin`.
    pub capabilities: Vec<String>,
    /// The application's own data, as JSON text.
    pub custom: Option<String>,
    /// The version of its avatar, if it has one.
    pub avatar: Option<String>,
    /// Whether the application's backend owns it.
    pub is_managed: bool,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The user's id.
    pub user_id: String,
    /// Their role.
    pub role: Role,
}

/// What a member of a group may do; see "Group roles" in `docs/reference/rest-api.md`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// May do everything, and delete the group.
    Owner,
    /// May add, remove and ban plain members, and rename the group.
    Admin,
    /// May write and leave.
    Member,
}

/// A page of a group's members, in the order of their ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberPage {
    /// Up to 100 members.
    pub members: Vec<Member>,
    /// The value to pass as `after` to get the next page. Not set on the last page.
    pub next: Option<String>,
}

/// A page of the users who are banned from a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BanPage {
    /// Up to 100 ids.
    pub user_ids: Vec<String>,
    /// The value to pass as `after` to get the next page. Not set on the last page.
    pub next: Option<String>,
}

/// A description of the group that an invitation is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvitationPreview {
    /// The display name of the group.
    pub group_name: String,
    /// The id of the user who made the invitation.
    pub invited_by: String,
}

impl Groups {
    /// Creates a group or a channel, and returns its peer.
    ///
    /// # Errors
    /// The code `name_taken` if a user or a group has the chosen id. After
    /// [`SynodError::OutcomeUnknown`], look into the conversation list before you try again.
    pub async fn create(&self, group: NewGroup) -> Result<Peer> {
        let members: Vec<UserId> = parse_users("members", &group.members)?;
        let posting = if group.members_post { api::Posting::Members } else { api::Posting::Admins };
        let body = api::CreateGroupRequest {
            kind: group.is_channel.then_some(api::GroupKind::Channel),
            posting: group.is_channel.then_some(posting),
            group_id: group.id.as_deref().map(parse_group).transpose()?.as_ref().map(Into::into),
            name: Some(group.name),
            members: Some(members.iter().map(Into::into).collect()),
            history: group.shows_earlier_messages.then_some(api::HistoryVisibility::All),
            custom: parse_custom(group.custom.as_deref())?.as_ref().map(Into::into),
        };
        let body = &body;
        let create = |client: crate::Client| async move {
            client
                .with_token(|rest, token| async move { rest.post_group(&token, body).await })
                .await
        };
        let created = self.0.shared.with_online_client(create).await?;
        self.refetch(created.group.as_str()).await?;
        Ok(Peer::group(created.group.as_str()))
    }

    /// Returns a group's name, members and settings.
    pub async fn get(&self, group_id: &str) -> Result<GroupDetails> {
        let id = parse_group(group_id)?;
        let group = self
            .0
            .shared
            .with_online_client(|client| async move { client.group(&id).await })
            .await?;
        let is_channel = group.kind == api::GroupKind::Channel;
        Ok(GroupDetails {
            id: group.group_id.0,
            kind: if is_channel { ConversationKind::Channel } else { ConversationKind::Group },
            name: group.name,
            members: group.members.into_iter().map(Member::from).collect(),
            member_count: group.member_count as u64,
            role: group.role.map(Role::from),
            capabilities: group.capabilities.into_iter().flatten().map(|name| name.0).collect(),
            custom: group.custom.map(|custom| custom.0),
            avatar: group.avatar,
            is_managed: group.managed,
        })
    }

    /// Changes a group's display name.
    pub async fn rename(&self, group_id: &str, name: &str) -> Result<()> {
        self.change(
            group_id,
            json_request(Method::PATCH, group_path(group_id)?, &json!({ "name": name })),
        )
        .await
    }

    /// Returns the image of a group's avatar, given the `version` from the group's `avatar` field.
    /// Each version is downloaded only once.
    pub async fn avatar(&self, group_id: &str, version: &str) -> Result<Vec<u8>> {
        load_avatar(&self.0, format!("{}/avatar", group_path(group_id)?), version).await
    }

    /// Sets a group's avatar to a PNG, JPEG or WebP image of up to 64 KiB, or removes it.
    pub async fn set_avatar(&self, group_id: &str, image: Option<Vec<u8>>) -> Result<()> {
        self.change(group_id, avatar_request(format!("{}/avatar", group_path(group_id)?), image)?)
            .await
    }

    /// Adds users, 1,000 per request. In an encrypted group, their devices get its keys.
    ///
    /// If the call fails, the earlier requests have taken effect. It is safe to repeat the call.
    pub async fn add_members(&self, group_id: &str, user_ids: Vec<String>) -> Result<()> {
        let (id, users): (_, Vec<UserId>) =
            (parse_group(group_id)?, parse_users("user_ids", &user_ids)?);
        self.0
            .shared
            .with_online_client(|client| async move { client.add_members(&id, &users).await })
            .await?;
        self.refetch(group_id).await
    }

    /// Removes a member. They lose all access to the group, also to its history.
    pub async fn remove_member(&self, group_id: &str, user_id: &str) -> Result<()> {
        let (id, user) = (parse_group(group_id)?, parse_user("user_id", user_id)?);
        self.0
            .shared
            .with_online_client(|client| async move { client.remove_member(&id, &user).await })
            .await?;
        self.refetch(group_id).await
    }

    /// Returns a page of members, starting after the user `after`. In a channel, only an owner or
    /// admin may do this.
    pub async fn members(&self, group_id: &str, after: Option<String>) -> Result<MemberPage> {
        let id = parse_group(group_id)?;
        let fetch =
            |client: crate::Client| async move { client.members(&id, after.as_deref(), 100).await };
        let page = self.0.shared.with_online_client(fetch).await?;
        Ok(MemberPage {
            members: page.members.into_iter().map(Member::from).collect(),
            next: page.next,
        })
    }

    /// Gives a member another role. Only an owner may do this.
    pub async fn set_role(&self, group_id: &str, user_id: &str, role: Role) -> Result<()> {
        let role = match role {
            Role::Owner => api::Role::Owner,
            Role::Admin => api::Role::Admin,
            Role::Member => api::Role::Member,
        };
        let path = user_path(group_id, "members", user_id)?;
        self.change(group_id, json_request(Method::PUT, path, &json!({ "role": role }))).await
    }

    /// Removes a user and keeps them out, or lifts that ban. Lifting it does not add them again.
    pub async fn set_banned(&self, group_id: &str, user_id: &str, is_banned: bool) -> Result<()> {
        self.change(group_id, flag_request(user_path(group_id, "bans", user_id)?, is_banned)).await
    }

    /// Returns a page of the banned users, starting after the user `after`.
    pub async fn bans(&self, group_id: &str, after: Option<String>) -> Result<BanPage> {
        let page: api_types::moderation::BanPage =
            self.0.shared.fetch_json(&bans_path(group_id, after)?).await?;
        Ok(BanPage {
            user_ids: page.bans.into_iter().map(|ban| ban.user_id.0).collect(),
            next: page.next,
        })
    }

    /// Leaves a group.
    pub async fn leave(&self, group_id: &str) -> Result<()> {
        self.remove_member(group_id, self.0.shared.user.as_str()).await
    }

    /// Deletes a group and its messages for all members. Only an owner may do this.
    pub async fn delete(&self, group_id: &str) -> Result<()> {
        self.change(group_id, delete_request(group_path(group_id)?)).await
    }

    /// Creates an invitation token with which any user can join the group, for example from a
    /// shared link. It is valid for `ttl_seconds`, or for a week if that is not set.
    pub async fn create_invitation(
        &self,
        group_id: &str,
        ttl_seconds: Option<u64>,
    ) -> Result<String> {
        let (id, ttl) = (parse_group(group_id)?, ttl_seconds.map(Duration::from_secs));
        self.0
            .shared
            .with_online_client(|client| async move { client.create_invitation(&id, ttl).await })
            .await
    }

    /// Returns a description of the group that an invitation is for, without joining it.
    pub async fn preview_invitation(&self, token: &str) -> Result<InvitationPreview> {
        let preview: api::InvitationPreview =
            self.0.shared.fetch_json(&invitation_path(token)?).await?;
        Ok(InvitationPreview { group_name: preview.name, invited_by: preview.by.0 })
    }

    /// Joins the group of an invitation, and returns its peer.
    ///
    /// # Errors
    /// The codes `no_such_invitation`, `invitation_expired` and `inviter_not_allowed`.
    pub async fn accept_invitation(&self, token: &str) -> Result<Peer> {
        let joined = self
            .0
            .shared
            .with_online_client(|client| async move { client.accept_invitation(token).await })
            .await?;
        self.refetch(joined.group.as_str()).await?;
        Ok(Peer::group(joined.group.as_str()))
    }

    /// Makes an invitation invalid.
    pub async fn revoke_invitation(&self, token: &str) -> Result<()> {
        self.0.shared.send_request(delete_request(invitation_path(token)?)).await
    }

    async fn change(&self, group_id: &str, request: RestRequest<'_>) -> Result<()> {
        self.0.shared.send_request(request).await?;
        self.refetch(group_id).await
    }

    /// Refreshes the group's entry in the conversation list. Methods that modify the group call
    /// this before they return, so that the lists show the modification by then.
    async fn refetch(&self, group_id: &str) -> Result<()> {
        let (shared, id) = (&self.0.shared, ConversationId::group(&parse_group(group_id)?));
        // Ignore a failure of this fetch. The group has been modified regardless, and the
        // conversation list's background task will fetch the entry again.
        let _ = shared
            .with_online_client(
                |client| async move { list::fetch_entry(shared, &client, id).await },
            )
            .await;
        shared.list_due.notify_one();
        Ok(())
    }
}

impl From<api::Role> for Role {
    fn from(role: api::Role) -> Role {
        match role {
            api::Role::Owner => Role::Owner,
            api::Role::Admin => Role::Admin,
            api::Role::Member => Role::Member,
        }
    }
}

impl From<api::Member> for Member {
    fn from(member: api::Member) -> Member {
        Member { user_id: member.user_id.0, role: member.role.into() }
    }
}

fn group_path(group_id: &str) -> Result<String> {
    Ok(format!("/v1/groups/{}", encode_segment(parse_group(group_id)?.as_str())))
}

fn user_path(group_id: &str, list: &str, user_id: &str) -> Result<String> {
    let user = encode_segment(parse_user("user_id", user_id)?.as_str());
    Ok(format!("{}/{list}/{user}", group_path(group_id)?))
}

fn bans_path(group_id: &str, after: Option<String>) -> Result<String> {
    let after = after.map(|after| format!("&after={}", encode_segment(&after))).unwrap_or_default();
    Ok(format!("{}/bans?limit=100{after}", group_path(group_id)?))
}

fn invitation_path(token: &str) -> Result<String> {
    // Reject a token that consists of dots, because a URL parser would treat `.` or `..` as a
    // relative path.
    if token.bytes().all(|byte| byte == b'.') {
        return Err(SynodError::invalid("token", "is no invitation"));
    }
    Ok(format!("/v1/invitations/{}", encode_segment(token)))
}
