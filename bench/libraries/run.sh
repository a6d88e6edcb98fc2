#!/usr/bin/env bash
# Measures each library beside its language's usual client: etcd's clientv3, Curator or kazoo. Requires Go, a JDK and
# Maven. --help lists the options.
# usage: QUORATED=RELEASE_BUILD bench/libraries/run.sh [OPTION...]
#
# LANGUAGES=names   measure only these. Default: "go java python"
# PEERS=path        use this directory of ZooKeeper and etcd. Default: target/peers, filled by ../install-peers.sh
# WHEEL=path        use this Python SDK instead of building it
set -euo pipefail
: "${QUORATED:?must name a release build of the server}"
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
work=$(mktemp -d)
trap 'rm -rf -- "$work"' EXIT
python=$(python3 "$root/tests/support/tools.py")
QUORATED=$(realpath "$QUORATED")
export QUORATED WORK=$work PYTHONPATH=$root/tests
export PEERS=${PEERS:-${CARGO_TARGET_DIR:-$root/target}/peers}
[[ -e $PEERS/etcd.version ]] || "$root/bench/install-peers.sh"

read -ra languages <<<"${LANGUAGES:-go java python}"
for language in "${languages[@]}"; do
  case $language in
  go) go build -C "$here/go" -o "$work/go" . ;;
  java)
    library=$root/client/java
    mvn --batch-mode --quiet --file "$library" compile dependency:build-classpath -DincludeScope=runtime \
      -Dmdep.outputFile="$work/classpath"
    CLASSPATH=$work/classes:$library/target/classes:$(<"$work/classpath")
    CLASSPATH+=:$("$root/tests/support/maven.sh" org.apache.curator:curator-recipes:5.9.0)
    export CLASSPATH
    javac -Xlint:all,-path,-classfile -Werror -d "$work/classes" "$here"/../java/*.java
    ;;
  python) "$python" -m pip install --quiet --target "$work/sdk" "${WHEEL:-$root/client/python}" ;;
  *) echo "unknown language: $language" >&2 && exit 2 ;;
  esac
done
ulimit -n "$(ulimit -Hn)"
"$python" "$here/compare.py" "${languages[@]}" "$@"
