# shellcheck shell=bash
# Makes the pods and the membership match the values. It keeps no state, so it can be interrupted and run again.
# The arguments are the members' settings, and job.yaml sets the variables.
# shellcheck disable=SC2016  # a pod's shell expands the quoted variables
set -uo pipefail
trap 'exit 143' TERM

pods=() peers=()
for ((ordinal = 0; ordinal < REPLICAS; ordinal++)); do
  pods+=("$NAME-$ordinal") peers+=("$NAME-$ordinal.$DOMAIN:7401")
done
declare -A state is_updated has_restarted
restore=${RESTORE_ID:+/var/lib/quorate/restore-$RESTORE_ID} restore_due=${RESTORE_ID:+true}
obstacle="" reported="" awaited="" has_searched="" earlier_restore="" progress_at=0 ready_at=0

fail() { echo "failed: $*" | tee /dev/termination-log; exit 1; }
progress() { echo "$*"; progress_at=$SECONDS; }
blocked() { obstacle=$*; return 1; }
in_pod() { timeout "$TIMEOUT" kubectl exec --container quorate "$1" -- "${@:2}"; }
# The admin socket works under every access policy and TLS mode, also in a restored cluster.
admin() { in_pod "$via" quorate --endpoints "unix:$QUORATE_DATA_DIR/admin.sock" "$@"; }
is_running() { [[ ${state[$1]} =~ ^(ready|unready)$ ]]; }

# Repeats a command until it succeeds, or nothing has progressed for TIMEOUT seconds.
repeat() {
  until obstacle="the Kubernetes API does not respond" && "$@"; do
    [[ $obstacle == "$reported" ]] || echo "waiting: $obstacle"
    reported=$obstacle
    ((SECONDS - progress_at < TIMEOUT)) || fail "no progress for $TIMEOUT s: $obstacle"
    sleep 2
  done
}

# Sets $revision to that of the pod template, and $owner to the job of the values that were applied last.
read_statefulset() {
  local fields generation observed
  fields=$(kubectl get statefulset "$NAME" --output \
    'jsonpath={.metadata.annotations.quorate/job},{.metadata.generation},{.status.observedGeneration},{.status.updateRevision}') || return
  IFS=, read -r owner generation observed revision <<<"$fields"
  [[ $owner == "$JOB" && $generation == "$observed" ]] || blocked "the StatefulSet does not have these values"
}

# Sets each pod's state, $via to a ready pod, and $stopping to one that serves but is about to stop.
read_pods() {
  local fields pod hash ready started deleted
  fields=$(kubectl get pods --selector "app.kubernetes.io/name=quorate,app.kubernetes.io/instance=$RELEASE" --output \
    'jsonpath={range .items[*]}{.metadata.name},{.metadata.labels.controller-revision-hash},{.status.conditions[?(@.type=="Ready")].status},{.status.containerStatuses[?(@.name=="quorate")].started},{.metadata.deletionTimestamp}{"\n"}{end}') || return
  via="" stopping=""
  for pod in "${pods[@]}"; do state[$pod]=missing is_updated[$pod]=true; done
  while IFS=, read -r pod hash ready started deleted && [[ $pod ]]; do
    [[ $hash == "$revision" || $UPDATE_STRATEGY == OnDelete ]] && is_updated[$pod]=true || is_updated[$pod]=""
    if [[ $deleted ]]; then
      state[$pod]=terminating
      [[ $ready != True ]] || stopping=$pod
    elif [[ $ready == True ]]; then
      state[$pod]=ready ready_at=$SECONDS
      [[ $via && -z ${is_updated[$pod]} ]] || via=$pod
    else
      [[ $started == true ]] && state[$pod]=unready || state[$pod]=down
    fi
  done <<<"$fields"
}

# Deletes pods, unless newer values have arrived: the pods would start with those, which nothing has checked yet.
restart() {
  read_statefulset || return
  progress "restarting $*"
  kubectl delete pod "$@" --grace-period 30 --wait=false >/dev/null
}

has_no_quorum() { ((SECONDS - ready_at > 30)); }

