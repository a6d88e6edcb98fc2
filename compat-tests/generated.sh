# shellcheck shell=bash disable=SC2154
# Shared setup for tests whose clients are generated from the .proto files. Before sourcing this file, set `here` to the
# test's directory, which must contain a requirements.txt.
#
# Sourcing sets:    root (the checkout), work (a temporary directory), python (an interpreter with the requirements installed)
# prepare_stubs:    generates the gRPC stubs in $work/stubs
# start_cluster:    generates the stubs, starts a three-member cluster (base port $port, pid $server) and waits until it serves.
#                   The cluster is stopped on exit. The array `extra_args` holds additional options for `quorated dev`.
#
# QUORATED=path     use this server instead of making a debug build
root="$(cd "$here/../.." && pwd)"
name="$(basename "$here")"
work="$(mktemp -d "${TMPDIR:-/tmp}/quorate-$name-XXXXXX")"
server=""
extra_args=()

finish() {
  status=$?
  trap - EXIT
  if kill "$server" 2>/dev/null; then wait_for_exit "$server" 10 || true; fi
  if [ "$status" -ne 0 ] && [ -s "$work/server.log" ]; then
    echo "--- last lines of the server log" >&2
    tail -n 40 "$work/server.log" >&2
  fi
  rm -rf -- "$work"
  exit "$status"
}
trap finish EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# shellcheck source=compat-tests/processes.sh
. "$root/compat-tests/processes.sh"
find_programs
# shellcheck disable=SC2034
quorated=$QUORATED

echo "$name: installing requirements into $work/venv"
python3 -m venv "$work/venv"
python="$work/venv/bin/python"
"$python" -m pip install --quiet --disable-pip-version-check -r "$here/requirements.txt"

prepare_stubs() {
  echo "$name: generating stubs from proto/proto/quorate/v1"
  mkdir "$work/stubs"
  (cd "$root/proto/proto" && "$python" -m grpc_tools.protoc -I . \
    --python_out="$work/stubs" --grpc_python_out="$work/stubs" quorate/v1/*.proto)
}

start_cluster() {
  prepare_stubs
  start_dev "${extra_args[@]}"
}
