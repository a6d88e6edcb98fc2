#!/usr/bin/env bash
# Checks the files that deploy/release.sh has built. The arguments go to pytest.
set -euo pipefail
cd "$(dirname "$0")/../.."
target=${CARGO_TARGET_DIR:-target}
venv=$target/components-test
[[ -x $venv/bin/pip ]] || python3 -m venv "$venv"
# The extra json-validation would also check the syntax of each URL, which takes minutes.
"$venv/bin/pip" install --quiet --disable-pip-version-check --constraint tests/requirements.txt \
  pytest cyclonedx-python-lib==11.12.0 jsonschema
RELEASE_FILES=$target/release-files "$venv/bin/pytest" --quiet -p no:cacheprovider deploy/components "$@"