can_stop() {
  local other
  if [[ -z $via ]]; then
    [[ ${state[$1]} == down ]] || has_no_quorum || blocked "no pod is ready"
    return
  fi
  obstacle=$(admin cluster can-stop "$1.$DOMAIN:7401" 2>&1)
  case $? in
    0) return ;;
    3) [[ ${state[$1]} != ready ]] && return ;; # not a member
    *) ((REPLICAS < 3)) || return ;;            # such a cluster cannot restart without an outage
  esac
  for other in "${pods[@]}"; do
    [[ $other == "$1" || ${state[$other]} == ready ]] || blocked "$other is ${state[$other]}" || return
  done
}

# Restarts one outdated pod that is in one of the given states. Succeeds if there is none.
update_pod() {
  local wanted pod updated=""
  for pod in "${pods[@]}"; do [[ -z ${is_updated[$pod]} ]] || updated+=" $pod is ${state[$pod]};"; done
  for wanted in "$@"; do
    for pod in "${pods[@]}"; do
      [[ -z ${is_updated[$pod]} && ${state[$pod]} == "$wanted" ]] || continue
      [[ -z $awaited || ${is_updated[$awaited]} ]] || blocked "$awaited is restarting" || return
      # A second pod gets the change only after it has worked in the first. Without a quorum, no pod can be ready.
      [[ -z $updated || $updated == *" ready;"* || ($wanted != ready && $updated == *" unready;"*) ]] ||
        blocked "no updated pod is ready:$updated see its log" || return
      if [[ $wanted == ready ]]; then
        [[ -z $stopping ]] || blocked "$stopping is stopping" || return
        [[ ${has_restarted[${awaited:-none}]:-} != ready || ${state[$awaited]} == ready ]] ||
          blocked "$awaited is ${state[$awaited]} after its restart; see its log" || return
      fi
      can_stop "$pod" && restart "$pod" || return
      has_restarted[$pod]=$wanted
      # A pod on a dead node never terminates, and must not hold up the others.
      [[ $via && $wanted != ready ]] || awaited=$pod
      blocked "$pod is restarting" || return
    done
  done
}

# A pod reads the list of peers only at its start. Before the bootstrap, an outdated list keeps it waiting.
refresh_empty_pods() {
  local pod
  for pod in "${pods[@]}"; do
    if [[ ${state[$pod]} == unready && -z ${has_restarted[$pod]:-} ]] && in_pod "$pod" test ! -d "$QUORATE_DATA_DIR/log" 2>/dev/null; then
      restart "$pod" && has_restarted[$pod]=unready
    fi
  done
}

reconcile() {
  local output status steps
  [[ $via ]] || blocked "no pod is ready" || return
  # The template has already rejected an unintended size.
  output=$(admin cluster reconcile --wait 0s --allow-fewer-than-three "${peers[@]}" 2>&1)
  status=$?
  if steps=$(grep -E '^(add|promote|remove) ' <<<"$output"); then progress "$steps"; fi
  ((status == 0)) || blocked "$output"
}

