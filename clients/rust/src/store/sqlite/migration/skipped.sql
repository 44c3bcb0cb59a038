-- Added to any store that lacks it. A client that does not know it can still use the file.
-- A `SkippedRange`. Each of these conversations also has a row in `lane`.
CREATE TABLE IF NOT EXISTS skipped (
    conversation BLOB PRIMARY KEY,
    after_seq INTEGER NOT NULL,
    last_seq INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS lane_deleted AFTER DELETE ON lane BEGIN
    DELETE FROM skipped WHERE conversation = old.conversation;
END;
