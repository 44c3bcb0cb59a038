#!/bin/sh
# Runs a command where Swift 6 is installed: `with-swift.sh swift build`.
#
# If this machine has no `swift`, it uses Debian 13's in a chroot under `target`, which needs root and
# `mmdebstrap`, and takes 3 GB. The chroot sees the repository, the temporary directory and the
# current one at their usual paths.
set -eu
command -v swift >/dev/null && exec "$@"
repository=$(cd "$(dirname "$0")/../.." && pwd)
root="$repository/target/swift"
[ -d "$root/usr/libexec/swift" ] ||
    mmdebstrap --variant=apt --include=swiftlang,swiftlang-dev,libc6-dev,libstdc++-14-dev,git trixie "$root"
# The mounts exist only in the command's own namespace.
exec unshare --mount sh -ec '
    root=$1 repository=$2; shift 2
    mount -t proc proc "$root/proc"
    for directory in /dev "${TMPDIR:-/tmp}" "$repository" "$PWD"; do
        mkdir -p "$root$directory"
        mount --bind "$directory" "$root$directory"
    done
    exec chroot "$root" env -C "$PWD" "$@"' sh "$root" "$repository" "$@"
