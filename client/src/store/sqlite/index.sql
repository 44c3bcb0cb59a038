-- Added in version 4: the index of encrypted messages, and the unreadable ranges of a delivery
-- status as JSON.
CREATE TABLE message_index (
    conversation BLOB NOT NULL,
    seq INTEGER NOT NULL,
    -- A `KeyBackupMark`: 0 missing, 1 due, 2 uploaded, 3 deleted, 4 expired.
    mark INTEGER NOT NULL,
    -- The seq of the message that this one edits or reacts to.
    target INTEGER,
    PRIMARY KEY (conversation, seq)
) STRICT, WITHOUT ROWID;
CREATE INDEX message_index_mark ON message_index (mark);
CREATE INDEX message_index_target ON message_index (conversation, target) WHERE target IS NOT NULL;
-- The marks 3 and 4 outlive their message, because the backup has yet to delete its entry.
CREATE TRIGGER message_deleted AFTER DELETE ON message BEGIN
    DELETE FROM message_index WHERE conversation = old.conversation AND seq = old.seq AND mark < 3;
END;
ALTER TABLE lane ADD COLUMN status_unreadable TEXT NOT NULL DEFAULT '[]';
