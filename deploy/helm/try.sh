#!/bin/bash
# Tests the Helm chart in a temporary Kubernetes cluster, with the commands of deploy/README.md.
#
#   deploy/helm/try.sh [IMAGE.tar [COMMAND …]]
#
# IMAGE.tar is from `podman save` or `docker save`; by default, the one that deploy/container/try.sh
# made. A command, such as `bash`, runs instead of the tests, with kubectl and helm set up.
#
# Needs Linux, root, etcd, kube-apiserver, kube-controller-manager, kube-scheduler, kubelet,
# kube-proxy (1.33 or later), kubectl, helm, coredns, containerd, runc, nft, openssl, a static
# busybox, and the CNI plugins in CNI_BIN. Everything runs in separate namespaces, so the host's
# network is not touched.
set -Eeuo pipefail
here=$(dirname "$(readlink -f "$0")")
archive=$(readlink -e "${1:-$here/../../target/deploy/image.tar}")
shift || true
. "$here/../documented.sh"
export CNI_BIN=${CNI_BIN:-/usr/lib/cni}

for program in etcd kube-{apiserver,controller-manager,scheduler,proxy} kubelet kubectl helm coredns containerd runc nft openssl busybox; do
    command -v "$program" >/dev/null || { echo "$program is required but not in PATH" >&2 && exit 2; }
done

if [ -z "${SYNOD_TRY:-}" ]; then
    SYNOD_TRY=$(mktemp -d)
    export SYNOD_TRY
    # All processes, mounts and interfaces in the namespaces go away when their first process exits.
    unshare --mount --net --uts --ipc --pid --fork --kill-child --mount-proc "$0" "$archive" "$@" && code=0 || code=$?
    for container in $(find "$SYNOD_TRY"/state/*.task/k8s.io -mindepth 1 -maxdepth 1 -printf '%f\n' 2>/dev/null) k8s.io; do
        find /sys/fs/cgroup -depth -type d -name "$container" -exec rmdir {} + 2>/dev/null || true
    done
    rm -rf "$SYNOD_TRY"
    exit "$code"
fi

trap 'exit 130' INT TERM
trap 'echo "failed: $BASH_COMMAND" >&2; kubectl get pods >&2' ERR
work=$SYNOD_TRY
version=$(sed -n 's/^appVersion: //p' "$here/synod/Chart.yaml")
address=10.244.0.1
export KUBECONFIG=$work/config HELM_CACHE_HOME=$work/helm HELM_CONFIG_HOME=$work/helm HELM_DATA_HOME=$work/helm
mkdir -p "$work"/{log,cni}

# run NAME [OPTION …]: starts a program in the background.
run() {
    "$@" >"$work/log/$1" 2>&1 &
}

network() {
    # Files that these programs write outside the work directory disappear with these mounts.
    for place in /run /var/lib /var/log; do mount -t tmpfs tmpfs "$place"; done
    ip link set lo up
    # Without a fixed address, the bridge changes it whenever a pod starts or stops, and packets are
    # lost.
    ip link add cni0 address 02:00:00:00:00:01 type bridge
    ip addr add "$address/24" dev cni0
    ip link set cni0 up
    ip route add default dev cni0
    echo 1 >/proc/sys/net/ipv4/ip_forward
    hostname synod-try
    cat >"$work/cni/10-bridge.conflist" <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [
  {"type": "bridge", "bridge": "cni0", "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24",
    "rangeStart": "10.244.0.10", "dataDir": "$work/ipam", "routes": [{"dst": "0.0.0.0/0", "gw": "$address"}]}}]}
END
}

control_plane() {
    openssl genrsa -out "$work/key" 2048 2>/dev/null
    echo "try,admin,admin,system:masters" >"$work/tokens"
    cat >"$KUBECONFIG" <<END
{"apiVersion": "v1", "kind": "Config", "current-context": "try",
 "clusters": [{"name": "try", "cluster": {"server": "https://$address:6443", "insecure-skip-tls-verify": true}}],
 "contexts": [{"name": "try", "context": {"cluster": "try", "user": "admin"}}], "users": [{"name": "admin", "user": {"token": "try"}}]}
END
    run etcd --data-dir "$work/etcd" --unsafe-no-fsync
    run kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$address" --cert-dir "$work/certificates" \
        --service-cluster-ip-range 10.96.0.0/16 --token-auth-file "$work/tokens" --kubelet-preferred-address-types InternalIP \
        --service-account-issuer https://try --service-account-key-file "$work/key" --service-account-signing-key-file "$work/key"
    within 60 kubectl get --raw /readyz
    run kube-controller-manager --kubeconfig "$KUBECONFIG" --service-account-private-key-file "$work/key" --leader-elect=false
    run kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false
    echo "cluster.local:53 {
        bind $address
        # As in most clusters, so a restarted pod is found up to 30 s late.
        cache 30
        kubernetes cluster.local {
            ttl 30
            kubeconfig $KUBECONFIG try
        }
    }" >"$work/names"
    run coredns -conf "$work/names"
}

# Starts a Kubernetes node: the kubelet, and containerd with a sleeping busybox as the sandbox
# image.
node() {
    mkdir -p "$work/pause/bin"
    cp "$(command -v busybox)" "$work/pause/bin/sleep"
    tar -C "$work/pause" -cf "$work/pause/layer.tar" bin
    printf '{"architecture":"%s","os":"linux","config":{"Cmd":["/bin/sleep","1000000"]},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
        "$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')" "$(sha256sum "$work/pause/layer.tar" | cut -d ' ' -f 1)" >"$work/pause/config.json"
    echo '[{"Config":"config.json","RepoTags":["localhost/pause:1"],"Layers":["layer.tar"]}]' >"$work/pause/manifest.json"
    cat >"$work/containerd.toml" <<END
version = 2
root = "$work/containerd"
state = "$work/state"
[grpc]
address = "$work/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
cni = { bin_dir = "$CNI_BIN", conf_dir = "$work/cni" }
END
    run containerd --config "$work/containerd.toml"
    images() { ctr --address "$work/containerd.sock" --namespace k8s.io images "$@"; }
    within 30 images ls
    tar -C "$work/pause" -c manifest.json config.json layer.tar | images import - >/dev/null
    images import "$archive" | sed -n 's/^unpacking \([^ ]*\) .*/\1/p' >"$work/image"
    images tag "$(cat "$work/image")" "docker.io/library/synod:$version" >/dev/null

    # The kubelet would otherwise change these for the whole host.
    for setting in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
        cat "/proc/sys/$setting" >"$work/$(basename "$setting")"
        mount --bind "$work/$(basename "$setting")" "/proc/sys/$setting"
    done
    cat >"$work/kubelet" <<END
{"apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "containerRuntimeEndpoint": "unix://$work/containerd.sock",
 "authentication": {"anonymous": {"enabled": true}, "webhook": {"enabled": false}}, "authorization": {"mode": "AlwaysAllow"},
 "cgroupDriver": "cgroupfs", "cgroupsPerQOS": false, "enforceNodeAllocatable": [], "failSwapOn": false,
 "clusterDNS": ["$address"], "clusterDomain": "cluster.local", "resolvConf": "/dev/null",
 "evictionHard": {"memory.available": "100Mi"}, "imageGCHighThresholdPercent": 100}
END
    run kubelet --config "$work/kubelet" --kubeconfig "$KUBECONFIG" --root-dir "$work/pods" --cert-dir "$work/certificates" --node-ip "$address"
    echo '{"apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "kind": "KubeProxyConfiguration", "mode": "nftables", "conntrack": {"maxPerCore": 0},
        "clientConnection": {"kubeconfig": "'"$KUBECONFIG"'"}, "clusterCIDR": "10.244.0.0/24"}' >"$work/proxy"
    run kube-proxy --config "$work/proxy"
    within 60 kubectl wait --for=condition=Ready --timeout=1s "node/synod-try"
}

