#!/usr/bin/env bash
# Fuzzes all targets, or the named ones, for a number of seconds each: fuzz/run.sh 3600 zookeeper log
# FUZZ_QUICK=1 builds in seconds, but the parsers get no coverage guidance. Use it only as a smoke test.
# Failing inputs are saved as target/fuzz/TARGET-*. Reproduce one with `fuzz/run.sh FILE TARGET`.
set -euo pipefail
cd "$(dirname "$0")/.."
what=${1:-60}
shift || true

target=${CARGO_TARGET_DIR:-$PWD/target}
# Coverage instrumentation for libFuzzer. cargo-fuzz sets the same flags on a nightly toolchain.
export FUZZ_FLAGS="-Cpasses=sancov-module -Ccodegen-units=1 -Cllvm-args=-sanitizer-coverage-level=4 \
-Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
-Cllvm-args=-sanitizer-coverage-trace-compares"
program=(--locked --quiet -p quorate-fuzz --features libfuzzer --bin quorate-fuzz)
if [[ -n ${FUZZ_QUICK:-} ]]; then
  built=$target/debug
  read -ra flags <<<"$FUZZ_FLAGS"
  cargo rustc "${program[@]}" -- "${flags[@]}"
else
  built=$target/harness
  RUSTC_WORKSPACE_WRAPPER=$PWD/fuzz/instrument.sh cargo build --profile harness "${program[@]}"
fi
mkdir -p "$target/fuzz"
if ! names=$("$built/quorate-fuzz" "$target/fuzz/inputs" 2>"$target/fuzz/seeds.log"); then
  cat "$target/fuzz/seeds.log"
  exit 1
fi
mapfile -t all <<<"$names"
for name in "${@:-${all[@]}}"; do
  run=(env QUORATE_FUZZ="$name" "$built/quorate-fuzz" -rss_limit_mb=1024 -timeout=10 -artifact_prefix="$target/fuzz/$name-")
  if [[ -f $what ]]; then
    "${run[@]}" "$what"
    continue
  fi
  if ! "${run[@]}" -seed=1 -max_total_time="$what" -print_final_stats=1 "$target/fuzz/inputs/$name" >"$target/fuzz/$name.log" 2>&1; then
    tail -n 40 "$target/fuzz/$name.log"
    exit 1
  fi
  printf '%-12s %s\n' "$name" "$(sed -n 's/^stat::number_of_executed_units: *\(.*\)/\1 inputs/p; s/^stat::peak_rss_mb: *\(.*\)/\1 MiB/p' "$target/fuzz/$name.log" | paste -sd' ')"
done
