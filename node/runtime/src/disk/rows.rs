//! Describes the layout of Synod's rows to the table store.

use proto::keys::storage;
use store::tables::RowLayout;

/// The layout with which every node's tables are opened.
pub const ROW_LAYOUT: RowLayout = RowLayout {
    partition_len: storage::partition_len,
    prefix_len: storage::prefix_len,
    random_suffix_len: storage::random_suffix_len,
    erases: |overwrite| storage::erases(overwrite.key, overwrite.old, overwrite.new),
    is_key_private: storage::is_key_private,
    is_history: storage::is_history,
    is_vital: storage::is_vital,
};
