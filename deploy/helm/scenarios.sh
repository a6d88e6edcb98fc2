#!/usr/bin/env bash
# Tests the chart in the Kubernetes of cluster.sh, by changing only values. Requires python3 with kazoo.
# usage: scenarios.sh [helm | manifests | certificates | released]...      default: all but the last
#
# `released` upgrades an earlier release in place. It needs that release's chart in RELEASED_CHART.
# LOCK_TIMEOUT=30s lengthens the session that holds a lock throughout, for an overloaded machine.
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source=tests/support/processes.sh
. ../../tests/support/processes.sh
[[ ${CLUSTER_DIR:-} ]] || fail "run this script through cluster.sh"

step() { echo "== $namespace, $SECONDS s: $*"; }
# eventually WHAT COMMAND...: like until_true, with a pause that keeps kubectl from using a whole core.
eventually() { until_true 900 "$1" slowly "${@:2}"; }
slowly() { "$@" || { sleep 3; return 1; }; }
job() { kubectl get statefulset "$release" --output 'jsonpath=job/{.metadata.annotations.quorate/job}'; }
job_is() { kubectl get "$(job)" --output 'jsonpath={.status.conditions[*].type}' | grep -E "$1" >/dev/null; }
job_says() { kubectl logs "$(job)" | grep "$1"; }
pods() { kubectl get pod "${@/#/$release-}" --output 'jsonpath={..metadata.uid} {..metadata.deletionTimestamp}'; }
expect() { [[ $2 == "$3" ]] || fail "$1: expected $3, but got $2"; }
voters() { quorate get /zookeeper/config | sed -n 's/^server\.\([0-9]*\)=.*participant.*/\1/p' | xargs; }
has_voters() { [[ $(voters) == "$1" ]]; }
has_no_pods() { local names && names=$(kubectl get pod --output name) && [[ -z $names ]]; }
backed_up() { kubectl logs "deployment/$release-backup" | grep "snapshot of transaction"; }

# apply [KEY=VALUE]...: changes the values, and succeeds if the job does.
apply() {
  local status=0
  values+=("${@/#/--set=}")
  if [[ $namespace == manifests ]]; then
    helm template "$release" quorate "${values[@]}" | kubectl apply --filename - >/dev/null || fail "cannot apply $*"
    eventually "the job ends" job_is 'Complete|Failed'
    job_is Complete || status=1
  else
    helm upgrade --install --timeout 15m "$release" quorate "${values[@]}" >/dev/null || status=1
  fi
  kubectl logs "$(job)" | sed 's/^/    /'
  return "$status"
}
rejected() { if apply "${@:2}"; then fail "${*:2} was accepted"; fi; job_says "$1" >/dev/null || fail "the job does not say: $1"; }
roll_back() {
  if [[ $namespace == manifests ]]; then apply; else helm rollback --timeout 15m "$release"; fi
}

# with_pod_down COMMAND...: the command's job must wait for pod 0, which a quota keeps from being recreated.
# The command runs in a subshell, so its values are not kept.
with_pod_down() {
  local before previous
  before=$(pods 1 2) previous=$(job)
  kubectl create quota down --hard requests.ephemeral-storage=0
  kubectl delete pod "$release-0"
  "$@" &
  is_waiting() { [[ $(job) != "$previous" ]] && job_says "waiting: .*$release-0 is"; }
  eventually "the job waits" is_waiting
  expect "the other pods" "$(pods 1 2)" "$before"
  kubectl delete quota down
  # Any change makes the controller retry at once.
  kubectl annotate --overwrite statefulset "$release" "test/retry=$SECONDS"
  wait $!
}

