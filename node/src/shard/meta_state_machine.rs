//! The Raft state machine of the metadata group (group 0).
//!
//! It applies commands with the pure `cluster_config` crate, persists the result in the tables, and
//! publishes it on a watch channel. The whole state is one row of a few kilobytes, so a snapshot is
//! just that row.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cluster_config::{ClusterConfig, RaisedLevel, UnsupportedLevel};
use prost::Message as _;
use proto::cluster::ClusterCommand;
use proto::keys;
use raft::{
    AppliedState, CommittedEntry, CommittedPayload, FatalError, FlushFn, GroupId, OriginFn,
    RowReader, StateMachine, UsesReserveFn,
};
use store::tables::{Batch, Tables};
use tokio::sync::watch;

use crate::runtime::upgrade::SupportedLevels;
use crate::shard::config_watch::ClusterConfigWatch;

/// Applies the metadata group's log to the cluster config and persists the result.
pub(crate) struct MetaStateMachine {
    tables: Arc<dyn Tables>,
    state: Option<ClusterConfig>,
    applied: AppliedState,
    staged: Vec<(Bytes, Bytes)>,
    unsupported_level: Arc<OnceLock<UnsupportedLevel>>,
    config_sender: watch::Sender<Option<Arc<ClusterConfig>>>,
}

impl MetaStateMachine {
    /// Loads the persisted state and returns the state machine with a watch that already holds it.
    ///
    /// If the log later reaches a feature level that this build does not support, the state machine
    /// sets `unsupported_level` and fails.
    ///
    /// # Errors
    /// If the tables cannot be read or a row cannot be decoded.
    pub(crate) fn open(
        tables: Arc<dyn Tables>,
        unsupported_level: Arc<OnceLock<UnsupportedLevel>>,
    ) -> Result<(Self, ClusterConfigWatch), FatalError> {
        let state = match tables.get(&keys::cluster_config()).map_err(fatal)? {
            Some(row) => Some(proto::cluster::decode_cluster_config(&row).map_err(fatal)?),
            None => None,
        };
        let applied = match tables.get(&keys::applied(GroupId::META)).map_err(fatal)? {
            Some(row) => crate::shard::state::decode_applied(&row)?,
            None => AppliedState::default(),
        };
        let (config_sender, config_watch) = watch::channel(state.clone().map(Arc::new));
        Ok((
            Self { tables, state, applied, staged: Vec::new(), unsupported_level, config_sender },
            config_watch,
        ))
    }

    fn apply_commands(&mut self, entry: &Bytes) -> Result<Vec<Bytes>, FatalError> {
        let entry = proto::log::Entry::decode(entry.clone()).map_err(fatal)?;
        let mut outcomes = Vec::with_capacity(entry.commands.len());
        for command in entry.commands {
            let ClusterCommand { actor, command } =
                proto::cluster::decode_cluster_command(&command).map_err(fatal)?;
            let applied = cluster_config::apply(&mut self.state, entry.at_ms, &actor, &command);
            if let Some(event) = &applied.event {
                tracing::info!(?event, "cluster config changed");
            }
            self.check_level_supported(
                self.state.as_ref().and_then(|state| state.raised.as_ref()),
            )?;
            outcomes.push(proto::cluster::encode_cluster_outcome(&applied.outcome));
        }
        Ok(outcomes)
    }

    /// Fails if this build does not support the raised feature level. Nothing past that point is
    /// applied or written, so a newer release can resume from it.
    fn check_level_supported(&self, raised: Option<&RaisedLevel>) -> Result<(), FatalError> {
        SupportedLevels::local().ensure_supported(raised).map_err(|unsupported_level| {
            let reason = fatal(&unsupported_level);
            // If it is already set, it holds the same value.
            let _ = self.unsupported_level.set(unsupported_level);
            reason
        })
    }

    fn persist(&mut self) -> Result<(), FatalError> {
        let mut batch = Batch::new();
        if let Some(state) = &self.state {
            batch.put(keys::cluster_config(), proto::cluster::encode_cluster_config(state));
        }
        batch.put(keys::applied(GroupId::META), crate::shard::state::encode_applied(&self.applied));
        self.tables.write(batch).map_err(fatal)?;
        let state = self.state.clone().map(Arc::new);
        self.config_sender.send_if_modified(|published| {
            let changed = *published != state;
            *published = state;
            changed
        });
        Ok(())
    }
}

impl StateMachine for MetaStateMachine {
    /// All commands may use the disk reserve: they are small, and operators need them to free
    /// space.
    fn uses_reserve(&self) -> UsesReserveFn {
        |_| true
    }

    /// Admin commands are too few to need per-user fair queuing.
    fn origin_of(&self) -> OriginFn {
        |_| None
    }

    fn flusher(&self) -> FlushFn {
        let tables = Arc::clone(&self.tables);
        Arc::new(move || tables.flush().map_err(fatal))
    }

    fn may_block(&self) -> bool {
        self.tables.would_block()
    }

    fn applied_state(&self) -> Result<AppliedState, FatalError> {
        Ok(self.applied.clone())
    }

    fn apply(&mut self, entries: Vec<CommittedEntry>) -> Result<Vec<Vec<Bytes>>, FatalError> {
        let mut outcomes = Vec::with_capacity(entries.len());
        for entry in entries {
            assert!(self.applied.position.is_none_or(|last| last.index < entry.position.index));
            let entry_outcomes = match &entry.payload {
                CommittedPayload::Commands(bytes) => self.apply_commands(bytes)?,
                CommittedPayload::Membership(_) | CommittedPayload::Blank => Vec::new(),
            };
            outcomes.push(if entry.wants_outcomes { entry_outcomes } else { Vec::new() });
            self.applied = AppliedState {
                position: Some(entry.position),
                membership: entry.applied_membership,
            };
        }
        self.persist()?;
        Ok(outcomes)
    }

    fn view(&self) -> Result<Box<dyn RowReader>, FatalError> {
        let row = self
            .state
            .as_ref()
            .map(|state| (keys::cluster_config(), proto::cluster::encode_cluster_config(state)));
        Ok(Box::new(SingleRowReader(row)))
    }

    fn begin_install(&mut self) -> Result<(), FatalError> {
        self.staged.clear();
        Ok(())
    }

    fn stage(&mut self, rows: Vec<(Bytes, Bytes)>) -> Result<(), FatalError> {
        self.staged.extend(rows);
        Ok(())
    }

    fn install(&mut self, applied: AppliedState) -> Result<(), FatalError> {
        for (key, row) in std::mem::take(&mut self.staged) {
            if key != keys::cluster_config() {
                return Err(fatal("snapshot contains a row other than the cluster config"));
            }
            let raised = proto::cluster::decode_cluster_level(&row).map_err(fatal)?;
            self.check_level_supported(raised.as_ref())?;
            self.state = Some(proto::cluster::decode_cluster_config(&row).map_err(fatal)?);
        }
        self.applied = applied;
        self.persist()?;
        self.tables.flush().map_err(fatal)
    }

    fn set_leader_term(&mut self, _term: Option<u64>) {}
}

struct SingleRowReader(Option<(Bytes, Bytes)>);

impl RowReader for SingleRowReader {
    fn next_chunk(&mut self, _bytes_max: usize) -> Result<Option<Vec<(Bytes, Bytes)>>, FatalError> {
        Ok(self.0.take().map(|row| vec![row]))
    }
}

fn fatal(error: impl std::fmt::Display) -> FatalError {
    FatalError::new(format!("group 0: {error}"))
}
