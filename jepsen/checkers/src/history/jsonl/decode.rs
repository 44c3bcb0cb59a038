//! Decodes the `f` and `value` fields of a JSON line into an `OpValue`.

use super::value::{CHANGE_KIND_NAMES, EntryJson, InboxEntryJson, PHASE_NAMES, Value};
use super::{ChangeKind, FaultPhase, InboxEntry, Interner, MessageEntry, OpValue, ReadLevel};
use crate::history::{ErrorCodeRef, UserRef};
use std::borrow::Cow;

impl Value<'_> {
    /// Decodes this value as the op named `f`, interning its names.
    pub(super) fn decode(
        self,
        f: &str,
        names: &mut Interner,
        error: Option<ErrorCodeRef>,
    ) -> Result<OpValue, String> {
        ValueDecoder { value: self, names, error }.decode(f)
    }
}

struct ValueDecoder<'v, 'n> {
    value: Value<'v>,
    names: &'n mut Interner,
    error: Option<ErrorCodeRef>,
}

impl ValueDecoder<'_, '_> {
    fn decode(mut self, f: &str) -> Result<OpValue, String> {
        match f {
            "send" | "deliver" | "read" | "final-read" => self.decode_message_op(f),
            "confirm" | "create" | "members" | "change" => self.decode_update_op(f),
            "final-change" | "deliver-change" | "final-content" => {
                self.decode_change_observation(f)
            }
            "status" | "cursor" | "connect" | "disconnect" | "caught-up" | "inbox" | "presence" => {
                self.decode_client_observation(f)
            }
            "leader" | "digest" | "owner" | "scan" | "fault" => self.decode_cluster_op(f),
            "commit" | "message-epoch" | "upload" | "fetch" | "asset-reference" => {
                self.decode_key_or_asset_op(f)
            }
            "feed-poll" => Ok(OpValue::FeedPoll),
            "feed-message" => Ok(OpValue::FeedMessage {
                conv: self.conv()?,
                seq: required(self.value.seq, "seq")?,
            }),
            "feed-end" => Ok(OpValue::FeedEnd),
            other => Err(format!("unknown op {other:?}")),
        }
    }

    fn decode_message_op(&mut self, f: &str) -> Result<OpValue, String> {
        let conv = self.conv()?;
        Ok(match f {
            "send" => OpValue::Send {
                conv,
                device: self.device()?,
                order: required(self.value.k, "k")?,
                hash: self.hash(),
                seq: self.value.seq.unwrap_or(0),
                duplicate: self.value.duplicate.unwrap_or(false),
                error: self.error,
            },
            "deliver" => OpValue::Deliver {
                conv,
                device: self.device()?,
                connection: required_int(self.value.connection, "connection")?,
                seq: required(self.value.seq, "seq")?,
                from: self.names.device_by_name(&required(self.value.from.take(), "from")?),
                order: required(self.value.k, "k")?,
                hash: self.hash(),
                chain: self.value.chain.map_or(0, |hash| hash.0),
            },
            "read" => OpValue::Read {
                conv,
                device: self.device()?,
                level: self.level()?,
                after: self.value.after.unwrap_or(0),
                entries: self.entries(),
                head: self.value.head,
                error: self.error,
            },
            _ => OpValue::FinalRead {
                conv,
                replica: required_int(self.value.replica, "replica")?,
                entries: self.entries(),
                chain: self.value.chain.map_or(0, |hash| hash.0),
            },
        })
    }

    fn decode_update_op(&mut self, f: &str) -> Result<OpValue, String> {
        let conv = self.conv()?;
        Ok(match f {
            "confirm" => OpValue::Confirm {
                conv,
                device: self.device()?,
                seq: required(self.value.seq, "seq")?,
                read: self.value.read.unwrap_or(false),
                error: self.error,
            },
            "change" => OpValue::Change {
                conv,
                device: self.device()?,
                hash: self.hash(),
                number: self.value.number.unwrap_or(0),
                error: self.error,
            },
            "create" => OpValue::Create {
                conv,
                by: self.by()?,
                members: intern_users(self.names, self.value.members.take()),
                direct: self.value.direct.unwrap_or(false),
                history_visible: self.value.all.unwrap_or(false),
                error: self.error,
            },
            _ => OpValue::ChangeMembers {
                conv,
                by: self.by()?,
                add: intern_users(self.names, self.value.add.take()),
                remove: intern_users(self.names, self.value.remove.take()),
                at_seq: self.value.at,
                error: self.error,
            },
        })
    }

