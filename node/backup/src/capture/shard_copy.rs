//! Copies the rows of one shard into a backup, as changes to the rows that the backup directory
//! already has.
//!
//! The rows come from a view, which is a consistent snapshot that a replica opens and the backup
//! reads page by page. The first pass brings all rows of the previous backup up to date. The second
//! pass reads what has changed since the first, and keeps only the users and assets.
//!
//! If a replica cannot list its changes, it sends one change that deletes all existing rows,
//! followed by all its rows. A full copy therefore uses the same code path as an incremental one.

use std::ops::Range;

use bytes::Bytes;
use cluster_config::GroupId;
use proto::backup::{GroupSection, LayerRef, Manifest, ShardRows, SourceCheckpoint, UserLayers};
use proto::keys::{self, Key};
use store::tables::{Change, CheckpointId, KeyRange, RowSummary};

use super::{Pass, is_user_row, section_at, undecodable_row};
use crate::Error;
use crate::layers::{Compaction, LayerUpdate, Layers, MergedLayers};
use crate::replicas::{AppliedPosition, ShardView};
use crate::repository::{BackupRepository, PacedRepository};

/// If a view of a shard is lost midway, the copy starts again with a new one. The backup fails
/// after this many views of one shard.
const VIEW_ATTEMPTS_MAX: u32 = 4;
/// How many of the attempts to read a shard go to the preferred replica. A replica is preferred if
/// it can list the changes since the previous backup, which avoids a full copy.
const PREFERRED_ATTEMPTS_MAX: u32 = 2;
/// The checksum of the stored rows is computed in steps of this many bytes, with a pause after
/// each.
const CHECKSUM_STEP_BYTES: usize = 1 << 20;

/// A request for a view of a shard. It selects which rows the view returns.
pub(crate) struct ViewRequest {
    pub(crate) group: GroupId,
    pub(crate) slots: Range<u16>,
    pub(crate) pass: Pass,
    /// A checkpoint of the tables whose rows the backup directory already has. If possible, the
    /// view returns only the rows that have changed since this checkpoint.
    pub(crate) since: Option<SourceCheckpoint>,
}

impl ViewRequest {
    /// Returns the table engine's id for the checkpoint `since`.
    ///
    /// Each node's tables have their own history of checkpoints, so the id is meaningful only on
    /// the node that made the checkpoint.
    pub(crate) fn since_id(&self) -> Option<CheckpointId> {
        self.since.map(|it| CheckpointId { incarnation: it.incarnation, generation: it.generation })
    }
}

/// Opens views of shards.
pub(crate) trait ShardViews: Sync {
    /// Opens a view that includes everything acknowledged before the call, if possible on the
    /// `preferred` node. Fails if no replica answers, or if the shard's slots differ from the
    /// requested ones.
    fn open_view(
        &self,
        request: &ViewRequest,
        preferred: Option<u64>,
    ) -> impl Future<Output = Result<ShardView, Error>> + Send;
}

/// A shard's rows are stored in three parts, so that users can be replaced and assets listed
/// without reading any messages.
#[derive(Clone, Default)]
struct Parts<T> {
    conversations: T,
    accounts: T,
    assets: T,
}

impl<T> Parts<T> {
    fn try_map<U>(self, map: impl Fn(T) -> Result<U, Error>) -> Result<Parts<U>, Error> {
        Ok(Parts {
            conversations: map(self.conversations)?,
            accounts: map(self.accounts)?,
            assets: map(self.assets)?,
        })
    }
}

impl Parts<Layers> {
    fn load(
        repo: &BackupRepository,
        conversations: &[LayerRef],
        users: &UserLayers,
    ) -> Result<Self, Error> {
        Parts { conversations, accounts: &users.accounts, assets: &users.assets }
            .try_map(|stored| Layers::load(repo, stored))
    }

    fn update(self, repo: &BackupRepository) -> Result<Parts<LayerUpdate>, Error> {
        self.try_map(|layers| Ok(LayerUpdate::new(repo, layers)))
    }
}

impl Parts<LayerUpdate> {
    fn apply(mut self, changes: Vec<Change>) -> Result<Self, Error> {
        for change in changes {
            match change {
                Change::Reset(range) => {
                    self.conversations.erase(&range)?;
                    self.accounts.erase(&range)?;
                    self.assets.erase(&range)?;
                }
                Change::Row { row, erases } => {
                    let part =
                        match keys::parse(&row.key).map_err(|error| undecodable_row(&error))? {
                            Key::Asset(_) => &mut self.assets,
                            key if is_user_row(&key) => &mut self.accounts,
                            _ => &mut self.conversations,
                        };
                    part.write(row, erases)?;
                }
            }
        }
        Ok(self)
    }
}

