# shellcheck shell=bash
# Selects, runs and reports the checks of .ci/run or .ci/release. Source it in the root of the checkout.
#
# That script defines a function check_NAME for each check, and `schedule`, which passes their names to in_order,
# in_background and side_by_side. It ends with `main`.
# shellcheck source=.ci/results.sh
. .ci/results.sh
script=.ci/$(basename "$0")
logs=$target/checks

main() {
  case ${1:-} in
    --help) sed --quiet '2,/^set /s/^# \?//p' "$script" ;;
    --list) list_checks ;;
    # run_check starts each check like this. In its own process, no condition of a caller can switch off `set -e`.
    --child) check=$2 && "check_${check//-/_}" ;;
    *) run_checks "$@" ;;
  esac
}

list_checks() { sed --quiet 's/^check_\(\w*\)() .*/\1/p' "$script" | tr _ -; }

run_checks() {
  tree=$(current_tree)
  select_checks "$@"
  # These would test another program, or a part of a suite, under the name of the whole check.
  unset QUORATED QUORATE PREBUILT WHEEL PYTEST_ADDOPTS SUITE_FLAGS SKIP LANGUAGES LIBRARIES
  # What the checks of this run share.
  CHECKS_STATE=$(mktemp --directory)
  export CHECKS_STATE
  trap 'rm -rf "$CHECKS_STATE"' EXIT
  trap 'end_descendants $$; exit 130' INT TERM
  # If the toolchain is missing, rustup installs it here, and not in several checks at once.
  cargo --version
  schedule
  wait
  report
}

# Sets `selected`, and exports CHECKS_NAMED, the checks that the user asked for by name.
select_checks() {
  local all argument check named=() only_pending=false
  mapfile -t all < <(list_checks)
  for argument in "$@"; do
    if [[ $argument == --pending ]]; then
      only_pending=true
    elif is_among "$argument" "${all[@]}"; then
      named+=("$argument")
    else
      echo "unknown check '$argument': expected one of ${all[*]}" >&2
      exit 2
    fi
  done
  export CHECKS_NAMED=${named[*]}
  selected=()
  for check in "${named[@]:-${all[@]}}"; do
    if $only_pending && has_passed "$check" "$tree"; then continue; fi
    selected+=("$check")
  done
}

is_among() {
  local word
  for word in "${@:2}"; do
    if [[ $word == "$1" ]]; then return 0; fi
  done
  return 1
}

# Runs checks one after another, and shows their output as it comes.
in_order() {
  local check process
  for check in "$@"; do
    is_among "$check" "${selected[@]}" || continue
    printf '\n== %s\n' "$check"
    : >"$logs/$check.log"
    run_check "$check" &
    process=$!
    # Bash would delay a signal's trap until a command in the foreground ends.
    tail --lines +1 --follow --sleep-interval 0.2 --pid "$process" "$logs/$check.log" &
    wait "$process" $!
  done
}

# Starts a check, and shows its output when it ends.
in_background() {
  is_among "$1" "${selected[@]}" || return 0
  (
    run_check "$1"
    printf '\n== %s\n%s\n' "$1" "$(tr --delete '\0' <"$logs/$1.log")"
  ) &
}