lifecycle() {
  local before writer
  step "install with a typo, and correct it"
  rejected sesion-timeout zookeeper=true backup.enabled=true settings.sesion_timeout_max_ms=50000
  apply settings.sesion_timeout_max_ms=null
  expect "an anonymous write's exit code" "$(env -u QUORATE_AUTH quorate create /anonymous 2>/dev/null || echo $?)" 6
  quorate create /kept before
  quorate create /writes
  # shellcheck disable=SC2016  # the inner shell expands these variables
  quorate lock --session-timeout "${LOCK_TIMEOUT:-10s}" /lock -- bash -c 'until [[ -e $0/stop ]]; do
    if quorate create "/writes/$((++n))" >/dev/null; then echo "$n"; else echo "$n" >>"$0/failed"; fi; sleep 1; done' "$work" >"$work/acknowledged" &
  writer=$!

  step "3 to 5 to 3 to 5"
  before=$(pods 0 1 2)
  apply replicas=5
  eventually "five voters" has_voters "1 2 3 4 5"
  apply replicas=3
  eventually "three voters" has_voters "1 2 3"
  apply replicas=5
  eventually "five voters" has_voters "1 2 3 6 7"
  expect "the first pods" "$(pods 0 1 2)" "$before"

  step "lose a volume"
  kubectl delete "pvc/data-$release-1" "pod/$release-1"
  apply job.rerun=1
  eventually "the member is replaced" has_voters "1 3 6 7 8"

  step "bad settings: one that the check finds, and one that only a member does"
  before=$(pods 0 1 2 3 4)
  rejected "flag --request-bytes" settings.request_bytes=1
  expect "the pods" "$(pods 0 1 2 3 4)" "$before"
  before=$(pods 1 2 3 4)
  rejected "no updated pod is ready" settings.request_bytes=null settings.cluster_name=typo job.timeoutSeconds=30
  expect "the other pods" "$(pods 1 2 3 4)" "$before"
  apply settings.cluster_name=null job.timeoutSeconds=300 replicas=3

  step "upgrade and roll back with one pod down"
  images() { kubectl get pod "$release"-{0,1,2} --output 'jsonpath={..spec.containers[0].image}'; }
  before=$(images)
  with_pod_down apply image.tag=next
  expect "the images" "$(images)" "quorate:next quorate:next quorate:next"
  with_pod_down roll_back
  expect "the images" "$(images)" "$before"

  step "a failed restore"
  before=$(pods 0 1 2)
  rejected "the cluster is unchanged" restore.from=/backup/mistyped
  expect "the pods" "$(pods 0 1 2)" "$before"
  touch "$work/stop" "$work/failed"
  wait "$writer" || fail "the client lost its lock"
  [[ -s $work/acknowledged ]] || fail "no write was acknowledged"
  expect "lost writes" "$(comm -23 <(sort "$work/acknowledged") <(quorate ls /writes | sort))" ""
  echo "kept the lock and all $(wc -l <"$work/acknowledged") acknowledged writes; $(wc -l <"$work/failed") writes failed"

  step "a good restore, which happens only once"
  before=$(quorate --output json stat "/writes/$(sed -n 20p "$work/acknowledged")" | sed 's/.*"mzxid":\([0-9]*\).*/\1/')
  quorate set /kept after
  apply restore.from=/backup/main "restore.at=$before"
  expect "the restored value" "$(quorate get /kept)" before
  quorate set /kept restored
  apply backup.to=/backup/restored
  expect "the value" "$(quorate get /kept)" restored
  eventually "the restored cluster is backed up" backed_up

  step "a session of 10 s survives the restart of all pods"
  "${PYTHON:-python3}" session.py "${QUORATE_ENDPOINTS%:*}:2181" kubectl delete pod "$release"-{0,1,2}

  step "the same values restore into a release of another name"
  release=other-quorate
  apply restore.claim=quorate-backup backup.enabled=false
  expect "the restored value" "$(QUORATE_ENDPOINTS=other-$QUORATE_ENDPOINTS quorate get /kept)" before
}

certificates() {
  step "one wildcard certificate, as cert-manager stores it"
  local domain=quorate-members.$namespace.svc.cluster.local new=(openssl req -x509 -newkey ed25519 -noenc)
  "${new[@]}" -subj /CN=ca -keyout "$work/ca.key" -out "$work/ca.crt"
  "${new[@]}" -subj /CN=quorate -keyout "$work/tls.key" -out "$work/tls.crt" -CA "$work/ca.crt" -CAkey "$work/ca.key" \
    -addext "subjectAltName=DNS:*.$domain" -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth
  kubectl create secret generic tls --from-file="$work"/{ca.crt,tls.crt,tls.key}
  apply tlsSecret=tls backup.enabled=true backup.tlsSecret=tls settings.{client,peer,http}_tls=required \
    podSecurityContext.{runAsUser,fsGroup}=1000840000
  eventually "the cluster is backed up" backed_up

  step "lose a majority of the volumes, and interrupt the recovery"
  local client=(quorate --endpoints "quorate-0.$domain:7400" --tls-ca "$work/ca.crt" --tls-cert "$work/tls.crt" --tls-key "$work/tls.key")
  "${client[@]}" create /kept before
  kubectl delete {pvc/data-,pod/}quorate-{0,1}
  helm template quorate quorate "${values[@]}" --set restore.from=pod/quorate-2 |
    kubectl apply --server-side --field-manager helm --filename - >/dev/null
  eventually "the restore begins" job_says "restarting quorate-1"
  kubectl delete "$(job)"
  apply backup.enabled=false
  job_says "has been restored"
  expect "the value" "$("${client[@]}" get /kept)" before
}

released() {
  step "upgrade in place, without closing an open cluster"
  unset QUORATE_AUTH
  values=(--set=resources=null --set=settings.{disk_reserve_mb=1,peer_tls=off} '--set=members={1,4,3}' '--set=founders={1,4,3}')
  helm install quorate "${RELEASED_CHART:?}" "${values[@]}" --set image.tag=released,defaultAccess=allow >/dev/null
  helm upgrade quorate "$RELEASED_CHART" --reuse-values >/dev/null
  eventually "the release serves" quorate create /kept before
  apply
  job_says "although initial_default_access is deny"
  apply replicas=4
  eventually "the members keep their ids" has_voters "1 3 4 5"
  expect "the value" "$(quorate get /kept)" before
}

(($#)) || set -- helm manifests certificates
for namespace in "$@"; do
  work=$(mktemp -d) release=quorate
  cp "$KUBECONFIG" "$work/kubeconfig"
  export KUBECONFIG=$work/kubeconfig QUORATE_AUTH=user:admin:password QUORATE_ENDPOINTS=quorate.$namespace.svc.cluster.local:7400
  kubectl create namespace "$namespace"
  kubectl config set-context --current --namespace "$namespace"
  kubectl create secret generic admin --from-literal password=password
  values=(--set={adminSecret=admin,resources.requests.{cpu=150m,ephemeral-storage=1Mi},settings.{disk_reserve_mb=1,peer_tls=off},job.timeoutSeconds=300})
  case $namespace in
    helm | manifests) lifecycle ;;
    certificates | released) "$namespace" ;;
    *) fail "unknown scenario $namespace" ;;
  esac
  # Kubernetes looks at a terminating namespace again only after half of its pods' grace period, so wait for the pods.
  kubectl delete namespace "$namespace" --wait=false
  until_true 180 "the pods have stopped" slowly has_no_pods
  step passed
done
