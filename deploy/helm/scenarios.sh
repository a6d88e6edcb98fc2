#!/usr/bin/env bash
# Tests the chart in the Kubernetes cluster of the current context, which must be disposable: an upgrade while one pod is
# down, and a backup and restore. cluster.sh runs it by default.
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source=compat-tests/processes.sh
. ../../compat-tests/processes.sh
admin() { kubectl exec "quorate-$1" -- quorate --endpoints unix:/var/lib/quorate/data/admin.sock "${@:2}"; }
upgrade() { helm upgrade quorate quorate --reset-then-reuse-values "$@"; }
statefulset() { kubectl get statefulset quorate --output "jsonpath=$1"; }
# eventually WHAT COMMAND...: like until_true, with a pause that keeps kubectl from using a whole core.
eventually() { until_true 300 "$1" slowly "${@:2}"; }
slowly() { "$@" || { sleep 3; return 1; }; }
has() { [[ $(statefulset "{.status.$1}") == "$2" ]]; }

helm install quorate quorate --set resources=null --set settings.disk_reserve_mb=1 --set backup.enabled=true >/dev/null
eventually "three pods are ready" has readyReplicas 3
admin 0 role grant operator ip:10.0.0.0/8
admin 0 create /kept before
eventually "the backup has started" kubectl exec deployment/quorate-backup -- quorate backup verify --from /backup/main

# Keep pod 0 down: it cannot be scheduled on a cordoned node, and neither could a second pod that the upgrade deletes.
kubectl cordon node
kubectl delete pod quorate-0
pods() { kubectl get pod quorate-1 quorate-2 --output 'jsonpath={..metadata.uid} {..metadata.deletionTimestamp}'; }
before=$(pods)
upgrade --set image.tag=next | grep "NO POD WAS RESTARTED"
eventually "the controller has seen the upgrade" has observedGeneration "$(statefulset '{.metadata.generation}')"
[[ $(pods) == "$before" ]] || fail "the upgrade deleted a second pod"
admin 1 set /kept during
kubectl uncordon node
eventually "pod 0 is back" has readyReplicas 3
upgrade >/dev/null
kubectl rollout status statefulset/quorate --timeout 10m >/dev/null
[[ $(kubectl get pod quorate-1 --output 'jsonpath={.spec.containers[0].image}') == quorate:next ]] || fail "pod 1 has the old image"

admin 0 set /kept upgraded
zxid=$(admin 0 --output json stat /kept | sed 's/.*"mzxid":\([0-9]*\).*/\1/')
admin 0 set /kept after
eventually "the backup has the changes" kubectl exec deployment/quorate-backup -- \
  quorate backup restore --from /backup/main --at "$zxid" --snapshot /tmp/probe
upgrade --set restore.from=/backup/main --set "restore.at=$zxid" >/dev/null
kubectl wait --for condition=Complete job --all --timeout 5m || { kubectl logs --selector app.kubernetes.io/name=quorate-restore; exit 1; }
upgrade --set restore.from= --set restore.at= --set backup.to=/backup/restored >/dev/null
eventually "the restored member serves" admin 0 sync
for pod in 1 2; do
  host=quorate-$pod.quorate-members.default.svc.cluster.local
  admin 0 cluster add "$((pod + 1))" --peer "$host:7401" --client "$host:7400" >/dev/null
  admin 0 cluster promote "$((pod + 1))" >/dev/null
done
[[ $(admin 2 get /kept) == upgraded ]] || fail "the restored value is wrong"
eventually "the restored cluster is backed up" kubectl exec deployment/quorate-backup -- quorate backup verify --from /backup/restored
echo "passed: upgrade with one pod down, backup and restore"