/// The result of one pass.
struct CopiedView {
    layers: Parts<Layers>,
    position: AppliedPosition,
    source: Option<SourceCheckpoint>,
    summary: RowSummary,
}

/// Runs the first pass over a shard.
pub(super) async fn copy_shard(
    views: &impl ShardViews,
    paced: &mut PacedRepository,
    group: GroupId,
    slots: Range<u16>,
    previous: Option<&Manifest>,
) -> Result<GroupSection, Error> {
    let mut request = ViewRequest { group, slots: slots.clone(), pass: Pass::All, since: None };
    let mut base = Parts::default();
    // Find the section of the previous backup that covers this shard's slots. After a split, that
    // is the section of the original shard, so both halves use it as their base.
    let has_slots = |it: &&GroupSection| it.first_slot <= slots.start && slots.end <= it.end_slot;
    let section = previous.and_then(|previous| previous.groups.iter().find(has_slots));
    if let Some(section) = section
        && let Some(rows @ ShardRows { source: Some(source), .. }) = section.shard.clone()
    {
        let foreign = foreign_ranges(section, &request);
        match paced.run(move |repo| load_base(repo, &rows, foreign)).await {
            Ok(layers) => {
                base = layers;
                request.since = Some(source);
            }
            Err(error) => {
                tracing::warn!(%error, shard = group.0, "cannot continue from the previous backup: copying the whole shard")
            }
        }
    }
    let mut copied = copy_with_retries(views, paced, &request, base).await?;
    // Verifying the checksum reads the whole shard. So verify it only when the backup's layers are
    // due to be merged into one, because such a merge reads most of the shard anyway. Like the cost
    // of the merge, the cost of verifying is then spread over many backups.
    let is_full_merge = Compaction::new(&paced.repo, copied.layers.conversations.clone()).is_full();
    if request.since.is_some() && is_full_merge && !matches_checksum(paced, &copied).await? {
        tracing::error!(
            shard = group.0,
            "the backup's rows do not match their checksum: copying the whole shard"
        );
        request.since = None;
        copied = copy_with_retries(views, paced, &request, Parts::default()).await?;
    }
    let conversations = compact_and_save(paced, copied.layers.conversations).await?;
    let accounts = compact_and_save(paced, copied.layers.accounts).await?;
    let assets = compact_and_save(paced, copied.layers.assets).await?;
    let users = UserLayers { accounts, assets };
    let rows = ShardRows {
        source: copied.source,
        checksum: copied.summary.checksum,
        conversations,
        base_users: users.clone(),
        users,
    };
    let section = section_at(group, &slots, &copied.position, &copied.position);
    Ok(GroupSection { rows: copied.summary.rows, shard: Some(rows), ..section })
}

/// Returns whether the checksum of the stored rows equals the checksum of the replica's rows.
async fn matches_checksum(paced: &mut PacedRepository, copied: &CopiedView) -> Result<bool, Error> {
    let mut total = RowSummary::default();
    for layers in [&copied.layers.conversations, &copied.layers.accounts, &copied.layers.assets] {
        let mut rows = layers.rows(&paced.repo);
        loop {
            let step;
            (step, rows) =
                paced.run(move |_| summarize_step(&mut rows).map(|it| (it, rows))).await?;
            if step.rows == 0 {
                break;
            }
            total += step;
        }
    }
    Ok(total.rows == copied.summary.rows && total.checksum == copied.summary.checksum)
}

fn summarize_step(rows: &mut MergedLayers) -> Result<RowSummary, Error> {
    let mut summary = RowSummary::default();
    let mut bytes = 0;
    while bytes < CHECKSUM_STEP_BYTES
        && let Some((key, value)) = rows.next_row()?
    {
        bytes += key.len() + value.len();
        summary += RowSummary::of_row(&key, &value);
    }
    Ok(summary)
}

/// Runs the second pass over a shard, which copies its user and asset rows again. `section` is the
/// result of the shard's first pass, and is updated in place.
pub(super) async fn refresh_users(
    views: &impl ShardViews,
    paced: &mut PacedRepository,
    section: &mut GroupSection,
) -> Result<(), Error> {
    let rows = section.shard.as_mut().expect("the first pass has stored the rows");
    let request = ViewRequest {
        group: GroupId(section.group),
        slots: section.first_slot..section.end_slot,
        pass: Pass::Users,
        since: rows.source,
    };
    let users = rows.base_users.clone();
    let base = paced.run(move |repo| Parts::load(repo, &[], &users)).await?;
    let CopiedView { layers, position, .. } =
        copy_with_retries(views, paced, &request, base).await?;
    let Parts { accounts, assets, .. } =
        paced.run(|repo| layers.try_map(|it| it.save(repo))).await?;
    rows.users = UserLayers { accounts, assets };
    section.users_index = position.index;
    Ok(())
}