    fn decode_change_observation(&mut self, f: &str) -> Result<OpValue, String> {
        let (conv, hash) = (self.conv()?, self.hash());
        Ok(match f {
            "final-change" => OpValue::FinalChange {
                conv,
                replica: required_int(self.value.replica, "replica")?,
                number: required(self.value.number, "number")?,
                seq: self.value.seq.unwrap_or(0),
                kind: self.change_kind()?,
                hash,
            },
            "deliver-change" => OpValue::DeliverChange {
                conv,
                device: self.device()?,
                number: required(self.value.number, "number")?,
                hash,
            },
            _ => OpValue::FinalContent {
                conv,
                replica: required_int(self.value.replica, "replica")?,
                seq: required(self.value.seq, "seq")?,
                hash,
            },
        })
    }

    fn decode_client_observation(&mut self, f: &str) -> Result<OpValue, String> {
        Ok(match f {
            "status" => OpValue::Status {
                conv: self.conv()?,
                device: self.device()?,
                seq: required(self.value.seq, "seq")?,
                delivered: self.value.delivered.unwrap_or(false),
                read: self.value.read.unwrap_or(false),
            },
            "cursor" => OpValue::Cursor {
                conv: self.conv()?,
                device: self.device()?,
                delivered: required(self.value.delivered_to, "delivered_to")?,
                read: required(self.value.read_to, "read_to")?,
                is_final: self.value.last.unwrap_or(false),
            },
            "connect" => OpValue::Connect {
                device: self.device()?,
                connection: required_int(self.value.connection, "connection")?,
            },
            "disconnect" => OpValue::Disconnect {
                device: self.device()?,
                connection: required_int(self.value.connection, "connection")?,
            },
            "caught-up" => {
                let is_final = self.value.last.unwrap_or(false);
                OpValue::CaughtUp {
                    device: self.device()?,
                    connection: required_int(self.value.connection, "connection")?,
                    is_final,
                }
            }
            "inbox" => OpValue::Inbox { user: self.user()?, entries: self.inbox() },
            _ => OpValue::Presence {
                observer: self
                    .names
                    .device_by_name(&required(self.value.observer.take(), "observer")?),
                user: self.user()?,
                online: required(self.value.online, "online")?,
            },
        })
    }

    fn decode_cluster_op(&mut self, f: &str) -> Result<OpValue, String> {
        Ok(match f {
            "leader" => OpValue::Leader {
                shard: required_int(self.value.shard, "shard")?,
                node: required_int(self.value.leader, "leader")?,
                term: required(self.value.term, "term")?,
            },
            "digest" => OpValue::Digest {
                replica: required_int(self.value.replica, "replica")?,
                shard: required_int(self.value.shard, "shard")?,
                index: required(self.value.applied, "applied")?,
                digest: required(self.value.digest, "digest")?.0,
            },
            "owner" => OpValue::Owner {
                conv: self.conv()?,
                shard: required_int(self.value.shard, "shard")?,
                epoch: self.value.epoch.unwrap_or(0),
            },
            "scan" => OpValue::SecretScan {
                source: required(self.value.source.take(), "source")?.into_owned(),
                bytes: self.value.bytes.unwrap_or(0),
                secrets: required_int(self.value.tokens, "tokens")?,
                offsets: self.value.found.take().unwrap_or_default(),
            },
            _ => OpValue::Fault {
                name: required(self.value.name.take(), "name")?.into_owned(),
                detail: self.value.detail.take().unwrap_or_default().into_owned(),
                phase: self.phase()?,
                keeps_quorum: self.value.keeps_quorum.unwrap_or(false),
            },
        })
    }

