#!/usr/bin/env bash
# Writes a script PROGRAM that runs SOURCE with the Python SDK, which is built unless WHEEL names it.
# usage: PYTHON=INTERPRETER compat-tests/libraries/python/build.sh PROGRAM SOURCE
set -euo pipefail
# The SDK has its own directory, because its package has the same name as the generated stubs.
"$PYTHON" -m pip install --quiet --target "$1-sdk" "${WHEEL:-$(dirname "$0")/../../../client/python}"
printf '#!/usr/bin/env bash\nPYTHONPATH=%q exec %q %q "$@"\n' "$1-sdk" "$PYTHON" "$2" >"$1"
chmod +x "$1"
