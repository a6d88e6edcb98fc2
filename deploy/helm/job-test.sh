#!/usr/bin/env bash
# Tests the decisions of the chart's job without Kubernetes. A directory stands in for the volume of its only pod.
set -euo pipefail
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/volume"

# These replace the job's functions that need a cluster.
cat >"$work/stubs" <<'END'
read_statefulset() { :; }
read_pods() { via=$NAME-0 state[$NAME-0]=ready is_updated[$NAME-0]=true; }
kubectl() { :; }
admin() { :; }
sleep() { :; }
reaches_peer_port() { [[ ${IGNORES_POLICIES:-} ]]; }
in_pod() { "${@:2}"; }
stage_restore() { echo "staged"; mkdir "$restore.new"; }
restart() { rmdir "$restore.new" && mv "$restore.pending" "$restore.done"; }
authorize_backup() { ((++attempts > 1)) && echo "authorized"; }
attempts=0
END
sed "s|/var/lib/quorate|$work/volume|g; s|/dev/termination-log|/dev/null|; /^repeat read_statefulset/i . '$work/stubs'" \
  quorate/scripts/job.sh >"$work/job"

# job VALUES: runs the job with the variables that these values render.
job() {
  local variables
  mapfile -t variables < <(helm template quorate quorate --show-only templates/job.yaml --set "replicas=1,allowFewerThanThree=true,$1" |
    sed -nE 's/^ *- \{name: ([A-Z_]+), value: "?([^"]*)"?\}$/\1=\2/p')
  env "${variables[@]}" QUORATE_DATA_DIR="$work/volume/data" START=true TIMEOUT=60 bash "$work/job"
}
# restores COUNT VALUES: the job must succeed, and restore this many times.
restores() {
  job "restore.from=/backup/main,$2" >"$work/log"
  [[ $(grep --count staged "$work/log") == "$1" ]] || { echo "expected $1 restores with $2"; exit 1; }
}

restores 1 restore.id=1,restore.at=7,restore.claim=other
restores 0 restore.id=1,restore.at=7,restore.claim=other
restores 0 restore.at=7,restore.claim=other
restores 0 restore.id=1,restore.claim=other
restores 0 restore.id=1,restore.at=7
restores 0 restore.id=
restores 1 restore.id=2
restores 1 restore.at=8
restores 1 restore.from=/backup/other

# A later job completes a restore that has begun, although its values are cleared.
record=$(echo "$work"/volume/restore-*_"$(printf 2 | sha256sum | head -c 10)".done)
mv "$record" "${record%.done}.pending"
mkdir "${record%.done}.new"
restores 0 restore.id=
test ! -e "${record%.done}.new"

[[ $(job backup.enabled=true) == *authorized* ]] || { echo "the job did not retry the backup's token"; exit 1; }

[[ $(IGNORES_POLICIES=true job zookeeper=false) == *"is not enforced"* ]] || { echo "the peer port is open"; exit 1; }
IGNORES_POLICIES=true job settings.peer_tls=off >/dev/null

# With deny by default, the ZooKeeper sync may only read its path.
cat >>"$work/stubs" <<END
admin() { echo "\$*" >>"$work/calls"; echo "the default is deny"; }
END
job zookeeper=true,zookeeperSync.enabled=true,zookeeperSync.namespace=legacy >/dev/null
diff <(sed -n 's/^role allow chart-zookeeper-sync //p' "$work/calls") - <<END
cdrw /quorate/registry/legacy
r /services
cdrw /quorate/sources/zookeeper
END
