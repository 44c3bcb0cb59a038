//! Grant epochs: fencing tokens that make it safe to revoke a conversation's access to an asset
//! (its grant).
//!
//! Sharing an asset takes two writes: first the grant in the asset's log, then the message that
//! refers to the asset in the conversation's log. Any amount of time can pass between the two, so a
//! grant that looks unused may belong to a message that is still on its way.
//!
//! To fence off such a message, each conversation has a counter, its grant epoch, which is recorded
//! in each grant. The counter is raised before a grant is revoked. From that log entry on, the
//! conversation refuses messages that rely on a grant of an older epoch.
//!
//! The grant epoch is stored separately from the conversation's state, because assets can be
//! granted to conversations that do not exist yet.

use crate::number::{GrantEpoch, Timestamp};
use crate::outcome::{CommitInfo, Outcome};

/// Raises a conversation's grant epoch to `to`. The grant epoch never decreases, so the command is idempotent.
pub fn raise_grant_epoch(grant_epoch: &mut GrantEpoch, at: Timestamp, to: GrantEpoch) -> Outcome {
    *grant_epoch = to.max(*grant_epoch);
    Outcome::Accepted(CommitInfo { at, ..CommitInfo::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Body, Command, Conversation, ConversationId, DeviceId, MessageId, OrderNumber,
        PrefetchedRows, Refusal, SendDedupRecord, SendMessage, Seq, UserId, apply,
    };

    /// Sends a message from alice to bob that relies on a grant of epoch `granted_in`, while the
    /// conversation's grant epoch is 2.
    fn send(state: &mut Option<Conversation>, id: &str, uri: &str, granted_in: u64) -> Outcome {
        let user = |name: &str| UserId::parse(name).expect("valid");
        let conversation = ConversationId::direct(&user("alice"), &user("bob"));
        let message_id = MessageId::parse(id).expect("valid");
        let body = Body { attachment_uris: vec![uri.to_owned()], ..Body::default() };
        let prior_send = state.as_ref().filter(|_| id == "m1").map(|_| SendDedupRecord {
            seq: Seq(1),
            at: Timestamp(1),
            order: OrderNumber(1),
            digest: Some(body.digest()),
        });
        let command = Command::Send(SendMessage {
            sender: user("alice"),
            device: DeviceId(1),
            receiver: Some(user("bob")),
            order: None,
            predecessor: None,
            message_id,
            body,
            grant_epoch: GrantEpoch(granted_in),
        });
        let prefetched =
            PrefetchedRows { prior_send, grant_epoch: GrantEpoch(2), ..PrefetchedRows::default() };
        apply(state, conversation, Timestamp(1), command, &prefetched).outcome
    }

    #[test]
    fn message_with_grant_older_than_grant_epoch_is_refused() {
        const ASSET: &str = "/asset/30313233343536373839616263646566";
        let stale = Outcome::Refused(Refusal::StaleGrant);
        let mut state = None;
        assert_eq!(send(&mut state, "m1", ASSET, 1), stale, "the first message is checked too");
        assert!(state.is_none());
        assert!(matches!(send(&mut state, "m1", ASSET, 2), Outcome::Accepted(_)));
        assert_eq!(send(&mut state, "m2", ASSET, 1), stale);
        assert_eq!(
            send(&mut state, "m2", "/asset/7?small", 0),
            stale,
            "a malformed asset path is checked too"
        );
        let external_uri = "https://example.com/cat.png";
        assert!(matches!(send(&mut state, "m2", external_uri, 0), Outcome::Accepted(_)));
        let retry = send(&mut state, "m1", ASSET, 0);
        assert!(matches!(retry, Outcome::Duplicate(_)), "a retry is still a duplicate: {retry:?}");
    }

    #[test]
    fn grant_epoch_never_decreases() {
        let mut grant_epoch = GrantEpoch::default();
        for (to, expected) in [(2, 2), (1, 2), (2, 2), (5, 5)] {
            let outcome = raise_grant_epoch(&mut grant_epoch, Timestamp(3), GrantEpoch(to));
            assert!(matches!(outcome, Outcome::Accepted(_)));
            assert_eq!(grant_epoch, GrantEpoch(expected));
        }
    }
}