# Prepares the first member of the restored cluster beside its running predecessor.
stage_restore() {
  local host=${pods[0]}.$DOMAIN
  if [[ $RESTORE_FROM == pod/* ]]; then
    via=$RESTORE_FROM admin --consistency session snapshot save - >/tmp/snapshot
  else
    quorate backup restore --from "$RESTORE_FROM" ${RESTORE_AT:+--at "$RESTORE_AT"} \
      ${RESTORE_KEYS:+--decrypt-with "$RESTORE_KEYS"} --snapshot /tmp/snapshot
  fi &&
    kubectl exec --stdin --container quorate "${pods[0]}" -- sh -ec \
      'rm -rf "${0%-*}"-*.tmp "${0%-*}"-*.new
      quorated restore --snapshot - --data-dir "$0.tmp" "$@" >/dev/null; mv "$0.tmp" "$0.new"' "$restore" \
      --member-id 1 --cluster-name "$CLUSTER_NAME" --peer-advertise "$host:7401" --client-advertise "$host:7400" </tmp/snapshot
}

# An interrupted restore may have emptied a majority, so it cannot be left as it is when the values drop it.
find_interrupted_restore() {
  local staged
  staged=$(in_pod "${pods[0]}" sh -c 'echo /var/lib/quorate/restore-*.new') || return
  has_searched=true
  [[ $staged == *'*'* ]] || restore=${staged%%.new*} restore_due=true
}

# Takes the next step of the restore. Files on the volumes record its progress, and start.sh swaps the directories.
advance_restore() {
  local pod files file all="" old=() missing=""
  for pod in "${pods[@]}"; do
    if is_running "$pod" && files=$(in_pod "$pod" sh -c 'printf "%s\n" /var/lib/quorate/restore-*'); then
      while read -r file; do
        if [[ $file == "$restore".* ]]; then
          all+=$file
        elif [[ ${RESTORE_ID:-} && $file == */restore-${RESTORE_PATTERN:-}.@(done|pending) ]]; then
          earlier_restore=${file%.*}
        fi
      done <<<"$files"
      [[ $files == *"$restore.done"* ]] || old+=("$pod")
    else
      missing=${missing:-$pod}
    fi
  done
  # The values are those of an earlier restore, with some of them cleared. Continue as if all of them were.
  if [[ ${RESTORE_ID:-} && $earlier_restore ]]; then
    progress "these values request no new restore; to restore this backup again, set a new restore.id"
    RESTORE_ID="" restore="" restore_due=""
    blocked "an earlier restore may be incomplete" || return
  fi
  if [[ $all == *.done* && $all != *.new* && $missing != "${pods[0]}" ]]; then
    progress "the cluster has been restored, and needs a new backup.to; to repeat the restore, set a new restore.id"
    restore_due=""
    return
  fi
  [[ -z $missing ]] || blocked "the restore needs all pods to run, but $missing is ${state[$missing]}" || return
  if [[ -z ${RESTORE_ID:-} && ! $all =~ \.(done|pending) ]]; then
    progress "discarding a restore that was prepared but not begun"
    in_pod "${pods[0]}" rm -rf "$restore.new" && restore="" restore_due=""
    return
  fi
  if [[ $all != *.new* ]]; then
    stage_restore || fail "cannot restore $RESTORE_FROM; the cluster is unchanged"
  fi
  # The first pod goes last, so that the two clusters never serve at once.
  ((${#old[@]} == 1)) || old=("${old[@]:1}")
  for pod in "${old[@]}"; do in_pod "$pod" touch "$restore.pending" || return; done
  restart "${old[@]}" && blocked "the pods are moving their old data aside"
}

converge() {
  local pod membership=""
  if ! read_statefulset; then
    [[ $owner == "$JOB" ]] || { kubectl delete job "$JOB" --wait=false; fail "newer values have replaced these"; }
    return 1
  fi
  read_pods || return
  if [[ -z $restore$has_searched ]] && is_running "${pods[0]}"; then find_interrupted_restore; fi
  if [[ $restore_due ]]; then update_pod down && advance_restore || return; fi
  reconcile || membership=$obstacle
  update_pod down unready ready || return
  if has_no_quorum && [[ -z $via ]]; then refresh_empty_pods; fi
  [[ -z $membership ]] || blocked "$membership" || return
  for pod in "${pods[@]}"; do [[ ${state[$pod]} == ready ]] || blocked "$pod is ${state[$pod]}" || return; done
}

reaches_peer_port() { timeout 3 bash -c ': <>"/dev/tcp/$0/7401"' "${pods[0]}.$DOMAIN" 2>/dev/null; }

# This pod is no member, so it reaches the peer port only if the network plugin ignores the NetworkPolicy.
check_policy() {
  [[ $RELIES_ON_POLICY ]] || return 0
  # Some plugins apply a policy only seconds after a pod has started.
  for _ in {1..10}; do
    reaches_peer_port || return 0
    sleep 2
  done
  fail "the NetworkPolicy is not enforced, so any pod can get all data from the peer port;" \
    "set settings.peer_tls to required, or to off if you trust all pods"
}

# Stores a token with the role operator in the backup's Secret, unless that holds a valid one.
authorize_backup() {
  local token tokens id
  id=$(kubectl get secret "$BACKUP_SECRET" --output 'jsonpath={.data.id}' | base64 --decode) && tokens=$(admin token list) || return
  [[ $id && $tokens == *"$id"* ]] && return
  [[ $(admin --output json token create chart-backup --ttl 3650d) =~ \"id\":\"([^\"]+).*\"token\":\"([^\"]+) ]] || return
  id=${BASH_REMATCH[1]} token=${BASH_REMATCH[2]}
  admin role grant operator token:chart-backup >/dev/null &&
    kubectl patch secret "$BACKUP_SECRET" --patch-file /dev/stdin <<<"{\"stringData\": {\"id\": \"$id\", \"token\": \"$token\"}}"
}

prepare_backup() {
  read_pods || return
  [[ $via ]] || blocked "no pod is ready" || return
  authorize_backup && return
  [[ $(admin cluster status) =~ cluster\ version\ +[12]([^0-9]|$) ]] || blocked "cannot create the backup's token" || return
  echo "tokens need cluster version 3: grant the backup the role operator yourself"
}

# Creates a node, whose ancestors the syncer may not create. Exit code 4 means that it exists.
ensure_node() { admin create --parents "$1" >/dev/null 2>&1 || (($? == 4)); }

# allow_sync ROLE IDENTITY RIGHTS PATH: lets a syncer use a subtree, without taking it from its other users.
allow_sync() {
  local decisions
  decisions=$(admin role check "$2" "$4") || return
  # The first rule for a path closes it to all other clients, even to admins.
  [[ $decisions != *"the default is allow"* ]] || return 0
  [[ $decisions != *"the default is deny"* ]] || admin role allow admin cdrwa "$4" >/dev/null || return
  admin role allow "$1" "$3" "$4" >/dev/null
}

# authorize_sync ROLE IDENTITY SOURCE NAMESPACES [PATH]: no namespaces mean all. The syncer may also read the path.
authorize_sync() {
  local namespace services source=/quorate/sources/$3
  read_pods || return
  [[ $via ]] || blocked "no pod is ready" || return
  if ! obstacle=$(admin role grant "$1" "$2" 2>&1); then
    [[ $obstacle != *"cluster upgrade"* ]] || fail "the sync cannot log in: $obstacle, and then run this job again"
    return 1
  fi
  obstacle="cannot give the sync its rights"
  for namespace in ${4:-""}; do
    services=/quorate/registry${namespace:+/$namespace}
    ensure_node "$services" && allow_sync "$1" "$2" cdrw "$services" || return
  done
  [[ -z ${5:-} ]] || allow_sync "$1" "$2" r "$5" || return
  # The syncer starts once it can read this node.
  { admin role allow admin cdrwa "$source" && admin role allow "$1" cdrw "$source"; } >/dev/null && ensure_node "$source"
}

repeat read_statefulset
# can-stop reserves nothing, so no other job may run. This also lets earlier values create their job again.
repeat kubectl delete jobs --ignore-not-found --output name --cascade=foreground --timeout 60s --field-selector "metadata.name!=$JOB" \
  --selector "app.kubernetes.io/name=quorate-job,app.kubernetes.io/instance=$RELEASE"
mkdir -p "$QUORATE_DATA_DIR"
for pod in "${pods[@]}"; do
  output=$(POD_NAME=$pod bash -c "$START" start check "$@" 2>&1) || fail "no pod was restarted: $output"
done
grep '^warning: ' <<<"$output"
# A running cluster fails before any pod restarts, and a new one as soon as it listens.
check_policy
repeat converge
check_policy
progress_at=$SECONDS restore=${restore:-$earlier_restore}
# Record the restore on new volumes too, so that it is never repeated by accident.
for pod in ${restore:+"${pods[@]}"}; do repeat in_pod "$pod" touch "$restore.done"; done
[[ -z $BACKUP_SECRET ]] || repeat prepare_backup
[[ -z ${SYNC_SOURCE:-} ]] || repeat authorize_sync chart-sync "$SYNC_IDENTITY" "$SYNC_SOURCE" "$SYNC_NAMESPACES"
[[ -z ${ZOOKEEPER_SYNC_SOURCE:-} ]] || repeat authorize_sync chart-zookeeper-sync "$ZOOKEEPER_SYNC_IDENTITY" \
  "$ZOOKEEPER_SYNC_SOURCE" "$ZOOKEEPER_SYNC_NAMESPACE" "$ZOOKEEPER_SYNC_PATH"
admin cluster check
echo "all $REPLICAS pods are up-to-date voters"
