# shellcheck shell=bash disable=SC2154
# Shared setup for tests whose clients are generated from the .proto files. Before sourcing this file, set `here` to the
# test's directory, which must contain a requirements.txt.
#
# Sourcing sets:    root (the checkout), work (a temporary directory), python (an interpreter with the requirements installed)
# prepare_stubs:    generates the gRPC stubs in $work/stubs
# start_cluster:    generates the stubs, starts a three-member cluster (base port $port, pid $server) and waits until it serves.
#                   The cluster is stopped on exit. The array `extra_args` holds additional options for `quorated dev`.
#
# QUORATED=path     use this server instead of target/debug/quorated (built if it is missing)
root="$(cd "$here/../.." && pwd)"
name="$(basename "$here")"
work="$(mktemp -d "${TMPDIR:-/tmp}/quorate-$name-XXXXXX")"
server=""
extra_args=()

finish() {
  status=$?
  trap - EXIT
  if [ -n "$server" ] && kill -0 "$server" 2>/dev/null; then
    kill -TERM "$server" 2>/dev/null || true
    for _ in $(seq 100); do kill -0 "$server" 2>/dev/null || break; sleep 0.1; done
    kill -KILL "$server" 2>/dev/null || true
    wait "$server" 2>/dev/null || true
  fi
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

quorated="${QUORATED:-${CARGO_TARGET_DIR:-$root/target}/debug/quorated}"
if [ ! -x "$quorated" ]; then
  (cd "$root" && cargo build --locked -p quorate-server)
fi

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

  port="$(PYTHONPATH="$root/compat-tests" "$python" -B -c 'import ports; print(ports.dev_port(3))')"
  "$quorated" dev --members 3 --port "$port" --data-dir "$work/data" "${extra_args[@]}" >"$work/server.log" 2>&1 &
  server=$!
  for _ in $(seq 600); do
    if grep --quiet "members run" "$work/server.log"; then return; fi
    kill -0 "$server"
    sleep 0.1
  done
  echo "$name: the cluster did not start within 60 s" >&2
  exit 1
}
