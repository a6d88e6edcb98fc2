#!/usr/bin/env bash
# Packages the SDK and the crates below it, and builds one of the SDK's examples from those packages alone, outside the
# workspace. Run it before a release.
set -euo pipefail
cd "$(dirname "$0")/.."
CARGO_TARGET_DIR=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
export CARGO_TARGET_DIR
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
crates=(quorate-core quorate-proto quorate)
version=$(cargo pkgid quorate | sed 's/.*[@#]//')

# The build below verifies the packages.
cargo publish --dry-run --registry crates-io --locked --allow-dirty --no-verify "${crates[@]/#/--package=}"
cargo package --locked --allow-dirty --no-verify "${crates[@]/#/--package=}"

cp Cargo.lock rust-toolchain.toml "$work"
cd "$work"
cat >Cargo.toml <<END
[package]
name = "sdk-user"
edition = "2024"

[dependencies]
quorate = "$version"
tokio = { version = "1", features = ["macros", "rt"] }

[profile.dev]
debug = false

[patch.crates-io]
END
for crate in "${crates[@]}"; do
  # Packages have fixed file times, with which cargo would reuse the build of an earlier run.
  tar --extract --touch --file "$CARGO_TARGET_DIR/package/$crate-$version.crate"
  test -s "$crate-$version/LICENSE"
  test -s "$crate-$version/README.md"
  echo "$crate = { path = \"$crate-$version\" }" >>Cargo.toml
done
mkdir -p src/bin
# shellcheck disable=SC2016
sed -n '/^```rust/,/^```$/{/^```/d; p}' "quorate-$version/README.md" >src/bin/readme.rs
cp "quorate-$version/examples/election.rs" src/main.rs
cargo build
echo "passed: a program builds from the SDK's packages"
