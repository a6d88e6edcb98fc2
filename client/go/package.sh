#!/usr/bin/env bash
# Adds the library to a Go module proxy: a directory that GOPROXY can name as file://DIR, or on any static web server.
# usage: client/go/package.sh VERSION DIR
#
# SOURCE_DATE_EPOCH=seconds     the version's time. Defaults to that of the last commit
set -euo pipefail
if [[ $# -ne 2 || ! $1 =~ ^[01]\.[0-9]+\.[0-9]+(-[0-9A-Za-z.-]+)?$ ]]; then
  echo "usage: $0 VERSION DIR, with a version such as 0.8.0" >&2
  exit 2
fi
module=quorate.invalid/quorate
version=v$1
out=$(realpath --canonicalize-missing "$2/$module/@v")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$(dirname "$0")"
time=$(date --utc --date "@${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}" +%FT%TZ)

# The tests and scripts need the rest of the repository.
mkdir -p "$out" "$work/$module@$version"
git ls-files -z -- . ':!*_test.go' ':!*.sh' | xargs -0 cp --parents --target-directory "$work/$module@$version"
cp example_test.go "$work/$module@$version"
cp go.mod "$out/$version.mod"
printf '{"Version": "%s", "Time": "%s"}\n' "$version" "$time" >"$out/$version.info"

# The archive has no directories and no times, so the same files give the same bytes.
cd "$work"
python3 - "$out/$version.zip" <<'END'
import pathlib, sys, zipfile

with zipfile.ZipFile(sys.argv[1], "w") as archive:
    for path in sorted(path for path in pathlib.Path().rglob("*") if path.is_file()):
        archive.writestr(zipfile.ZipInfo(str(path)), path.read_bytes(), zipfile.ZIP_DEFLATED)
END
basename --suffix .info "$out"/*.info >"$out/list"
