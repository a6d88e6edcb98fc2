#!/usr/bin/env bash
# rustc wrapper that adds coverage instrumentation to the quorate crates.
# Build scripts and proc macros are skipped because they are not linked to libFuzzer.
set -euo pipefail
flags=()
if [[ " $* " != *" proc-macro "* && " $* " != *" build_script_build "* && " $* " == *" --crate-name quorate"* ]]; then
  read -ra flags <<<"$FUZZ_FLAGS -Cdebug-assertions=on"
fi
exec "$@" "${flags[@]}"
