#!/usr/bin/env bash
# Tests S3 backups against moto: run, list, verify and restore; recovery from an S3 outage; and the errors for a missing
# bucket and an unreachable endpoint. Cleans up on exit. Requires python3 with venv, and a package index for pip.
#
# QUORATED=path     use this server instead of target/debug/quorated
# QUORATE=path      use this CLI, which must be built with the default features
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
# shellcheck source=compat-tests/processes.sh
. "$root/compat-tests/processes.sh"
target=${CARGO_TARGET_DIR:-$root/target}
work=$(mktemp -d)
processes=()
finish() {
  if ((${#processes[@]})); then kill "${processes[@]}" 2>/dev/null || true; fi
  for process in $(jobs -p); do wait_for_exit "$process" 20 || true; done
  rm -rf "$work"
}
trap finish EXIT
if [[ -z ${QUORATE:-} ]]; then
  (cd "$root" && cargo build --locked --quiet)
  QUORATE=$target/debug/quorate
fi
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check -r "$root/compat-tests/s3/requirements.txt"
read -r port base < <(python3 -c 'import random; print(random.randrange(10000, 11000), random.randrange(12000, 30000, 10))')
"$work/venv/bin/moto_server" --host 127.0.0.1 --port "$port" >"$work/moto.log" 2>&1 &
processes+=($!)
"${QUORATED:-$target/debug/quorated}" dev --members 1 --port "$base" --data-dir "$work/data" >"$work/quorated.log" 2>&1 &
processes+=($!)

export AWS_ENDPOINT=http://127.0.0.1:$port AWS_ALLOW_HTTP=true AWS_REGION=us-east-1 AWS_ACCESS_KEY_ID=key AWS_SECRET_ACCESS_KEY=secret
quorate() { "$QUORATE" --endpoints "127.0.0.1:$base" "$@"; }
for _ in $(seq 100); do if quorate create /kept one 2>/dev/null; then break; fi; sleep 0.1; done
for _ in $(seq 100); do if curl --max-time 5 --silent --fail --request PUT "$AWS_ENDPOINT/backups" >/dev/null; then break; fi; sleep 0.1; done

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
wait_for() {
  local what=$1
  shift
  for _ in $(seq 900); do
    if "$@"; then return; fi
    sleep 0.1
  done
  echo "timed out waiting for $what"
  cat "$work/run.log" "$work/relay.log"
  exit 1
}
accepts() { (: <"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }
relay() {
  python3 "$root/compat-tests/s3/relay.py" "$((port + 1000))" "$port" 2>>"$work/relay.log" &
  relay_pid=$!
  processes+=("$relay_pid")
  wait_for "the relay" accepts "$((port + 1000))"
}
wait_until_backed_up() {
  for _ in $(seq 100); do
    if quorate backup restore --from "$location" --subtree "$1" >/dev/null 2>"$work/restore.log"; then return; fi
    sleep 0.2
  done
  cat "$work/restore.log" "$work/run.log"
  exit 1
}
relay
AWS_ENDPOINT=http://127.0.0.1:$((port + 1000)) "$QUORATE" --endpoints "127.0.0.1:$base" backup run --every 200ms --to "$location" \
  >"$work/run.log" 2>&1 &
run=$!
processes+=("$run")
quorate create /before
wait_until_backed_up /before
kill "$relay_pid"
quorate create /meanwhile
wait_for "the backup to report the outage" grep --quiet "reconnecting" "$work/run.log"
relay
quorate create /afterwards
wait_until_backed_up /afterwards
quorate delete /meanwhile
wait_until_backed_up /meanwhile
kill "$run"
wait_for_exit "$run"

expect_error() {
  local message=$1
  shift
  if "$@" 2>"$work/error.log"; then echo "expected this command to fail: $*"; exit 1; fi
  grep --fixed-strings "$message" "$work/error.log" || { cat "$work/error.log"; exit 1; }
}
expect_error "the bucket does not exist" quorate backup run --once --to s3://missing/x
expect_error "no backup found" quorate backup list --from s3://backups/elsewhere
AWS_ENDPOINT=http://127.0.0.1:1 expect_error "cannot" quorate backup list --from "$location"
echo "passed: backup to S3"
