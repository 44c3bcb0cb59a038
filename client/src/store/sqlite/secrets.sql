-- Added in version 2: the device's MLS secrets. Device-wide secrets have an empty `conversation`.
-- Names and values are defined by the MLS library, except for the entries that this client adds.
CREATE TABLE secret (
    conversation BLOB NOT NULL,
    name BLOB NOT NULL,
    value BLOB NOT NULL,
    PRIMARY KEY (conversation, name)
) STRICT, WITHOUT ROWID;
