#!/usr/bin/env bash
# Lints the console's JavaScript with ESLint, and checks its JSDoc types with tsc. Requires node, npm and an npm registry.
# It also lints the caller of the xDS tests, which saves a second installation of ESLint.
set -euo pipefail
cd "$(dirname "$0")"
# These files have no JSDoc types yet. Do not add to the list.
untyped=(account actions balancing cluster common configuration console diff editor history locks search
  services sessions yaml)

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp -r ./*.json eslint.config.js ../src/assets "$work"
cp ../../../tests/third_party/xds/callers/caller.js "$work/caller.cjs"
cd "$work"
npm ci --silent --no-audit --no-fund --ignore-scripts
node_modules/.bin/eslint assets
node_modules/.bin/eslint --global process,Buffer caller.cjs
for name in "${untyped[@]}"; do sed -i '1i // @ts-nocheck' "assets/$name.js"; done
node_modules/.bin/tsc