/// Returns the key ranges in which `previous` may have rows, but which do not belong to the
/// requested shard.
fn foreign_ranges(previous: &GroupSection, request: &ViewRequest) -> Vec<Range<Bytes>> {
    let mut ranges = vec![
        keys::slot_range(0, request.slots.start),
        keys::slot_range(request.slots.end, chat::SLOTS),
    ];
    if previous.group != request.group.0 {
        ranges.push(keys::reserved_range());
    }
    ranges
}

/// Loads the layers of the previous backup, and checks their chunks. The rows in the `foreign` key
/// ranges are left out, because they do not belong to the shard that is being copied.
fn load_base(
    repo: &BackupRepository,
    rows: &ShardRows,
    foreign: Vec<Range<Bytes>>,
) -> Result<Parts<Layers>, Error> {
    let resets = foreign.into_iter().map(|it| Change::Reset(KeyRange::new(it.start, it.end)));
    let update = Parts::load(repo, &rows.conversations, &rows.base_users)?.update(repo)?;
    update.apply(resets.collect())?.try_map(|update| {
        let layers = update.finish()?;
        layers.check_chunks(repo)?;
        Ok(layers)
    })
}

/// Reads a view of the shard and applies its changes to `base`. If the view is lost midway, starts
/// again with a new view.
///
/// The new view is at a later point in the log, which does no harm. The backup's consistency does
/// not depend on any particular log index, but only on its first pass being read before its second.
async fn copy_with_retries(
    views: &impl ShardViews,
    paced: &mut PacedRepository,
    request: &ViewRequest,
    base: Parts<Layers>,
) -> Result<CopiedView, Error> {
    let mut attempts = 1;
    loop {
        let preferred = request.since.filter(|_| attempts <= PREFERRED_ATTEMPTS_MAX);
        let view = views.open_view(request, preferred.map(|since| since.node)).await?;
        match Box::pin(copy_view(view, paced, base.clone())).await {
            Err(Error::Unavailable(reason)) if attempts < VIEW_ATTEMPTS_MAX => {
                tracing::warn!(%reason, "the backup reads a shard again from its start");
                attempts += 1;
            }
            result => return result,
        }
    }
}

async fn copy_view(
    view: ShardView,
    paced: &mut PacedRepository,
    base: Parts<Layers>,
) -> Result<CopiedView, Error> {
    let ShardView { node, position, mut pages } = view;
    let mut update = base.update(&paced.repo)?;
    let end = loop {
        let page;
        (page, pages) = pages.next_page().await?;
        update = paced.run(move |_| update.apply(page.changes)).await?;
        paced.limiter.throttle(page.bytes_read).await;
        if let Some(end) = page.end {
            break end;
        }
    };
    let layers = paced.run(|_| update.try_map(LayerUpdate::finish)).await?;
    let source = end.checkpoint.map(|id| SourceCheckpoint {
        node,
        incarnation: id.incarnation,
        generation: id.generation,
    });
    Ok(CopiedView { layers, position, source, summary: end.summary })
}

/// Merges the layers that are due to be merged, and writes the layers' indexes. If the disk has no
/// space for the merge, the layers are saved unmerged.
pub(super) async fn compact_and_save(
    paced: &mut PacedRepository,
    layers: Layers,
) -> Result<Vec<LayerRef>, Error> {
    let written = paced.repo.written_chunks();
    match Box::pin(try_compact_and_save(paced, layers.clone())).await {
        Err(error @ Error::DiskFull { .. }) => {
            tracing::warn!(%error, "no room to merge the backup's layers: keeping them unmerged");
            paced.run(move |repo| repo.remove_written_since(&written)).await?;
            paced.run(move |repo| layers.save(repo)).await
        }
        result => result,
    }
}

async fn try_compact_and_save(
    paced: &mut PacedRepository,
    layers: Layers,
) -> Result<Vec<LayerRef>, Error> {
    let mut compaction = Compaction::new(&paced.repo, layers);
    let mut has_more = true;
    while has_more {
        (has_more, compaction) =
            paced.run(move |_| compaction.step().map(|more| (more, compaction))).await?;
    }
    paced.run(|repo| compaction.finish()?.save(repo)).await
}

#[cfg(test)]
mod tests;