# disks COUNT: creates persistent volumes for COUNT pods.
disks() {
    for at in $(seq "$1"); do
        mkdir -p "$work/disks/$at"
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: "disk-$at"}
spec:
  capacity: {storage: 20Gi}
  accessModes: [ReadWriteOnce]
  local: {path: "$work/disks/$at"}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [synod-try]}]}]}}
END
    done | kubectl apply -f - >/dev/null
}

# on COMMAND …: runs the command in pod 0, which has the operator's credentials.
on() {
    kubectl exec synod-0 -- "$@"
}

# follow HEADING [BLOCK [EDIT]]: runs a code block of the README line by line, each until it succeeds. TOKEN and SECRET
# are the last ones that were printed. N and DIR are $node_id and $backup_dir.
follow() {
    local line
    while read -r line <&3; do
        line=$(sed "s|REGISTRY/synod|synod --values $work/values.yaml|; s|deploy/helm|$here|; s|NEW-NAME|restored|
            s|TOKEN|$(printed sj1)|; s|SECRET|$(printed sc1)|; s|\bN\b|${node_id:-}|; s|DIR|${backup_dir:-}|" <<<"$line")
        [[ $line != "kubectl logs"* ]] || line="kubectl logs synod-0 | grep -B99 sc1"
        within 120 eval "$line" | tee -a "$work/printed" >/dev/null
    done 3< <(documented "$@")
}

printed() { sed -n "s/.*\($1\.[^ ]*\).*/\1/p" "$work/printed" | tail -n 1; }

rolled_out() {
    kubectl rollout status statefulset/synod --timeout=400s | tail -n 1
    within 90 on synod health >/dev/null
}

# Runs the arguments in the client pod. $AT holds the flags that reach the cluster through the
# service.
user() {
    kubectl exec -i user -- env AT="--addr synod:7400 --ca /tmp/ca.pem --token-file /tmp/anna" sh -ec "$1"
}

trust() { on synod cert ca | user 'cat >/tmp/ca.pem'; }

# Checks that every sent message is stored once and in order, also when reading from a single node.
# It compares inside the pod, because on a busy machine `kubectl exec` can drop a part of a long output without an error.
check_history() {
    user 'seq "$(cat /tmp/sent)" >/tmp/expected
        synod history ben --limit 10000 $AT | sed "s/.* //" | diff - /tmp/expected'
}

install_chart() {
    cat >"$work/values.yaml" <<END
resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {memory: 256Mi}}
zones: [a, b, c, a]
extraVolumes: [{name: backup, hostPath: {path: "$work/backup"}}]
extraVolumeMounts: [{name: backup, mountPath: /backup}]
$(documented "Configure the nodes" | sed 's|/var/lib/synod/backups|/backup|')
END
    install -d -m 0777 "$work/backup"
    follow "Install with Helm"
    rolled_out
    on synod node ls | grep -q ' c '
    on synod settings set open_registration=true >/dev/null
    kubectl run user --image="synod:$version" --command -- sleep 1000000
    kubectl wait --for=condition=Ready --timeout=60s pod/user
    trust
    echo "a long password" | user 'read -r word; for who in anna ben; do echo "$word" | synod register $who ${AT% --token*}; done
        echo "$word" | synod login anna $AT'
}

