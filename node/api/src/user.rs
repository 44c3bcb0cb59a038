//! The routes that users call. An API key that acts as a user can call them too.

pub(crate) mod accounts;
pub(crate) mod bans;
pub(crate) mod blocks;
pub(crate) mod changes;
pub(crate) mod conversations;
pub(crate) mod encryption;
pub(crate) mod groups;
pub(crate) mod invitations;
pub(crate) mod key_backup;
pub(crate) mod link_previews;
pub(crate) mod list_flags;
pub(crate) mod members;
pub(crate) mod messages;
pub(crate) mod pins;
pub(crate) mod push_registrations;
pub(crate) mod retention;
pub(crate) mod search;
pub(crate) mod sends;
pub(crate) mod sessions;
pub(crate) mod settings;
pub(crate) mod threads;
pub(crate) mod user_search;
pub(crate) mod users;
