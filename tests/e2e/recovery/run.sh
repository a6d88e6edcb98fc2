#!/usr/bin/env bash
# Takes the libraries' long-lived objects and the long-running commands through a late token, a withdrawn right and full
# budgets. Requires Go, a JDK and Maven. Arguments go to pytest, such as -k "late_token and python", and ../runner.sh
# lists further variables.
#
# WHEEL=path        install this Python SDK instead of building it
# SDK=directory     import the Python SDK from this directory instead
set -euo pipefail
# shellcheck source=compat-tests/runner.sh
. "$(dirname "$0")/../runner.sh"
libraries=$root/compat-tests/libraries
export DRIVERS=$work/drivers PYTHONPATH=$PYTHONPATH:$libraries
mkdir "$DRIVERS"
"$libraries/go/build.sh" "$DRIVERS/go"
"$libraries/java/build.sh" "$DRIVERS/java"

# The SDK has its own directory, because its package has the same name as the generated stubs.
if [[ -z ${SDK:-} ]]; then
  SDK=$work/sdk
  "$python" -m pip install --quiet --target "$SDK" "${WHEEL:-$root/client/python}"
fi
for client in python kazoo; do
  printf '#!/usr/bin/env bash\nPYTHONPATH=%q exec %q %q "$@"\n' \
    "$(realpath "$SDK")" "$python" "$here/${client}_driver.py" >"$DRIVERS/$client"
  chmod +x "$DRIVERS/$client"
done
# A fault's first test waits for all of its rows.
TIMEOUT=${TIMEOUT:-600} run_tests "$@"
