#!/bin/bash
# Tests the Helm chart in a temporary Kubernetes cluster: `deploy/helm/try.sh IMAGE.tar`. If a
# command follows the archive (`… IMAGE.tar bash`), it runs instead of the tests, with kubectl and
# helm set up.
#
# IMAGE.tar is the image of deploy/container/Containerfile, from `podman save` or `docker save`.
# Needs Linux, root, etcd, kube-apiserver, kube-controller-manager, kube-scheduler, kubelet,
# kube-proxy (1.33 or later), kubectl, helm, coredns, containerd, runc, nft, openssl, a static
# busybox, and the CNI plugins in CNI_BIN. Everything runs in separate namespaces, so the host's
# network is not touched.
set -Eeuo pipefail
here=$(dirname "$(readlink -f "$0")")
archive=$(readlink -f "${1:?names the archive of an image}")
shift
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

# within SECONDS COMMAND …: retries the command until it succeeds.
within() {
    local end=$((SECONDS + $1))
    shift
    until "$@" >"$work/log/within" 2>&1; do
        if [ "$SECONDS" -ge "$end" ]; then
            echo "timed out: $*" >&2
            cat "$work/log/within" >&2
            return 1
        fi
        sleep 1
    done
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
        kubernetes cluster.local {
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

# admit TOKEN: stores the join token for pods with an empty volume.
admit() {
    kubectl create secret generic synod-join --from-literal=token="$1" --dry-run=client -o yaml | kubectl apply -f -
}

# upgrade OPTION …: changes the chart's values and waits for the rollout.
upgrade() {
    helm upgrade synod "$here/synod" --reset-then-reuse-values "$@" >/dev/null
    kubectl rollout status statefulset/synod --timeout=300s | tail -n 1
}

# Runs the arguments in the client pod. $AT holds the flags that reach the cluster through the
# service.
user() {
    kubectl exec -i user -- env AT="--addr synod:7400 --ca /tmp/ca.pem --token-file /tmp/anna" sh -ec "$1"
}

# Checks that every sent message is stored once and in order, also when reading from a single node.
check_history() {
    user 'synod history ben --limit 10000 $AT' | awk '{print $NF}' | diff - <(seq "$(user 'cat /tmp/sent')")
}

install() {
    kubectl create secret generic synod-keys --from-literal=node.key="$(head -c 24 /dev/urandom | base64)" \
        --from-literal=backup.key="$(head -c 24 /dev/urandom | base64)"
    helm install synod "$here/synod" --set resources.requests.cpu=100m >/dev/null
    within 120 eval "kubectl logs synod-0 | grep -q sc1"
    admit "$(kubectl logs synod-0 | grep -o 'sj1\.[^ ]*')"
    on synod operator claim "$(kubectl logs synod-0 | grep -o 'sc1\.[^ ]*')" --name you --addr 127.0.0.1:7400 \
        --ca /var/lib/synod/identity/ca.pem --ctx synod
    kubectl rollout status statefulset/synod --timeout=300s | tail -n 1
    within 60 on synod health
    on synod settings set open_registration=true >/dev/null
    kubectl run user --image="synod:$version" --command -- sleep 1000000
    kubectl wait --for=condition=Ready --timeout=60s pod/user
    on synod cert ca | user 'cat >/tmp/ca.pem'
    echo "a long password" | user 'read -r word; for who in anna ben; do echo "$word" | synod register $who ${AT% --token*}; done
        echo "$word" | synod login anna $AT'
}

restarts() {
    user '{ n=0; until [ -e /tmp/enough ]; do n=$((n + 1)); echo $n; sleep 0.02; done; echo $n >/tmp/sent; } | synod chat ben $AT' &
    local sending=$!
    kubectl rollout restart statefulset/synod
    kubectl rollout status statefulset/synod --timeout=300s | tail -n 1
    kubectl delete pod synod-1
    kubectl rollout status statefulset/synod --timeout=300s | tail -n 1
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
    kubectl rollout status statefulset/synod --timeout=300s | tail -n 1
    check_history
    echo "one pod at a time may be evicted"
}

sizes() {
    admit "$(on synod node join-token)"
    upgrade --set replicas=4
    on synod node decommission 4 --wait
    upgrade --set replicas=3
    within 60 on synod health
    check_history
    echo "a fourth node joined and was decommissioned"
}

network
control_plane
node
disks 4
if [ $# -gt 0 ]; then
    "$@"
    exit
fi
install
restarts
evictions
sizes
