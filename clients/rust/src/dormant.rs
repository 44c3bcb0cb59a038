//! Joins the MLS groups of all the user's encrypted conversations, including those that the
//! application never lists.
//!
//! A device can read only what is encrypted after it has joined. So a new device scans the list of
//! encrypted conversations once, in the background and most recent first. The scan resumes after a
//! restart.
//!
//! No second scan is needed. If a conversation gets a message or a handshake later, the node
//! delivers it to the device, which then joins.

use std::time::Duration;

use api_types::conversations::ConversationPage;
use e2ee::Keyring;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::client::WeakClient;
use crate::conversation_list::page_path;
use crate::encryption::listed_recipient;
use crate::{ConversationFilter, Recipient, RestError};

/// The pause before each page and after each join. It keeps the scan from occupying the connection,
/// and leaves most of the user's rate limits for the application's own requests.
const STEP_INTERVAL: Duration = Duration::from_millis(200);
/// The delay after a page could not be read. It doubles up to [`RETRY_DELAY_MAX`].
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// The most entries that a node returns at once.
const PAGE_SIZE: u32 = 100;
/// The name of the [`ListScan`] among the device's secrets.
const SCAN_ENTRY: &str = "list-scan";

/// The progress of the scan, which is stored with the device's keys.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
struct ListScan {
    /// The id of the device that this progress belongs to.
    device: u64,
    /// The cursor of the next page, or `None` to start with the first page.
    after: Option<String>,
    is_finished: bool,
}

impl ListScan {
    /// Loads this device's progress, or starts a new scan if the saved progress is not this
    /// device's. A new sign-in keeps the store but creates a new device, which has not joined any MLS
    /// group yet.
    fn load(keys: &Keyring) -> ListScan {
        let device = keys.identity().device.0;
        let stored = keys.entry(SCAN_ENTRY);
        let stored: Option<ListScan> = stored.and_then(|it| proto::json::from_slice(&it).ok());
        stored
            .filter(|scan| scan.device == device)
            .unwrap_or(ListScan { device, ..ListScan::default() })
    }

    fn save(&self, keys: &mut Keyring) {
        keys.set_entry(SCAN_ENTRY, serde_json::to_vec(self).expect("the state is valid JSON"));
    }
}

/// Scans the rest of the list.
pub(crate) async fn join_all(client: WeakClient) {
    // Ignore the result: `None` only means that the client has stopped.
    let _ = scan_list(&client).await;
}

async fn scan_list(client: &WeakClient) -> Option<()> {
    let mut scan = client.upgrade()?.with_keys(|keys| ListScan::load(keys)).await.ok()??;
    let mut retry_delay = RETRY_DELAY_MIN;
    while !scan.is_finished {
        sleep(STEP_INTERVAL).await;
        let path = page_path(&ConversationFilter::default(), scan.after.as_deref(), PAGE_SIZE)
            + "&encrypted=true";
        let result = client.upgrade()?.fetch_json::<ConversationPage>(&path).await;
        let page = match result {
            Ok(page) if page.unavailable.is_empty() => page,
            incomplete => {
                match incomplete {
                    // The page is incomplete, and some of the conversations that it lacks may be
                    // encrypted. Join those that are listed, and read the page again later.
                    Ok(page) => join_page(client, &page).await?,
                    // The cluster does not accept the cursor, because another version of the
                    // cluster issued it. Start again from the first page.
                    Err(RestError::Refused { status: 400, .. }) => scan.after = None,
                    Err(error) => tracing::debug!(%error, "cannot list conversations to join"),
                }
                sleep(retry_delay).await;
                retry_delay = (retry_delay * 2).min(RETRY_DELAY_MAX);
                continue;
            }
        };
        retry_delay = RETRY_DELAY_MIN;
        join_page(client, &page).await?;
        scan = ListScan { is_finished: page.next_after.is_none(), after: page.next_after, ..scan };
        // The progress can be saved before the joins finish, because the keyring remembers the
        // conversations that it has yet to join.
        let progress = scan.clone();
        client.upgrade()?.with_keys(move |keys| progress.save(keys)).await.ok()?;
    }
    Some(())
}

async fn join_page(client: &WeakClient, page: &ConversationPage) -> Option<()> {
    for entry in page.conversations.iter().filter(|entry| entry.encrypted) {
        if let Some(to) = listed_recipient(entry.user_id.as_deref(), entry.group_id.as_deref())
            && start_joining(client, to).await?
        {
            sleep(STEP_INTERVAL).await;
        }
    }
    Some(())
}

/// Starts joining a conversation's MLS group. Returns false if the keyring already knew that the
/// conversation is encrypted.
async fn start_joining(client: &WeakClient, to: Recipient) -> Option<bool> {
    let client = client.upgrade()?;
    if client.is_known_encrypted(to.conversation(client.user())).await {
        return Some(false);
    }
    client.is_encrypted(&to).await.ok().map(|_| true)
}
