//! Other users: their profiles, their presence, and blocking them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_types::moderation::BlockList;
use api_types::users as api;
use chat::UserId;
use chat::limits::AVATAR_BYTES_MAX;
use transport::http::Method;

use super::peer::{parse_user, parse_users};
use super::session::{AVATARS, create_private_dir, replace_file};
use super::shared::{Scope, Shared, blocking, delete_request, flag_request};
use super::view::{Reading, View, ViewHandle};
use super::{Messenger, Result, SynodError, Watcher};
use crate::Client;
use crate::core::WATCHED_USERS_MAX;
use crate::rest::{RestRequest, encode_segment};

/// The most avatars that are kept on disk, at up to 64 KiB each.
const STORED_AVATARS_MAX: usize = 1000;

/// Other users.
///
/// ```no_run
/// # use synod_client::messenger::*;
/// # async fn example(messenger: Messenger) -> Result<()> {
/// println!("{}", messenger.users().profile("bob").await?.display_name);
/// let mut presence = messenger.users().watch_presence(vec!["bob".to_owned()])?;
/// while let Some(users) = presence.next().await {
///     println!("online: {}", users.iter().any(|user| user.is_online));
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Users(pub(super) Messenger);

/// What everyone can see of a user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Profile {
    /// The user's id.
    pub user_id: String,
    /// The name that they or the application chose. It may be empty, and it is not unique.
    pub display_name: String,
    /// The version of the user's avatar, if the user has one.
    pub avatar: Option<String>,
    /// The application's own data, as JSON text.
    pub custom: Option<String>,
}

/// Whether a user is online, and when they were last active.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Presence {
    /// The user's id.
    pub user_id: String,
    /// Whether one of their devices is connected.
    pub is_online: bool,
    /// When they were last active, in Unix milliseconds, if that is known.
    pub last_seen_ms: Option<u64>,
}

impl From<api::Profile> for Profile {
    fn from(profile: api::Profile) -> Profile {
        Profile {
            user_id: profile.user_id.0,
            display_name: profile.display_name,
            avatar: profile.avatar,
            custom: profile.custom.map(|custom| custom.0),
        }
    }
}

impl Users {
    /// Fetches a user's profile. While offline, it returns the one that was fetched last.
    ///
    /// The conversation list does not need this call, because its rows already contain their
    /// profiles.
    pub async fn profile(&self, user_id: &str) -> Result<Profile> {
        let (path, key) =
            (user_path("users", user_id)?, format!("profile/{}/", encode_segment(user_id)));
        Ok(self.0.shared.get_or_stored::<api::Profile>(&path, &key).await?.into())
    }

    /// Returns the image of a user's avatar, given the `version` from the profile's `avatar` field.
    /// Each version is downloaded only once.
    pub async fn avatar(&self, user_id: &str, version: &str) -> Result<Vec<u8>> {
        load_avatar(&self.0, format!("{}/avatar", user_path("users", user_id)?), version).await
    }

    /// Finds up to 20 users by the start of their id or name. If the operator has turned the search
    /// off, it finds a user only by their exact id.
    pub async fn search(&self, query: &str) -> Result<Vec<Profile>> {
        let path = format!("/v1/users?query={}&limit=20", encode_segment(query));
        let found: api::FoundUsers = self.0.shared.fetch_json(&path).await?;
        Ok(found.users.into_iter().map(Profile::from).collect())
    }

    /// Returns the presence of these users, and then each change.
    ///
    /// A user is left out if their presence is not known, or if this user may not see it. All
    /// watchers together can watch at most 500 users.
    pub fn watch_presence(&self, user_ids: Vec<String>) -> Result<Watcher<Vec<Presence>>> {
        let shared = &self.0.shared;
        let users: BTreeSet<UserId> = parse_users("user_ids", &user_ids)?;
        {
            let watchers = &mut shared.presence.lock().watchers;
            if watchers.len() + users.iter().filter(|it| !watchers.contains_key(it)).count()
                > WATCHED_USERS_MAX
            {
                let detail = format!(
                    "would make more than {WATCHED_USERS_MAX} watched users: drop another watcher"
                );
                return Err(SynodError::invalid("user_ids", detail));
            }
            users.iter().for_each(|user| *watchers.entry(user.clone()).or_default() += 1);
        }
        shared.presence_due.notify_one();
        Ok(Watcher::new(
            ViewHandle::spawn(shared, PresenceView { shared: shared.clone(), users }).latest,
        ))
    }

    /// Returns the ids of the users whom this user has blocked. Offline, it returns the last answer.
    pub async fn blocked(&self) -> Result<Vec<String>> {
        let list: BlockList = self.0.shared.get_or_stored("/v1/blocks", "blocks").await?;
        Ok(list.blocks.into_iter().map(|block| block.user_id.0).collect())
    }

