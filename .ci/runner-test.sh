#!/usr/bin/env bash
# Tests runner.sh and status on a small repository, because a runner that lost a failure would pass every change.
set -euo pipefail
work=$(mktemp --directory)
trap 'rm -rf "$work"' EXIT
mkdir "$work/.ci"
cp "$(dirname "$0")"/{runner.sh,results.sh,status} "$work/.ci"
cd "$work"
unset CARGO_TARGET_DIR BROKEN BROKEN_PART ABSENT EDIT PARTIAL KNOWN

cat >.ci/run <<'END'
#!/usr/bin/env bash
set -euo pipefail
. .ci/runner.sh
cargo() { :; }
schedule() { in_background early; in_order serial; side_by_side 2 one two three; }
act() { [[ $1 != "${BROKEN:-}" ]]; echo "$1" >>target/done; }
check_early() { act early; if [[ -v PARTIAL ]]; then skip a part; fi; }
check_serial() { act serial; if [[ -v KNOWN ]]; then expect_failure "old fault" sh -c "$KNOWN"; fi; }
check_one() { once act shared; part test ! -v BROKEN_PART; act one; }
check_two() { once act shared; act two; }
check_three() { if [[ -v ABSENT ]]; then skip_check absent; elif [[ -v EDIT ]]; then touch edited; fi; }
main "$@"
END
echo '#!/bin/true' >.ci/release
chmod +x .ci/run .ci/release
echo target >.gitignore
git init --quiet
git add .
mkdir target

# expect STATUS DONE PENDING [ARGUMENT...]: runs the checks, and compares what they did and which have not passed.
expect() {
  local status=0 found
  : >target/done
  .ci/run "${@:4}" >target/output 2>&1 || status=$?
  found="$status; $(sort target/done | xargs); $(.ci/status | sed --quiet 's/^.ci.run //p' || true)"
  if [[ $found != "$1; $2; $3" ]]; then
    cat target/output
    echo "FAILED in line ${BASH_LINENO[0]}: expected '$1; $2; $3', found '$found'" >&2
    exit 1
  fi
}

# expect_status LINE...: .ci/status must print each line.
expect_status() {
  local line
  for line in "$@"; do
    grep --quiet --line-regexp " *$line" <(.ci/status) || { echo "FAILED: .ci/status lacks '$line'" >&2 && exit 1; }
  done
}

expect 2 "" "early serial one two three" misspelt
expect 0 "shared two" "early serial one three" two
expect 0 "early one serial shared" "" --pending
expect 0 "" "" --pending
PARTIAL=1 KNOWN="echo old fault; false" expect 0 "early serial" "" early serial
expect_status "skipped: a part" "expected failure: old fault" "no check has failed.*; 1 skipped; 1 failed as expected"
KNOWN="echo old fault" expect 1 serial serial serial
KNOWN="echo new fault; false" expect 1 serial serial serial
expect 0 "early serial" "" early serial
expect_status "all checks have passed"
BROKEN=early expect 1 "one serial shared two" early
BROKEN=serial expect 1 "early one shared two" serial
BROKEN=one expect 1 "early serial shared two" one
BROKEN_PART=1 expect 1 "early one serial shared two" one
BROKEN=shared expect 1 "early serial" "one two"
ABSENT=1 expect 0 "early one serial shared two" three
EDIT=1 expect 0 "" "early serial one two three" three
rm edited
expect 0 serial three serial
sed --in-place 's/in_order serial;//' .ci/run
expect 1 "early one shared two" serial
echo "passed: the runner of checks"
