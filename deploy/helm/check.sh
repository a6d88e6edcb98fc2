#!/usr/bin/env bash
# Checks the chart with `helm lint` and the Kubernetes schemas, then bootstraps three members from the rendered configuration.
# Also runs ../container/commands.py, which has the same requirements.
# Requires helm, python3 with venv, and a package index for pip. Starting the members also requires root and iproute2.
#
# QUORATED=path     use this server instead of target/debug/quorated; `quorate` must be in the same directory
set -euo pipefail
cd "$(dirname "$0")"
quorated=$(realpath "${QUORATED:-${CARGO_TARGET_DIR:-../../target}/debug/quorated}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
helm lint --strict quorate
helm template quorate quorate --namespace default --values - >"$work/plain.yaml" <<END
settings: {cluster_name: named, disk_reserve_mb: 1, http_tls: off, client_tls: off, request_bytes: 8388608, http_hosts: [a.example, b.example]}
END
test "$(grep --count 'scheme: HTTP}' "$work/plain.yaml")" = 3
# rejects VALUE TEXT: the chart must reject the value with this text.
rejects() { [[ $(helm template quorate quorate --set "$1" 2>&1 >/dev/null) == *"$2"* ]] || { echo "accepted $1"; exit 1; }; }
rejects settings.member_id=1 'the chart sets this key'
rejects tlssecret=tls tlssecret
rejects backup.enable=true enable
rejects networkPolicy.enabled=false settings.peer_tls
helm template quorate quorate --set networkPolicy.enabled=false,settings.peer_tls=off >/dev/null
# A flag would override the variable.
[[ $(helm template quorate quorate --set 'extraEnv[0].name=QUORATE_PEER_TLS,extraEnv[0].value=required') != *--peer-tls=off* ]]
rejects 'members={1}' allowFewerThanThree
rejects backup.enabled=true,backup.keep=1month backup.keep
helm template quorate quorate --set backup.keep=1month >/dev/null
helm template quorate quorate --set backup.enabled=true,backup.keep= >/dev/null
rejects 'backup.enabled=true,backup.encryptTo={AGE-SECRET-KEY-1}' backup.encryptTo
key=age1$(printf 'q%.0s' {1..58})
encrypted=$(helm template quorate quorate --set "backup.enabled=true,backup.encryptTo={$key,$key}" \
  --set restore.from=/backup/main,restore.keySecret=keys)
[[ $encrypted == *", --encrypt-to, \"$key\", --encrypt-to, \"$key\"]"* ]]
# Only the job gets the private keys.
test "$(grep --count 'secretName: "keys"' <<<"$encrypted")" = 1
# The members and the job start without the admin's Secret.
test "$(helm template quorate quorate --set adminSecret=admin | grep --count 'secretName: "admin".*optional: true')" = 2
rejects sync.source=East source
rejects sync.enabled=true,settings.client_tls=required sync.tlsSecret
helm template quorate quorate --set sync.enabled=true,sync.tlsSecret=client,sync.selector=a=b >"$work/sync.yaml"
grep --quiet '^kind: ClusterRole$' "$work/sync.yaml"
[[ $(helm template quorate quorate --set 'sync.enabled=true,sync.namespaces={shop,pay}' | tee --append "$work/sync.yaml") != *ClusterRole* ]]
rejects zookeeper=true,zookeeperSync.enabled=true zookeeperSync.namespace
rejects zookeeperSync.enabled=true,zookeeperSync.namespace=legacy zookeeper=true
[[ $(helm template quorate quorate --set zookeeper=true,zookeeperSync.enabled=true,zookeeperSync.namespace=legacy |
  tee --append "$work/sync.yaml") == *'"zookeeper","sync","/services","--namespace=legacy"'* ]]
./job-test.sh
long=$(printf 'a%.0s' {1..53})
helm template "$long" quorate --set zookeeper=true --set 'members={1,4,3}' --set storage.className=fast --set tlsSecret=certificates \
  --set tlsClientCa=clients-ca.pem --set settings.peer_tls=required --set settings.dns_listen=0.0.0.0:5300 \
  --set settings.http_tls=required --set 'imagePullSecrets={registry}' --set backup.enabled=true --set backup.tlsSecret=client \
  --set backup.envSecret=s3 --set restore.from=/backup/main --set restore.at=7 --set 'extraEnv[0].name=A' \
  --set 'extraVolumes[0].name=a' --set 'networkPolicy.clientsFrom[0].podSelector.matchLabels.a=b' >"$work/other.yaml"
# The members, the backup and the job.
test "$(grep --count 'name: "registry"' "$work/other.yaml")" = 3
test "$(sed -n 's/^  serviceName: //p' "$work/other.yaml" | wc -L)" -le 63
# Settings restart the pods, and scaling does not. An upgrade renders what an install does.
pod() { helm template quorate quorate --show-only templates/statefulset.yaml "$@" | sed -n '/^  template:/,$p'; }
test "$(pod)" != "$(pod --set tlsClientCa=clients-ca.pem)"
test "$(pod)" = "$(pod --set replicas=5 --is-upgrade)"

python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check kubernetes-validate==1.35.0
"$work/venv/bin/kubernetes-validate" --strict "$work/plain.yaml" "$work/other.yaml" "$work/sync.yaml"

if ! unshare --mount --net true 2>/dev/null; then
  echo "skipped: starting the chart's members, which needs namespaces" | tee --append "${CHECK_OMISSIONS:-/dev/null}"
  exit 0
fi
"$work/venv/bin/python" ../container/commands.py "$(dirname "$quorated")"
"$work/venv/bin/python" - "$work" <<'PY'
import shlex
import sys
from pathlib import Path

import yaml

work = Path(sys.argv[1])
objects = {document["kind"]: document for document in yaml.safe_load_all((work / "plain.yaml").read_text())}
(work / "etc/quorate").mkdir(parents=True)
for name, text in objects["ConfigMap"]["data"].items():
    (work / "etc/quorate" / name).write_text(text)
container = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"][0]
variables = [f"{variable['name']}={variable['value']}" for variable in container["env"] if "value" in variable]
(work / "pod").write_text(shlex.join(["env", *variables, *container["command"], *container["args"]]))
PY
# shellcheck disable=SC2016  # the inner shell expands these variables
PATH=$(dirname "$quorated"):$PATH unshare --mount --net --pid --fork --kill-child bash -euo pipefail -c '
  cd "$1"
  ip link set lo up
  mount --bind etc /etc
  for pod in 0 1 2; do
    echo "127.0.1.$pod quorate-$pod.quorate-members.default.svc.cluster.local" >>etc/hosts
    sed "s|0\.0\.0\.0|127.0.1.$pod|g; s|/var/lib/quorate|$PWD/$pod|g" pod | POD_NAME=quorate-$pod bash 2>"$pod.log" &
  done
  check=(quorate --endpoints unix:0/data/admin.sock cluster check)
  until "${check[@]}" >/dev/null 2>&1 || ((SECONDS >= 60)); do sleep 0.1; done
  "${check[@]}" || { tail ./*.log; exit 1; }
  [[ $(quorate --endpoints 127.0.1.1:7400 create /anonymous 2>&1) == *denied* ]]
' bash "$work"
