# shellcheck shell=bash
# Helpers for the scripts that record a release and that test the chart.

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
