//! Requests, query parameters and responses of the HTTP APIs, and the JSON frames of `/chat`,
//! shared by the node and its clients.
//!
//! Each shape has one definition. The node serializes it, the Rust client and the CLI deserialize
//! it, and its doc comments become the descriptions in the OpenAPI and AsyncAPI documents. The
//! TypeScript SDK generates its types from the OpenAPI document.
//!
//! There is one module per subject. [`frames`] has the real-time protocol, [`cluster`] the
//! operator's API, and [`scalars`] the strings with a format, such as ids and times. This crate
//! also converts stored values to their public form, for example in [`messages::Message::new`]. A
//! message therefore looks the same in a frame, a history page, an event and an export.
//!
//! After changing a type, run `SYNOD_REWRITE=1 cargo test -p synod-api -p synod-operator docs` to
//! update the documents in `docs/`.

#[cfg(not(feature = "openapi"))]
extern crate no_openapi as utoipa;

pub mod accounts;
pub mod admin_users;
pub mod assets;
pub mod changes;
pub mod cluster;
pub mod conversations;
pub mod encryption;
pub mod erasure;
pub mod events;
pub mod export;
pub mod frames;
pub mod groups;
pub mod hooks;
pub mod import;
pub mod key_backup;
pub mod link_previews;
pub mod messages;
pub mod moderation;
pub mod problem;
pub mod push;
pub mod query;
pub mod reads;
pub mod retention;
pub mod scalars;
pub mod sends;
pub mod users;
pub mod web_transport;

// Schema attributes accept only literals, so they repeat these limits. If one of these assertions
// fails, update the attributes and doc comments that repeat that limit.
const _: () = {
    use chat::limits;

    assert!(limits::ID_BYTES_MAX == 255 && limits::CHOSEN_ID_BYTES_MAX == 64);
    assert!(limits::NAME_BYTES_MAX == 256);
    assert!(limits::MEMBERS_MAX == 1024 && limits::DEVICES_MAX == 10);
    assert!(limits::TEXT_BYTES_MAX == 65_536 && limits::MESSAGE_ID_BYTES_MAX == 128);
    assert!(limits::ATTACHMENTS_MAX == 32 && limits::URI_BYTES_MAX == 1024);
    assert!(limits::MENTIONS_MAX == 64);
    assert!(limits::REACTIONS_MAX == 256 && limits::REACTION_BYTES_MAX == 64);
    assert!(limits::EDITS_MAX + 1 + limits::REACTIONS_MAX == 321);
    assert!(limits::RETENTION_SECONDS_MAX == 316_224_000);
    assert!(limits::HANDSHAKE_BYTES_MAX.div_ceil(3) * 4 == 524_288);
    assert!(limits::REPORT_REASON_BYTES_MAX == 4096);
    assert!(limits::KEY_PACKAGE_BYTES_MAX == 2048);
    assert!(limits::BACKUP_ID_BYTES_MAX == 160 && limits::BACKUP_BATCH_ENTRIES_MAX == 500);
    assert!(limits::BACKUP_BATCH_BYTES_MAX == 256 * 1024);
    assert!(limits::REGISTRATIONS_MAX == 10 && limits::PUSH_TOKEN_BYTES_MAX == 1024);
};
