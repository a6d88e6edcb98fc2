#!/usr/bin/env bash
# Builds the files of a release into target/release-files; docs/operate/deployment.md lists them. Requires helm,
# cargo-cyclonedx, Go, a JDK, Maven, python3 with venv, and what book/build.sh and debian/build.sh require.
#
# PROGRAMS=dir      package quorated and quorate from this directory instead of building them with build.sh
# TUNE=0            see build.sh
set -euo pipefail
cd "$(dirname "$0")/.."
out=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/release-files")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Check first, because the build can take an hour.
for tool in cargo-cyclonedx go helm help2man dpkg-deb mvn python3 strip; do
  command -v "$tool" >/dev/null || { echo "$tool is missing" >&2 && exit 1; }
done
# With zig as its linker, the wheel also runs on a glibc that is older than this machine's.
python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check 'maturin[zig]>=1.9.4,<2' twine wheel
book=$(deploy/book/build.sh)
deploy/components/notices.py programs "$work/licenses"

PROGRAMS=${PROGRAMS:-$(deploy/build.sh)}
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export PROGRAMS SOURCE_DATE_EPOCH
version=$("$PROGRAMS/quorated" --version | cut -d' ' -f2)
rm -rf "$out"
mkdir -p "$out"

# pack NAME [DIRECTORY]: packs a directory of $work, by default NAME, with the same bytes for the same contents.
pack() {
  tar --create --directory "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" \
    "${2:-$1}" | gzip --no-name >"$out/$1.tar.gz"
}

echo "== the lists of components" >&2
deploy/components/sbom.py "$version" "$out" >&2

echo "== the archives" >&2
name=quorate-$version-linux-$(uname -m)
install -D --strip --target-directory "$work/$name/bin" "$PROGRAMS/quorated" "$PROGRAMS/quorate"
if [[ -f $PROGRAMS/build.txt ]]; then cat "$PROGRAMS/build.txt"; else echo custom; fi >"$work/$name/bin/build.txt"
# The files keep their paths, because the manual names them.
git ls-files -z LICENSE ./*.md docker-compose.yml docs proto/proto client/{examples,go,java} \
  client/python/examples deploy/{consul,container/kubectl.txt,helm/quorate,monitoring,systemd} |
  xargs -0 cp --parents --target-directory "$work/$name"
cp --recursive "$book" "$work/$name/book"
cp --recursive "$work/licenses" "$work/$name"
client/java/package.sh "$work/$name/maven" >&2
sed -e '1,/^ARG BUILD_BASE/d' -e '/^FROM .* AS build$/,/^$/d' -e 's/ --from=build//' \
  -e 's#/source/target/shipped/#bin/#g' -e 's#/source/target/##' Dockerfile >"$work/$name/Dockerfile"
pack "$name"
cp --recursive "$work/$name/proto/proto" "$work/quorate-proto-$version"
cp LICENSE "$work/quorate-proto-$version"
pack "quorate-proto-$version"

echo "== the Go module" >&2
# The archive has no directory of its own, so the directory into which it is unpacked is the proxy.
client/go/package.sh "$version" "$work"
pack "quorate-go-proxy-$version" quorate.invalid

echo "== the Debian package" >&2
deb=$(deploy/debian/build.sh)
cp "$deb" "$out"

echo "== the chart" >&2
helm package deploy/helm/quorate --destination "$work" >/dev/null
cp "$work/quorate-$version.tgz" "$out/quorate-chart-$version.tgz"

echo "== the wheel" >&2
PATH=$work/venv/bin:$PATH maturin build --release --locked --zig --compatibility manylinux_2_28 \
  --manifest-path client/python/Cargo.toml --out "$work" >&2
"$work/venv/bin/wheel" unpack --dest "$work/wheel" "$work"/*.whl >&2
metadata=$(echo "$work"/wheel/*/*.dist-info)
deploy/components/notices.py python "$metadata/licenses"
# A list that maturin has added names the directories of this machine.
rm -rf "$metadata/sboms"
install -D --mode 644 --target-directory "$metadata/sboms" "$out/quorate-python-$version.cdx.json"
"$work/venv/bin/wheel" pack --dest-dir "$out" "$work"/wheel/* >&2
"$work/venv/bin/twine" check --strict "$out"/*.whl >&2

(cd "$out" && sha256sum quorate* >SHA256SUMS)
echo "$out"
