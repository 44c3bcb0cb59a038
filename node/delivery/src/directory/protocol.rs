//! The requests with which nodes maintain and read the directory.

use chat::UserId;
use raft::NodeId;
use serde::{Deserialize, Serialize};
use shard::routing::rpc::PeerRequest;

/// The activity level of a user on one node, taken from their most active session there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Activity {
    /// The user is online, but is away from the client and should get push notifications.
    Background,
    Foreground,
}

/// The nodes on which a user is connected.
pub(super) type Location = Vec<(NodeId, Activity)>;

/// Tells a peer what has changed since the previous update that this node sent to it. Each list is
/// sorted by user.
///
/// The response is the generation of the link between the two nodes, as the peer knows it. The peer
/// has applied the update only if that generation equals the one in the update. The response is
/// `None` if the peer does not know the sender yet.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Update {
    /// The link's generation. It increases whenever either node discards the state that it received
    /// from the other. It is 0 in the first update after a node starts.
    pub(super) generation: u64,
    /// The sequence number of this update within the generation, starting at 1. The receiver uses
    /// it to ignore a duplicate that arrives late.
    pub(super) number: u64,
    /// Registers users at the receiver, which is one of their homes (the nodes that hold a user's
    /// shard).
    ///
    /// Each element has the user's activity level on the sending node, or `None` if their last
    /// session there has closed.
    pub(super) sessions: Vec<(UserId, Option<Activity>)>,
    /// Starts or stops watching users at the receiver, which is one of their homes. Each flag says
    /// whether the sending node now watches the user.
    pub(super) watches: Vec<(UserId, bool)>,
    /// Reports presence changes to the receiver, which watches these users. The sender is one of
    /// their homes. Each flag says whether the user is online.
    pub(super) changes: Vec<(UserId, bool)>,
}

impl PeerRequest for Update {
    const NAME: &'static str = "directory_update";
    type Response = Option<u64>;
}

/// Asks a node where `users` are connected. The node is one of the users' *homes*, which hold their
/// shard and track their connections. The response has an entry for each user, in order.
///
/// An entry is `None` if the node knows of no session, but has not been the user's home for long
/// enough to be sure that there is none.
#[derive(Serialize, Deserialize)]
pub(super) struct Locate {
    pub(super) users: Vec<UserId>,
}

impl PeerRequest for Locate {
    const NAME: &'static str = "directory_locate";
    type Response = Vec<Option<Location>>;
}