    fn decode_key_or_asset_op(&mut self, f: &str) -> Result<OpValue, String> {
        Ok(match f {
            "commit" => OpValue::KeyCommit {
                conv: self.conv()?,
                device: self.device()?,
                epoch: required(self.value.epoch, "epoch")?,
                hash: self.hash(),
                at_seq: self.value.at,
                stale: self.value.stale.unwrap_or(false),
            },
            "message-epoch" => OpValue::MessageEpoch {
                conv: self.conv()?,
                seq: required(self.value.seq, "seq")?,
                epoch: required(self.value.epoch, "epoch")?,
            },
            "upload" => OpValue::Upload { asset: self.asset()?, hash: self.hash() },
            "fetch" => OpValue::Fetch {
                asset: self.asset()?,
                hash: self.hash(),
                gone: self.value.gone.unwrap_or(false),
                is_final: self.value.last.unwrap_or(false),
            },
            _ => OpValue::AssetReference {
                conv: self.conv()?,
                seq: required(self.value.seq, "seq")?,
                asset: self.asset()?,
            },
        })
    }

    fn conv(&mut self) -> Result<crate::history::ConversationRef, String> {
        Ok(self.names.conversation(&required(self.value.c.take(), "c")?))
    }

    fn device(&mut self) -> Result<crate::history::DeviceRef, String> {
        Ok(self.names.device_by_name(&required(self.value.d.take(), "d")?))
    }

    fn by(&mut self) -> Result<crate::history::DeviceRef, String> {
        Ok(self.names.device_by_name(&required(self.value.by.take(), "by")?))
    }

    fn user(&mut self) -> Result<UserRef, String> {
        Ok(self.names.user(&required(self.value.u.take(), "u")?))
    }

    fn asset(&mut self) -> Result<u32, String> {
        Ok(self.names.asset(&required(self.value.asset.take(), "asset")?))
    }

    fn hash(&self) -> u64 {
        self.value.h.map_or(0, |hash| hash.0)
    }

    fn level(&self) -> Result<ReadLevel, String> {
        match self.value.level.as_deref() {
            Some("linearizable") | None => Ok(ReadLevel::Linearizable),
            Some("at_least") => Ok(ReadLevel::AtLeast(required(self.value.at_least, "at_least")?)),
            Some("local") => Ok(ReadLevel::Local),
            Some(other) => Err(format!("unknown read level {other:?}")),
        }
    }

    fn phase(&self) -> Result<FaultPhase, String> {
        let name = self.value.phase.as_deref().unwrap_or("");
        let phase = PHASE_NAMES.iter().find(|(_, candidate)| *candidate == name);
        phase.map(|(phase, _)| *phase).ok_or_else(|| format!("unknown fault phase {name:?}"))
    }

    fn change_kind(&self) -> Result<ChangeKind, String> {
        // Histories recorded before edits and deletions were added lack this field.
        let name = self.value.what.as_deref().unwrap_or("reacted");
        let found = CHANGE_KIND_NAMES.iter().find(|(_, candidate)| *candidate == name);
        found.map(|(found, _)| *found).ok_or_else(|| format!("unknown change kind {name:?}"))
    }

    fn entries(&mut self) -> Vec<MessageEntry> {
        let lines = self.value.entries.take().unwrap_or_default();
        let names = &mut *self.names;
        let entry = |line: EntryJson<'_>| MessageEntry {
            seq: line.seq,
            from: names.device_by_name(&line.d),
            order: line.k,
            hash: line.h.0,
            chain: line.chain.map_or(0, |hash| hash.0),
            time_ms: line.at.unwrap_or(0),
        };
        lines.into_iter().map(entry).collect()
    }

    fn inbox(&mut self) -> Vec<InboxEntry> {
        let lines = self.value.inbox.take().unwrap_or_default();
        let names = &mut *self.names;
        let line = |line: InboxEntryJson<'_>| InboxEntry {
            conv: names.conversation(&line.c),
            last_seq: line.last,
            unread: line.unread,
        };
        lines.into_iter().map(line).collect()
    }
}

fn intern_users(names: &mut Interner, list: Option<Vec<Cow<'_, str>>>) -> Vec<UserRef> {
    list.unwrap_or_default().iter().map(|name| names.user(name)).collect()
}

fn required<T>(value: Option<T>, field: &str) -> Result<T, String> {
    value.ok_or_else(|| format!("missing field {field:?}"))
}

fn required_int<T: TryFrom<u64>>(value: Option<u64>, field: &str) -> Result<T, String> {
    T::try_from(required(value, field)?).map_err(|_| format!("field {field:?} is too large"))
}
