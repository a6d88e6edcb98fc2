#!/usr/bin/env bash
# Checks the chart with `helm lint` and the Kubernetes schemas, then bootstraps three members from the rendered configuration.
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
settings: {cluster_name: named, http_tls: off, client_tls: off, request_bytes: 8388608, http_hosts: [a.example, b.example]}
END
test "$(grep --count 'scheme: HTTP}' "$work/plain.yaml")" = 3
# Without a cluster to look at, the chart cannot know that a rolling update is safe.
grep --quiet 'type: OnDelete' "$work/plain.yaml"
(helm template quorate quorate --set settings.member_id=1 2>&1 || true) | grep --quiet 'settings.member_id: the chart sets this key'
helm template other quorate --set zookeeper=true --set 'members={1,4,3}' --set storage.className=fast --set tlsSecret=certificates \
  --set tlsClientCa=clients-ca.pem --set settings.peer_tls=required \
  --set settings.http_tls=required --set 'imagePullSecrets={registry}' --set backup.enabled=true --set backup.tlsSecret=client \
  --set backup.envSecret=s3 --set restore.from=s3://bucket/prefix --set restore.at=7 >"$work/other.yaml"
test "$(grep --count 'join = true' "$work/other.yaml")" = 1
# The members, the backup and three restore jobs.
test "$(grep --count 'name: "registry"' "$work/other.yaml")" = 5
# Members trust another CA for clients only after a restart.
settings_hash() { helm template quorate quorate --set tlsSecret=certificates "$@" | grep quorate/settings; }
test "$(settings_hash)" != "$(settings_hash --set tlsClientCa=clients-ca.pem)"

python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check kubernetes-validate==1.35.0
"$work/venv/bin/kubernetes-validate" --strict "$work/plain.yaml" "$work/other.yaml"

if ! unshare --mount --net true 2>/dev/null; then
  echo "namespaces are unavailable: skipped starting the members"
  exit 0
fi
"$work/venv/bin/python" - "$work" <<'PY'
import sys

import yaml

with open(f"{sys.argv[1]}/plain.yaml", encoding="utf-8") as file:
    maps = [document for document in yaml.safe_load_all(file) if document["kind"] == "ConfigMap"]
for name, text in maps[0]["data"].items():
    with open(f"{sys.argv[1]}/{name}", "w", encoding="utf-8") as file:
        file.write(text)
PY
# shellcheck disable=SC2016  # the inner shell expands these variables
unshare --mount --net --pid --fork --kill-child bash -euo pipefail -c '
  work=$1 quorated=$2
  ip link set lo up
  for pod in 0 1 2; do
    echo "127.0.1.$pod quorate-$pod.quorate-members.default.svc.cluster.local"
  done >"$work/hosts"
  mount --bind "$work/hosts" /etc/hosts
  for pod in 0 1 2; do
    "$quorated" serve --config "$work/quorate-$pod.toml" --data-dir "$work/$pod" --disk-reserve-mb 1 \
      --client-listen "127.0.1.$pod:7400" --peer-listen "127.0.1.$pod:7401" --http-listen "127.0.1.$pod:7480" 2>"$work/$pod.log" &
  done
  check=("$(dirname "$quorated")/quorate" --endpoints "unix:$work/0/admin.sock" cluster check)
  until "${check[@]}" >/dev/null 2>&1 || ((SECONDS >= 60)); do sleep 0.1; done
  "${check[@]}" || { tail "$work"/*.log; exit 1; }
' bash "$work" "$quorated"
