#!/bin/sh
# Container entry point. `start` bootstraps, joins or resumes, depending on the state of the data
# directory. `drain` moves leadership and client connections to other nodes before shutdown.
# Other arguments are passed to `synod`.
#
# The configuration is /etc/synod/node.toml, and the variables that start with SYNOD__.
#
# SYNOD_JOIN_FILE file with the join token, used if the data directory is empty
# SYNOD_BOOTSTRAP `yes`: bootstrap a cluster if the data directory is empty and there is no token
#
# While /run/keys/previous-node.key exists, `start` first rotates from that key to /run/keys/node.key.
set -eu
data=/var/lib/synod
config=/etc/synod/node.toml
identity=$data/identity/node.json

case ${1:-start} in
start)
    if grep -q '^[^#]*@HOST@' "$config"; then
        echo "$config: @HOST@ is no longer replaced; set that key with a variable such as SYNOD__BACKUP__DIR" >&2
        exit 2
    fi
    if [ -e /run/keys/previous-node.key ] && [ -e "$data/data.keys" ]; then
        synod node rotate-key --config "$config" --node-key /run/keys/previous-node.key --new-key /run/keys/node.key
    fi
    if [ -e "$identity" ]; then
        exec synod start --config "$config"
    elif [ -e "$data/returning.token" ]; then
        # The journal was corrupt, and the node was rejoining under a new id.
        exec synod start --config "$config"
    elif [ "${SYNOD_BOOTSTRAP:-no}" = yes ] && [ ! -s "${SYNOD_JOIN_FILE:-}" ]; then
        # Never bootstrap if there is a token: the cluster exists, and this node may have lost its
        # disk.
        synod init --config "$config"
        exec synod start --config "$config"
    fi
    # Poll for the token instead of exiting, which would trigger the runtime's restart backoff.
    trap 'exit 0' TERM INT
    until [ -s "${SYNOD_JOIN_FILE:?must name the join token file}" ]; do
        echo "not a member of a cluster yet; waiting for a join token in $SYNOD_JOIN_FILE" >&2
        sleep 5 &
        wait $!
    done
    # Pass the file name, not the token: other users can read the command line.
    exec synod start --config "$config" --join "@$SYNOD_JOIN_FILE"
    ;;
# Run before stopping the container. Returns once connections and leadership have moved.
drain) exec synod node drain --config "$config" --wait 50s ;;
*)
    exec synod "$@"
    ;;
esac
