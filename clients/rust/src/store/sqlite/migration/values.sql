-- Added to any store that lacks it.

-- What `Record::Value` writes.
CREATE TABLE IF NOT EXISTS named_value (
    name TEXT PRIMARY KEY,
    value BLOB NOT NULL
) STRICT;