    /// Stops a user from writing to this user, adding them to groups and seeing their presence, or
    /// allows that again.
    pub async fn set_blocked(&self, user_id: &str, is_blocked: bool) -> Result<()> {
        self.0.shared.send_request(flag_request(user_path("blocks", user_id)?, is_blocked)).await?;
        // Fetch the list of blocked users only to update its stored copy.
        let _ = self.blocked().await;
        Ok(())
    }
}

fn user_path(collection: &str, user_id: &str) -> Result<String> {
    Ok(format!("/v1/{collection}/{}", encode_segment(parse_user("user_id", user_id)?.as_str())))
}

/// Returns the avatar at `path` from the disk, or downloads and stores it.
pub(super) async fn load_avatar(
    messenger: &Messenger,
    path: String,
    version: &str,
) -> Result<Vec<u8>> {
    let name = ring::digest::digest(&ring::digest::SHA256, format!("{path}/{version}").as_bytes());
    let directory = messenger.own_session()?.path(AVATARS);
    let file = directory.join(hex::encode(name));
    if let Ok(image) = tokio::fs::read(&file).await {
        return Ok(image);
    }
    let image =
        messenger.shared.fetch_bytes(RestRequest::new(Method::GET, path, None)).await?.to_vec();
    blocking(move || {
        create_private_dir(&directory)?;
        // Make room for the new avatar by deleting those beyond the limit. The file names are
        // hashes, so the choice of which to delete is effectively random.
        for old in std::fs::read_dir(&directory)
            .into_iter()
            .flatten()
            .flatten()
            .skip(STORED_AVATARS_MAX - 1)
        {
            let _ = std::fs::remove_file(old.path());
        }
        replace_file(&file, &image).map_err(|error| SynodError::of_file(&file, error))?;
        Ok(image)
    })
    .await
}

/// Returns the request that sets the avatar at `path`, or removes it.
pub(super) fn avatar_request(path: String, image: Option<Vec<u8>>) -> Result<RestRequest<'static>> {
    let Some(image) = image else { return Ok(delete_request(path)) };
    if image.len() > AVATAR_BYTES_MAX {
        return Err(SynodError::invalid(
            "image",
            format!("may have at most {AVATAR_BYTES_MAX} bytes: scale it down"),
        ));
    }
    let headers = vec![("content-type", "application/octet-stream".to_owned())];
    Ok(RestRequest {
        headers,
        body: Some(image.into()),
        ..RestRequest::new(Method::PUT, path, None)
    })
}

/// The users whose presence is being watched, and the presence that the node has reported for them.
#[derive(Debug, Default)]
pub(super) struct PresenceState {
    /// The number of watchers that watch each user.
    watchers: BTreeMap<UserId, usize>,
    known: BTreeMap<UserId, Presence>,
}

impl PresenceState {
    pub(super) fn set(&mut self, user: UserId, presence: Option<Presence>) {
        match presence.filter(|_| self.watchers.contains_key(&user)) {
            Some(presence) => self.known.insert(user, presence),
            None => self.known.remove(&user),
        };
    }

    pub(super) fn clear(&mut self) {
        self.known.clear();
    }
}

/// Tells the node which users' presence to report. It sends the union of all watchers' users, and
/// sends it again whenever it changes.
pub(super) async fn keep_watching(shared: Arc<Shared>, client: Client) {
    let mut is_watching = false;
    loop {
        let users = Vec::from_iter(shared.presence.lock().watchers.keys().cloned());
        if std::mem::replace(&mut is_watching, !users.is_empty()) || is_watching {
            // It fails only if the run is ending.
            let _ = client.watch_presence(users).await;
        }
        shared.presence_due.notified().await;
    }
}

struct PresenceView {
    shared: Arc<Shared>,
    users: BTreeSet<UserId>,
}

impl View for PresenceView {
    type Item = ();
    type Status = Vec<Presence>;

    fn note(&mut self, scope: Scope) -> bool {
        scope == Scope::Presence
    }

    async fn read(&mut self, shared: &Arc<Shared>) -> Result<Reading<Self>> {
        let known = &shared.presence.lock().known;
        Ok(Reading::of_status(
            self.users.iter().filter_map(|user| known.get(user).cloned()).collect(),
        ))
    }
}

impl Drop for PresenceView {
    fn drop(&mut self) {
        let PresenceState { watchers, known } = &mut *self.shared.presence.lock();
        watchers.retain(|user, count| {
            *count -= usize::from(self.users.contains(user));
            *count > 0
        });
        known.retain(|user, _| watchers.contains_key(user));
        self.shared.presence_due.notify_one();
    }
}