# side_by_side COUNT CHECK...: runs that many checks at a time, and waits for all.
side_by_side() {
  local check workers=()
  while ((${#workers[@]} < $1)); do
    (
      for check in "${@:2}"; do
        # Only one worker can create the directory, and so take the check.
        mkdir "$CHECKS_STATE/$check.taken" 2>/dev/null || continue
        in_background "$check"
        wait
      done
    ) &
    workers+=($!)
  done
  wait "${workers[@]}"
}

run_check() {
  local began=$SECONDS result=passed tested
  tested=$(current_tree)
  export CHECK_OMISSIONS=$CHECKS_STATE/$1.omissions
  : >"$CHECK_OMISSIONS"
  # Background jobs ignore SIGINT, and so would the programs to which tests send it. The output goes to a file and not
  # a pipe, which a process that outlives its test would hold open.
  if ! env --default-signal=INT,QUIT bash "$script" --child "$1" </dev/null >"$logs/$1.log" 2>&1; then
    result=failed
  elif [[ -e $CHECKS_STATE/$1.failed ]]; then
    result=failed
  elif [[ -e $CHECKS_STATE/$1.skipped ]]; then
    result=skipped
  fi
  local seconds=$((SECONDS - began))
  echo "$result $seconds" >"$CHECKS_STATE/$1.result"
  echo "== $1: $result in $seconds s$(count_omissions "$CHECK_OMISSIONS")" >>"$logs/$1.log"
  # A check whose files changed under it has tested neither tree.
  if [[ $(current_tree) != "$tested" ]]; then result+=-during-edits; fi
  cp "$CHECK_OMISSIONS" "$(omissions_file "$1" "$tested")"
  record "$tested" "$1" "$result" "$seconds"
}

# `timeout` gives its command a process group of its own, which Ctrl-C does not reach.
end_descendants() {
  local processes
  mapfile -t processes < <(descendants "$1")
  kill "${processes[@]}" 2>/dev/null || true
}

descendants() {
  local child
  for child in $(pgrep --parent "$1"); do
    echo "$child"
    descendants "$child"
  done
}

# Ends the output with what was skipped, the first errors and the times. Fails if a check did.
report() {
  local check result seconds omissions rows=() failed=()
  printf '\n== skipped parts and expected failures\n'
  for check in "${selected[@]}"; do
    if [[ -e $CHECKS_STATE/$check.result ]]; then
      read -r result seconds <"$CHECKS_STATE/$check.result"
    else
      result=failed seconds=0
      echo "error: the check has no result; is it in the schedule?" >"$logs/$check.log"
    fi
    omissions=$CHECKS_STATE/$check.omissions
    touch "$omissions"
    sed "s/^/$check: /" "$omissions" | cut -c -300
    rows+=("$(printf '%5d s  %-8s %s' "$seconds" "$result" "$check$(count_omissions "$omissions")")")
    if [[ $result == failed ]]; then failed+=("$check"); fi
  done
  for check in "${failed[@]}"; do
    printf '\n== from %s\n' "$logs/$check.log"
    first_errors "$logs/$check.log" | cut -c -500
  done
  printf '\n== results for tree %s, after %d s\n' "$tree" "$SECONDS"
  printf '%s\n' "${rows[@]:-no check is pending}"
  if ((${#failed[@]})); then
    echo "to repeat the failed checks: $script ${failed[*]}"
    return 1
  fi
}

# A failed test prints its members' logs after its own message, so the end of the output says the least.
first_errors() {
  local search=(grep --text --extended-regexp --max-count 5 --after-context 6)
  "${search[@]}" '^---- .* stdout ----$' "$1" || "${search[@]}" 'FAIL|Error|error[:[]|Timeout' "$1" || tail "$1"
}

# The functions below are for the checks themselves.

# Runs a program whose failure fails the check, but does not keep the check's other parts from running.
part() { "$@" || touch "$CHECKS_STATE/$check.failed"; }

# Reports a part of the check that cannot run.
skip() { echo "skipped: $*" | tee --append "$CHECK_OMISSIONS"; }

# expect_failure TEXT COMMAND...: runs a command with a known fault. The check fails once the command passes, or if it
# fails without printing the text.
expect_failure() {
  local output
  if output=$("${@:2}" 2>&1) || [[ $output != *"$1"* ]]; then
    printf '%s\n' "$output" "error: expected the failure '$1'; if it is fixed, stop expecting it" >&2
    return 1
  fi
  echo "expected failure: $1" | tee --append "$CHECK_OMISSIONS"
}

# Ends a check that cannot run at all. It does not fail the run, but it has not passed either.
skip_check() {
  skip "$@"
  touch "$CHECKS_STATE/$check.skipped"
  exit 0
}

# Runs a command, and ends it after that many minutes, so that a hang fails its own check. It also ends with the
# check, whose process group it has left.
within() { setpriv --pdeathsig TERM timeout --verbose --kill-after=30 "$1m" "${@:2}"; }

# Runs a command that several checks need, unless one of this run has. The others wait for it, and share its result.
once() {
  local mark
  mark=$CHECKS_STATE/$(sha256sum <<<"$*" | head -c 16)
  (
    flock 9
    if [[ -e $mark.done ]]; then exit 0; fi
    if [[ -e $mark.begun ]]; then
      echo "error: '$*' has failed in the check $(<"$mark.begun")" >&2
      exit 1
    fi
    echo "$check" >"$mark.begun"
    "$@" 9>&-
    touch "$mark.done"
  ) 9>"$mark.lock"
}
