-- Deletes the previous user's state when the store is transferred to another user. The caller has
-- already emptied `message`.
DELETE FROM secret;
DELETE FROM outbox;
DELETE FROM refused;
DELETE FROM node;
DELETE FROM named_value;
DELETE FROM lane;
DELETE FROM device;
