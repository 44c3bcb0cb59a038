-- A device's store. This schema owns `user_version`; other libraries may add tables.
-- Conversation ids are 16 bytes. Seqs, order numbers and times are the wire protocol's integers.
-- `send` and `message` are encoded frames: a `Send`, and a `Deliver` with one message.
CREATE TABLE device (
    one INTEGER PRIMARY KEY CHECK (one = 1),
    user TEXT NOT NULL,
    device BLOB NOT NULL,
    resume TEXT NOT NULL,
    last_ticket INTEGER NOT NULL,
    -- Incremented to force an fsync when a durable commit has nothing else to write.
    syncs INTEGER NOT NULL
) STRICT;
CREATE TABLE outbox (
    ticket INTEGER PRIMARY KEY,
    conversation BLOB NOT NULL,
    send BLOB NOT NULL,
    -- NULL: the message has no valid order number.
    send_order INTEGER
) STRICT;
CREATE UNIQUE INDEX outbox_orders ON outbox (conversation, send_order) WHERE send_order IS NOT NULL;
CREATE TABLE refused (
    ticket INTEGER PRIMARY KEY,
    conversation BLOB NOT NULL,
    send BLOB NOT NULL,
    problem BLOB NOT NULL
) STRICT;
CREATE TABLE lane (
    conversation BLOB PRIMARY KEY,
    -- NULL: unknown; must be learned from the cluster.
    next_order INTEGER,
    highest_order INTEGER NOT NULL DEFAULT 0,
    delivered INTEGER NOT NULL DEFAULT 0,
    read INTEGER NOT NULL DEFAULT 0,
    delivered_confirmed INTEGER NOT NULL DEFAULT 0,
    read_confirmed INTEGER NOT NULL DEFAULT 0,
    changes INTEGER NOT NULL DEFAULT 0,
    changes_confirmed INTEGER NOT NULL DEFAULT 0,
    -- The last change that was applied to the messages.
    changes_applied INTEGER NOT NULL DEFAULT 0,
    status_delivered INTEGER NOT NULL DEFAULT 0,
    status_read INTEGER NOT NULL DEFAULT 0,
    -- The unreadable ranges of the delivery status, as JSON.
    status_unreadable TEXT NOT NULL DEFAULT '[]'
) STRICT, WITHOUT ROWID;
CREATE TABLE message (
    conversation BLOB NOT NULL,
    seq INTEGER NOT NULL,
    at_ms INTEGER NOT NULL,
    -- NULL: a message sent by this device that no node has delivered back yet.
    chain BLOB,
    message BLOB NOT NULL,
    PRIMARY KEY (conversation, seq)
) STRICT, WITHOUT ROWID;
CREATE INDEX message_at ON message (at_ms);
-- The device's MLS secrets. Device-wide secrets have an empty `conversation`.
-- Names and values are defined by the MLS library, except for the entries that this client adds.
CREATE TABLE secret (
    conversation BLOB NOT NULL,
    name BLOB NOT NULL,
    value BLOB NOT NULL,
    PRIMARY KEY (conversation, name)
) STRICT, WITHOUT ROWID;
-- The node addresses (`address:port`) last reported by the cluster, newest first.
CREATE TABLE node (
    place INTEGER PRIMARY KEY,
    address TEXT NOT NULL
) STRICT;
-- The index of encrypted messages.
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
