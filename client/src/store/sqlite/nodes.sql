-- Added in version 3: the node addresses (`address:port`) last reported by the cluster, newest
-- first.
CREATE TABLE node (
    place INTEGER PRIMARY KEY,
    address TEXT NOT NULL
) STRICT;
