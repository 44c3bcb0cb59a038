-- Deletes the previous device's state when the store is transferred to another device. The caller
-- has already filtered `message` down to the decrypted messages.
DELETE FROM secret;
DELETE FROM outbox;
DELETE FROM refused;
DELETE FROM node;
DELETE FROM lane;
DELETE FROM device;
INSERT INTO lane (conversation) SELECT DISTINCT conversation FROM message;
-- The new device has no backup key yet, so uploaded messages (2) become due (1).
UPDATE message_index SET mark = 1 WHERE mark = 2;
