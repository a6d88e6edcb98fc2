#!/usr/bin/env bash
# Runs a command against a single-node Kubernetes cluster, for testing the chart on machines where kind cannot run:
#   deploy/helm/cluster.sh bash -c 'helm install quorate deploy/helm/quorate && kubectl rollout status statefulset/quorate'
# Without a command, it runs scenarios.sh: an upgrade while one pod is down, a backup and a restore.
# The cluster runs in isolated namespaces without network access, and is removed when the command exits. Requires root,
# cgroup v1, iproute2, nftables, openssl, and podman with a Quorate image. Also requires containerd, runc and
# containernetworking-plugins from Debian, and these conda-forge packages on PATH: kubernetes-server, kubernetes-node,
# kubernetes-client, kubernetes-helm, etcd and coredns.
#
# IMAGE=name     use this image instead of quorate:latest. It is imported with two tags: the chart's appVersion and `next`
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

if [ -z "${CLUSTER_DIR:-}" ]; then
  [ -d /sys/fs/cgroup/memory ] || { echo "this script requires cgroup v1" >&2; exit 1; }
  for program in podman containerd runc nft helm kubectl kube-apiserver kubelet etcd coredns; do
    command -v "$program" >/dev/null || { echo "$program not found on PATH" >&2; exit 1; }
  done
  CLUSTER_DIR=$(mktemp -d)
  export CLUSTER_DIR
  groups=()
  trap 'for _ in $(seq 600); do grep --quiet . "${groups[0]}/cgroup.procs" || break; sleep 0.1; done
    find "${groups[@]}" -depth -type d -exec rmdir {} +
    rm -r "$CLUSTER_DIR"' EXIT
  # Create a child of each of this shell's cgroups, to hold the containers' cgroups.
  for controller in /sys/fs/cgroup/*/; do
    name=$(basename "$controller")
    [ "$name" = unified ] && continue
    parent=$controller$(sed -n "s/^[0-9]*:\(name=\)\?$name://p" /proc/self/cgroup)
    group=$parent/$(basename "$CLUSTER_DIR")
    mkdir "$group" && groups+=("$group")
    [ "$name" = cpuset ] && for file in cpuset.cpus cpuset.mems; do cat "$parent/$file" >"$group/$file"; done
  done
  podman build --quiet --tag localhost/pause - >/dev/null <<END
FROM ${IMAGE:-quorate:latest}
ENTRYPOINT ["sleep", "infinity"]
END
  podman save --quiet --multi-image-archive --output "$CLUSTER_DIR/images.tar" "${IMAGE:-quorate:latest}" localhost/pause
  podman rmi localhost/pause >/dev/null
  (
    for group in "${groups[@]}"; do echo "$BASHPID" >"$group/cgroup.procs"; done
    exec unshare --mount --net --pid --cgroup --uts --ipc --fork --kill-child --mount-proc "$0" "$@"
  )
  exit
fi

cd "$CLUSTER_DIR"
address=10.77.0.1 pods=10.77.1.0/24 services=10.77.2.0/24
mount --make-rshared /
mkdir cgroup cni log
for controller in /sys/fs/cgroup/*/; do
  name=$(basename "$controller")
  [ "$name" = unified ] && continue
  mkdir "cgroup/$name"
  [ "$name" = systemd ] && options=none,name=systemd || options=$name
  mount -t cgroup -o "$options" cgroup "cgroup/$name"
done
mount --rbind cgroup /sys/fs/cgroup
mount -t tmpfs none /run
hostname node
ip link set lo up
ip link add node up type veth peer name nowhere
ip link set nowhere up
ip address add "$address/24" dev node
ip route add default dev node

cat >cni/pods.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "isGateway": true, "hairpinMode": true,
  "ipam": {"type": "host-local", "dataDir": "/run/cni", "ranges": [[{"subnet": "$pods"}]], "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
cat >containerd.toml <<END
version = 2
root = "$CLUSTER_DIR/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:latest"
restrict_oom_score_adj = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$CLUSTER_DIR/cni"}
END
cat >kubeconfig <<END
apiVersion: v1
kind: Config
current-context: here
contexts: [{name: here, context: {cluster: here, user: admin}}]
clusters: [{name: here, cluster: {server: "https://$address:6443", insecure-skip-tls-verify: true}}]
users: [{name: admin, user: {token: admin}}]
END
cat >kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupsPerQOS: false
enforceNodeAllocatable: []
failCgroupV1: false
failSwapOn: false
clusterDomain: cluster.local
clusterDNS: [$address]
resolvConf: ""
evictionHard: {nodefs.available: 1%, imagefs.available: 1%}
imageGCHighThresholdPercent: 100
END
cat >proxy.yaml <<END
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: nftables
clusterCIDR: $pods
clientConnection: {kubeconfig: kubeconfig}
conntrack: {maxPerCore: 0, min: 0, tcpEstablishedTimeout: 0s, tcpCloseWaitTimeout: 0s}
END
printf '.:53 {\n bind %s\n errors\n kubernetes cluster.local {\n kubeconfig kubeconfig here\n }\n}\n' "$address" >Corefile
chmod 600 kubeconfig
echo admin,admin,admin,system:masters >tokens
openssl genrsa -out key 2048 2>/dev/null
start() { "$@" >"log/$1" 2>&1 & }
# wait_until WHAT COMMAND...: retries the command until it succeeds. Fails after five minutes.
wait_until() {
  local deadline=$((SECONDS + 300))
  until timeout 60 "${@:2}" >/dev/null 2>&1; do
    ((SECONDS < deadline)) || { tail log/* >&2; echo "timed out waiting until $1" >&2; exit 1; }
    sleep 0.5
  done
}
export KUBECONFIG=$CLUSTER_DIR/kubeconfig
start containerd --config containerd.toml
start etcd --data-dir etcd
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address "$address" --cert-dir api --token-auth-file tokens \
  --authorization-mode RBAC --service-cluster-ip-range "$services" --service-account-issuer https://kubernetes.default.svc \
  --service-account-key-file key --service-account-signing-key-file key --kubelet-preferred-address-types InternalIP
wait_until "the API server is ready" kubectl get --raw /readyz
start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --service-account-private-key-file key
start kube-scheduler --kubeconfig kubeconfig --leader-elect=false
start kubelet --config kubelet.yaml --kubeconfig kubeconfig --root-dir "$CLUSTER_DIR/kubelet" --node-ip "$address"
start kube-proxy --config proxy.yaml
start coredns -conf Corefile
ctr --namespace k8s.io images import images.tar >/dev/null
image=$(ctr --namespace k8s.io images list --quiet | grep --invert-match --regexp pause --regexp ^sha256 | head -1)
for tag in "$(sed -n 's/^appVersion: //p' "$here/quorate/Chart.yaml")" next; do
  ctr --namespace k8s.io images tag --force "$image" "docker.io/library/quorate:$tag" >/dev/null
done
for volume in 1 2 3 4 5 6; do
  mkdir -p "volumes/$volume/lost+found" # mimic a freshly formatted disk
  kubectl create -f - >/dev/null <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$volume}
spec:
  capacity: {storage: 20Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $CLUSTER_DIR/volumes/$volume}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node]}]}]}
END
done
wait_until "the node is ready" kubectl wait --for condition=Ready node/node
echo "Kubernetes is ready; its logs are in $CLUSTER_DIR/log" >&2
cd "$here/../.."
"${@:-$here/scenarios.sh}"
