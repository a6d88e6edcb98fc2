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