restarts() {
    user '{ n=0; until [ -e /tmp/enough ]; do n=$((n + 1)); echo $n; sleep 0.02; done; echo $n >/tmp/sent; } | synod chat ben $AT' &
    local sending=$!
    # A node that loses its quorum logs that, even if the client's retries hide it.
    for pod in 0 1 2; do
        { while [ ! -e "$work/rolled" ]; do kubectl logs --follow "synod-$pod" || true; sleep 1; done; } >"$work/log/synod-$pod" 2>&1 &
    done
    kubectl rollout restart statefulset/synod
    rolled_out
    kubectl delete pod synod-1
    rolled_out
    touch "$work/rolled"
    if grep "quorum lost" "$work"/log/synod-?; then return 1; fi
    user 'touch /tmp/enough'
    wait "$sending"
    check_history
    echo "none of $(user 'cat /tmp/sent') messages was lost, duplicated or refused while all pods were restarted and one deleted"
}

evictions() {
    if kubectl drain synod-try --pod-selector app.kubernetes.io/name=synod --delete-emptydir-data --timeout=20s 2>/dev/null; then
        echo "more than one pod was evicted" >&2
        return 1
    fi
    [ "$(kubectl get statefulset synod -o jsonpath='{.status.readyReplicas}')" = 2 ]
    kubectl uncordon synod-try
    rolled_out
    check_history
    echo "one pod at a time may be evicted"
}

sizes() {
    follow "Scale up" 1 's/replicas=5/replicas=4/'
    rolled_out
    follow "Scale down" 1 's/decommission 5/decommission 4/; s/replicas=4/replicas=3/; s/synod-4/synod-3/'
    rolled_out
    check_history
    echo "a fourth node joined and was decommissioned"
}

# The secret still has a token with one use left.
lost_volume() {
    node_id=$(on synod node ls | awk '/ synod-2\./ { print $1 }')
    follow "Replace a lost persistent volume" 1
    within 120 eval "kubectl logs synod-2 | grep -q 'synod node replace $node_id'"
    follow "Replace a lost persistent volume" 2
    rolled_out
    kubectl delete pod synod-1
    check_history
    rolled_out
    echo "a pod with a new volume was refused, and then replaced its node"
}

recovery() {
    follow "Enter maintenance"
    follow "Recover from one pod"
    follow "Leave maintenance"
    follow "Scale up" 1 '/^helm/d'
    rolled_out
    check_history
    echo "the cluster was recovered from one pod"
}

restore() {
    on synod backup now >/dev/null
    backup_dir=/backup/$(ls -t "$work/backup" | head -n 1)
    follow "Verify a backup"
    kubectl delete pvc --all --wait=false
    follow "Enter maintenance"
    follow "Restore a backup"
    follow "Leave maintenance"
    follow "Install with Helm" 1 '/operator claim/!d; s/--name you/--name again/'
    rolled_out
    trust
    check_history
    echo "a backup was verified and restored"
}

network
control_plane
node
disks 10
cd "$work"
touch printed
if [ $# -gt 0 ]; then
    "$@"
    exit
fi
install_chart
restarts
evictions
sizes
lost_volume
recovery
restore
