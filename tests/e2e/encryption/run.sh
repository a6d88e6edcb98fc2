#!/usr/bin/env bash
# Tests encrypted snapshots and backups with the age tool and moto's S3. `quorate` must have its default features.
# Arguments go to pytest, and ../runner.sh lists the common variables.
set -euo pipefail
# shellcheck source=compat-tests/runner.sh
. "$(dirname "$0")/../runner.sh"

install_moto() {
  python3 -m venv "$installed"
  "$installed/bin/pip" install --quiet --no-compile -r "$here/../s3/requirements.txt"
}
install_once moto "$(<"$here/../s3/requirements.txt")" install_moto
export MOTO=$installed/bin/moto_server
use_conda age=1.3.1
PATH=$installed/bin:$PATH
run_tests "$@"
