#!/usr/bin/env bash
# Tests S3 backups against moto: run, list, verify and restore; recovery from an S3 outage; nested prefixes; a large
# snapshot on a slow network; a store that misbehaves; and the errors for bad settings. Cleans up on exit. Requires
# python3 with venv, and a package index for pip.
#
# SNAPSHOT_MB=10    the size of the large snapshot
# TRANSFER_S=3      how long its upload and its download each take
# QUORATED=path     use this server instead of target/debug/quorated
# QUORATE=path      use this CLI, which must be built with the default features
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
# shellcheck source=compat-tests/processes.sh
. "$root/compat-tests/processes.sh"
work=$(mktemp -d)
processes=()
finish() {
  if ((${#processes[@]})); then kill "${processes[@]}" 2>/dev/null || true; fi
  for process in $(jobs -p); do wait_for_exit "$process" 20 || true; done
  rm -rf "$work"
}
trap finish EXIT
find_programs
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check -r "$root/compat-tests/s3/requirements.txt"
s3_port=$(free_ports 3)
"$work/venv/bin/moto_server" --host 127.0.0.1 --port "$s3_port" >"$work/moto.log" 2>&1 &
processes+=($!)
wait_for_listener moto $! "$s3_port"
start_dev --members 1
processes+=("$server")

export AWS_ENDPOINT=http://127.0.0.1:$s3_port AWS_ALLOW_HTTP=true AWS_REGION=us-east-1 AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=secret
quorate() { "$QUORATE" --endpoints "127.0.0.1:$port" "$@"; }
until_true 60 "Quorate serves" quorate create /kept one
curl --max-time 30 --silent --show-error --fail --request PUT "$AWS_ENDPOINT/backups" >/dev/null

location=s3://backups/production/quorate
quorate backup run --once --to "$location"
quorate set /kept two
zxid=$(quorate --output json stat /kept | python3 -c 'import json, sys; print(json.load(sys.stdin)["stat"]["mzxid"])')
quorate set /kept three
quorate backup run --once --to "$location"
quorate backup list --from "$location"
quorate backup verify --from "$location"
quorate backup restore --from "$location" --at "$zxid" --subtree /kept
[[ $(quorate get /kept) == two ]]

# An S3 outage must not lose entries: the backup uploads them once S3 is reachable again.
relay() {
  python3 "$root/compat-tests/s3/relay.py" "$((s3_port + 1))" "$s3_port" "$@" 2>>"$work/relay.log" &
  relay_pid=$!
  processes+=("$relay_pid")
  wait_for_listener "the relay" "$relay_pid" "$((s3_port + 1))"
}
wait_until_backed_up() {
  until_true 90 "$1 is backed up" quorate backup restore --from "$location" --subtree "$1"
}
relay
AWS_ENDPOINT=http://127.0.0.1:$((s3_port + 1)) "$QUORATE" --endpoints "127.0.0.1:$port" backup run --every 200ms --to "$location" \
  >"$work/run.log" 2>&1 &
run=$!
processes+=("$run")
quorate create /before
wait_until_backed_up /before
kill "$relay_pid"
quorate create /meanwhile
until_true 90 "the backup reports the outage" grep --quiet "reconnecting" "$work/run.log"
relay
quorate create /afterwards
wait_until_backed_up /afterwards
kill "$run"
wait_for_exit "$run"
quorate delete /meanwhile
quorate backup restore --from "$location" --subtree /meanwhile

# A backup under a longer prefix is separate, and so is the empty object with which web consoles create a folder.
before=$(quorate --output json backup list --from "$location")
curl --max-time 30 --silent --show-error --fail --request PUT "$AWS_ENDPOINT/backups/production/" >/dev/null
quorate backup run --once --to "$location/nested"
quorate backup run --once --to S3://backups/production
[[ $(quorate --output json backup list --from "$location") == "$before" ]] || fail "a nested backup's files are listed"
quorate backup verify --from s3://backups/production

expect_error() {
  local message=$1
  shift
  if "$@" 2>"$work/error.log"; then echo "expected this command to fail: $*"; exit 1; fi
  grep --fixed-strings "$message" "$work/error.log" || { cat "$work/error.log"; exit 1; }
}

# A prefix is used as given. Release 0.3.0 stored "old~" as "old%7E", where its backups are still found.
quorate backup run --once --to "s3://backups/zürich~1"
keys=$(curl --max-time 30 --silent --show-error --fail "$AWS_ENDPOINT/backups?list-type=2")
[[ $keys == *"<Key>zürich~1/archive.json"* ]] || fail "the prefix was changed"
quorate backup run --once --to s3://backups/old%7E
quorate backup verify --from "s3://backups/old~"
expect_error "segment" quorate backup run --once --to s3://backups/a//b

# A file counts as stored only if the store has it, and errors name what the store lacks.
python3 "$root/compat-tests/s3/faults.py" "$((s3_port + 2))" "$s3_port" 2>"$work/faults.log" &
processes+=($!)
wait_for_listener "the proxy" $! "$((s3_port + 2))"
faulty() { AWS_ENDPOINT=http://127.0.0.1:$((s3_port + 2)) quorate backup run --once --to "s3://backups/$1" "${@:2}"; }
faulty conflicts
quorate create /conflicted
faulty conflicts
quorate backup restore --from s3://backups/conflicts --subtree /conflicted
[[ $(faulty conflicts --new-snapshot --keep 0s) == *deleted* ]] || fail "old files were kept"
for fault in rejects-conditions ignores-conditions; do
  expect_error "needs conditional writes" faulty "$fault"
  AWS_CONDITIONAL_PUT=disabled faulty "$fault"
done
expect_error "bytes of snapshot" faulty truncates
expect_error "not authorized" faulty denies-lists
expect_error "AWS_REGION" faulty other-region

# A transfer may take any time, and a download resumes after each of ten interruptions. AWS_TIMEOUT shortens object_store's
# default limit of 30 s for a whole transfer, so that a short test fails too if that limit applies.
megabytes=${SNAPSHOT_MB:-10}
head --bytes 1M /dev/urandom >"$work/value"
for node in $(seq "$megabytes"); do quorate create --parents "/large/$node" "@$work/value" >/dev/null; done
kill "$relay_pid"
wait_for_exit "$relay_pid" || true
relay --rate "$(((megabytes << 20) / ${TRANSFER_S:-3}))" --cut-after "$(((megabytes << 20) / 10))"
throttled() { AWS_ENDPOINT=http://127.0.0.1:$((s3_port + 1)) AWS_TIMEOUT=1s quorate "$@"; }
throttled backup run --once --to s3://backups/large
throttled backup verify --from s3://backups/large

expect_error "the bucket does not exist" quorate backup run --once --to s3://missing/x
expect_error "no backup found" quorate backup list --from s3://backups/elsewhere
AWS_ENDPOINT=http://127.0.0.1:1 expect_error "cannot" quorate backup list --from "$location"
(unset AWS_ALLOW_HTTP && expect_error "set AWS_ALLOW_HTTP=true" quorate backup list --from "$location")
[[ $(AWS_PROFILE=production quorate backup list --from "$location" 2>&1) == *"AWS_PROFILE is ignored"* ]] || fail "no warning"
echo "passed: backup to S3"
