# shellcheck shell=bash
# Process helpers for the test scripts to source.

# wait_for_exit PID [SECONDS]: waits for a child process and returns its exit status.
# Kills the process if it is still running after SECONDS (default 60).
wait_for_exit() {
  local pid=$1 limit=${2:-60} started=$SECONDS
  while kill -0 "$pid" 2>/dev/null; do
    if ((SECONDS - started >= limit)); then
      echo "process $pid did not exit within $limit s; killing it" >&2
      kill -KILL "$pid" 2>/dev/null || true
      break
    fi
    sleep 0.1
  done
  wait "$pid"
}

# fail MESSAGE: prints the message and the end of each log under $work, and exits with an error.
fail() {
  echo "FAILED: $1" >&2
  if [[ -d ${work:-} ]]; then
    find "$work" -maxdepth 2 -type f \( -name '*log' -o -name '*.errors' \) -exec tail --verbose --lines 12 {} + >&2 || true
  fi
  exit 1
}

# until_true SECONDS WHAT COMMAND...: retries the command until it succeeds and prints the elapsed time. Fails after SECONDS.
until_true() {
  local limit=$1 what=$2 started=${EPOCHREALTIME/[.,]/}
  shift 2
  until "$@" >/dev/null 2>&1; do
    if ((${EPOCHREALTIME/[.,]/} - started > limit * 1000000)); then
      "$@" || true # once more, to show its output
      fail "timed out after $limit s: $what"
    fi
    sleep 0.1
  done
  printf '%s: after %d ms\n' "$what" $(((${EPOCHREALTIME/[.,]/} - started) / 1000))
}

# expect_running WHAT PID: fails if the process has exited.
expect_running() {
  kill -0 "$2" 2>/dev/null || fail "$1 is not running"
}

# wait_for_listener WHAT PID PORT: waits until that process, or a descendant, listens on the port. A connection would
# not prove this, because another program may have the port.
wait_for_listener() {
  PYTHONPATH=$(dirname "${BASH_SOURCE[0]}")/.. python3 -B -m support.programs "$@" || fail "$1 did not start"
}

# free_ports COUNT: prints the first of COUNT ports, at most 128, which stay reserved until this script exits.
free_ports() {
  python3 -B "$(dirname "${BASH_SOURCE[0]}")/ports.py" $$ "$1"
}

# find_programs [CARGO_FLAG...]: exports QUORATED, which defaults to a new debug build, and QUORATE, which defaults to
# the program beside it.
# shellcheck disable=SC2120
find_programs() {
  if [[ -z ${QUORATED:-} ]]; then
    QUORATED=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && cargo build --locked "$@" && realpath "${CARGO_TARGET_DIR:-target}/debug/quorated")
  fi
  QUORATED=$(realpath "$QUORATED")
  QUORATE=$(realpath "${QUORATE:-$(dirname "$QUORATED")/quorate}")
  export QUORATED QUORATE
}

# start_dev [FLAG...]: runs `quorated dev` in $work and waits until it serves. Sets $server to its pid, and $port to the
# first member's client port. Tests that kill single members use cluster.py instead.
start_dev() {
  port=$(free_ports 110)
  "$QUORATED" dev --port "$port" --data-dir "$work/data" "$@" >"$work/server.log" 2>&1 &
  server=$!
  wait_for_listener quorated "$server" "$port"
  until_true 60 "Quorate serves" grep --quiet "members run" "$work/server.log"
}

# uses_client NAME HINT COMMAND...: returns whether to test the client NAME, which is the case unless the comma-separated
# list $SKIP names it. Fails with HINT if COMMAND shows that the client is not installed.
uses_client() {
  local name=$1 hint=$2
  shift 2
  if [[ ",${SKIP:-}," == *",$name,"* ]]; then
    echo "$name: skipped on request"
    return 1
  fi
  "$@" >/dev/null || fail "$name is missing: $hint, or set SKIP=$name"
}
