-- Added to any store that lacks it. A client that does not know it can still use the file.
-- Changes whose message is not stored, and may be one in the outbox. `change` is a `Changes` frame.
CREATE TABLE IF NOT EXISTS early_change (
    conversation BLOB NOT NULL,
    number INTEGER NOT NULL,
    seq INTEGER NOT NULL,
    change BLOB NOT NULL,
    PRIMARY KEY (conversation, number)
) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS outbox_deleted AFTER DELETE ON outbox
WHEN EXISTS (SELECT 1 FROM early_change WHERE conversation = old.conversation) BEGIN
    DELETE FROM early_change WHERE conversation = old.conversation
        AND NOT EXISTS (SELECT 1 FROM outbox WHERE conversation = old.conversation);
END;
