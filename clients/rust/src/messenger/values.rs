//! The named values that this module keeps in the store, as JSON.
//!
//! | Key | Value |
//! | --- | --- |
//! | `list` | How far the conversation list is loaded, and the unread total |
//! | `entry/<conversation>` | An entry of the conversation list |
//! | `draft/<conversation>` | What the user was writing |
//! | `job/<number>` | Work in the queue |
//! | `profile/<user>`, `blocks`, `policies` | The cluster's last answer, for use offline |
//! | `push` | This device's push registration |

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Result;
use crate::Client;
use crate::store::{Record, Store, StoreError};
use crate::task::Command;

pub(super) fn put(key: impl Into<String>, value: &impl Serialize) -> Record {
    let json = serde_json::to_vec(value).expect("the value is valid JSON");
    Record::Value { key: key.into(), value: Some(json) }
}

pub(super) fn delete(key: impl Into<String>) -> Record {
    Record::Value { key: key.into(), value: None }
}

/// Reads the values whose keys start with `prefix`. A value that cannot be parsed is left out. That
/// is acceptable because most values are copies of data that the cluster supplies again.
pub(super) fn read_all<T: DeserializeOwned + 'static>(
    store: &mut dyn Store,
    prefix: &str,
) -> std::result::Result<Vec<(String, T)>, StoreError> {
    let parse = |(key, json): (String, Vec<u8>)| match proto::json::from_slice(&json) {
        Ok(value) => Some((key, value)),
        Err(error) => {
            tracing::warn!(key, %error, "ignoring a stored value");
            None
        }
    };
    Ok(store.values(prefix)?.into_iter().filter_map(parse).collect())
}

pub(super) fn read<T: DeserializeOwned + 'static>(
    store: &mut dyn Store,
    key: &str,
) -> std::result::Result<Option<T>, StoreError> {
    Ok(read_all(store, key)?.into_iter().find(|(found, _)| found == key).map(|(_, value)| value))
}

pub(super) async fn load<T: DeserializeOwned + Send + 'static>(
    client: &Client,
    key: impl Into<String>,
) -> Result<Option<T>> {
    let key = key.into();
    Ok(client.query_store(move |store| read(store, &key)).await?)
}

/// Writes records without making them durable, so a power loss may undo them. Later reads see them.
pub(super) async fn write(client: &Client, records: Vec<Record>) -> Result<()> {
    Ok(client.command(Command::Write(records)).await?)
}
