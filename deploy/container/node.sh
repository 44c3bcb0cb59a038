#!/bin/sh
# A node in a container: `start` founds, joins or goes on, whichever the data folder needs; `drain` moves leaderships and
# links elsewhere before the end.
#
# SYNOD_TEMPLATE  the node's file, in which @HOST@ stands for SYNOD_HOST (default /etc/synod/node.toml)
# SYNOD_HOST      how other nodes and clients reach this node
# SYNOD_JOIN_FILE file with the token by which this node joins when its data folder is empty
# SYNOD_FOUND     `yes`: this node founds the cluster when its data folder is empty and there is no such token
set -eu
data=/var/lib/synod
config=/run/synod/node.toml
identity=$data/identity/node.json
host=${SYNOD_HOST:-$(hostname -f)}
sed "s|@HOST@|$host|g" "${SYNOD_TEMPLATE:-/etc/synod/node.toml}" >"$config"

case ${1:-start} in
start)
    if [ -e "$identity" ]; then
        exec synod start --config "$config"
    elif [ -e "$data/returning.token" ]; then
        # Its journal was damaged, and it was on its way back as a new node.
        exec synod start --config "$config"
    elif [ "${SYNOD_FOUND:-no}" = yes ] && [ ! -s "${SYNOD_JOIN_FILE:-}" ]; then
        # Where there is a token there is a cluster, and the node that founded it may have lost its disk.
        synod init --config "$config"
        exec synod start --config "$config"
    fi
    # Whoever waits for its token looks again and again: started anew each time, it would be let wait for longer and longer.
    trap 'exit 0' TERM INT
    until [ -s "${SYNOD_JOIN_FILE:?names the file with a join token}" ]; do
        echo "this node belongs to no cluster yet, and waits for a token in $SYNOD_JOIN_FILE" >&2
        sleep 5 &
        wait $!
    done
    # Its name and not what it says: a command line is everybody's to read.
    exec synod start --config "$config" --join "@$SYNOD_JOIN_FILE"
    ;;
# Whoever ends this container does so when this is over: until then links and leaderships go.
drain) exec synod node drain --config "$config" --wait 50s ;;
*)
    exec synod "$@"
    ;;
esac
