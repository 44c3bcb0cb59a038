#!/usr/bin/env bash
# Installs the package on three clean Debian machines, forms a cluster with the commands of
# deploy/README.md, sends a message, and then reinstalls and purges the package.
#
#   deploy/debian/try.sh [PACKAGE.deb]    by default, the one that `cargo xtask dist` made
#
# The machines are containers that boot systemd. Needs root, mmdebstrap, systemd-container and iproute2.
set -euo pipefail
repo=$(cd "$(dirname "$0")/../.." && pwd)
package=$(realpath "${1:-$(ls "$repo"/target/dist/synod_*.deb)}")
work=$(mktemp -d) net=synod-try-$$
declare -A nspawn init

clean_up() {
    for pid in "${init[@]}"; do kill -KILL "$pid" || true; done
    wait
    for name in "$net" "$net"-{1,2,3}; do ip netns delete "$name" 2>/dev/null || true; done
    for hierarchy in $(hierarchies); do find "$hierarchy/$net" -depth -type d -delete || true; done
    rm -rf --one-file-system "$work"
}
trap clean_up EXIT

# on N: runs the script on stdin as root on machine N.
on() { nsenter --target "${init[$1]}" --all env -i PATH=/usr/sbin:/usr/bin HOME=/root bash -ec "$(cat)"; }

# documented HEADING: prints the first code block below that heading of the README.
documented() {
    awk -v heading="### $1" '$0 == heading { found = 1 } found && /^```/ { if (inside++) exit; next } inside' \
        "$repo/deploy/README.md" | grep .
}

# within SECONDS COMMAND...: repeats the command until it succeeds.
within() {
    local deadline=$((SECONDS + $1))
    until "${@:2}"; do [ "$SECONDS" -lt "$deadline" ] && sleep 1 || return 1; done
}

# Each systemd needs a cgroup of its own, in whichever of these hierarchies the host has.
hierarchies() { findmnt -rno TARGET -t cgroup2; findmnt -rno TARGET -t cgroup -O name=systemd || true; }

boot() {
    for hierarchy in $(hierarchies); do
        mkdir -p "$hierarchy/$net/$1"
        echo "$BASHPID" >"$hierarchy/$net/$1/cgroup.procs"
    done
    exec systemd-nspawn --boot --register=no --keep-unit --console=read-only --directory "$work/$1" \
        --machine "$net-$1" --network-namespace-path "/run/netns/$net-$1"
}

has_booted() {
    init[$1]=$(pgrep --parent "${nspawn[$1]}" --exact systemd) && on "$1" <<<'systemctl -q is-active multi-user.target'
}

is_healthy() { on 1 <<<'synod health >/dev/null'; }

mmdebstrap --quiet --variant=minbase --include=systemd,systemd-sysv,dbus,man-db bookworm "$work/root"
ip netns add "$net"
ip -n "$net" link add bridge up type bridge
for n in 1 2 3; do
    ip netns add "$net-$n"
    ip -n "$net" link add "port$n" up master bridge type veth peer name eth0 netns "$net-$n"
    ip -n "$net-$n" address add "192.0.2.$n/24" dev eth0
    ip -n "$net-$n" link set lo up
    ip -n "$net-$n" link set eth0 up
    ip -n "$net-$n" route add default dev eth0
    cp -a "$work/root" "$work/$n"
    echo "node$n" >"$work/$n/etc/hostname"
    cp "$package" "$work/$n/"
    boot "$n" >"$work/console-$n.log" 2>&1 &
    nspawn[$n]=$!
    within 60 has_booted "$n"
    documented "Install the package" | on "$n"
done

created=$(documented "Create the cluster" | on 1)
token=$(grep -o 'sj1\.[^ ]*' <<<"$created" | head -n 1)
secret=$(grep -o 'operator claim [^ ]*' <<<"$created" | cut -d' ' -f3)
for n in 2 3; do
    documented "Join the other nodes" | sed "s|TOKEN|$token|" | on "$n"
done
documented "Become the first operator" | sed "s|SECRET|$secret|; s|ADDRESS|192.0.2.1:7400|" | on 1
within 120 is_healthy
documented "Send a message" | on 1

# Installing the package again leaves the node running, as an upgrade does.
on 2 <<'END'
pid=$(systemctl show -P MainPID synod)
dpkg --install ./synod_*.deb
test "$(systemctl show -P MainPID synod)" = "$pid"
systemctl restart synod
man -w synod synod-node-drain
END
within 120 is_healthy
on 3 <<'END'
dpkg --purge synod
test -z "$(ls /proc/*/exe -l 2>/dev/null | grep synod)"
test -s /etc/synod/node.key -a -d /var/lib/synod/journal
END
on 1 <<<'synod history test-bob | grep Hello'
echo "the package works"
