# shellcheck shell=bash disable=SC2154
# Creates $work/venv from $here/requirements.txt for the Python SDK's tests. They install the package into it, so they
# cannot share runner.sh's environment. Sets root (the checkout) and work (a directory that is removed on exit).
root=$(cd "$here/../.." && pwd)
work=$(mktemp -d "${TMPDIR:-/tmp}/quorate-XXXXXX")
trap 'rm -rf -- "$work"' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
# shellcheck source=compat-tests/processes.sh
. "$root/compat-tests/processes.sh"
find_programs
python3 -m venv "$work/venv"
"$work/venv/bin/python" -m pip install --quiet --disable-pip-version-check -r "$here/requirements.txt"
