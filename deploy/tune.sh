#!/usr/bin/env bash
# Builds the fastest quorated, by profile-guided optimisation: builds one that counts how often its code runs, gives three
# of them work on loopback, and builds again with their counts. Puts it into target/tuned, beside quorate-bench.
# The steps are those of https://doc.rust-lang.org/rustc/profile-guided-optimization.html
#
# Arguments go to cargo, such as `--features otlp`.
# LLVM_PROFDATA=program   LLVM's tool for the counts, if it is neither rustup's nor on the PATH
set -euo pipefail
cd "$(dirname "$0")/.."
mkdir -p "${CARGO_TARGET_DIR:-target}"
target=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
host=$(rustc -vV | sed -n 's/^host: //p')
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')

# The format of the counts changes with LLVM's version.
profdata=
for program in "${LLVM_PROFDATA:-}" "$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata" "llvm-profdata-$llvm" llvm-profdata; do
  if [[ $("$program" --version 2>/dev/null) == *"version $llvm."* ]]; then
    profdata=$program
    break
  fi
done
if [[ -z $profdata ]]; then
  echo "tune.sh needs llvm-profdata of LLVM $llvm: run 'rustup component add llvm-tools' or 'apt-get install llvm-$llvm'" >&2
  exit 1
fi

work=$(mktemp -d "$target/tuning.XXXXXX")
trap 'rm -r "$work"' EXIT
built=$work/$host/dist/quorated
options=("$@")
read -ra own_flags <<<"${RUSTFLAGS:-}"

# Builds quorated with these flags of rustc. With --target, build scripts and macros do not get them.
build() {
  local flags
  flags=$(printf '%s\037' ${own_flags[@]+"${own_flags[@]}"} "$@")
  CARGO_ENCODED_RUSTFLAGS=${flags%?} \
    cargo build --locked --profile dist -p quorate-server --target "$host" --target-dir "$work" ${options[@]+"${options[@]}"}
}

echo "1/4 the load generator" >&2
cargo build --locked --profile dist -p quorate-bench

echo "2/4 a member that counts" >&2
build "-Cprofile-generate=$work/counts"

echo "3/4 work for three of them" >&2
QUORATED=$built "$target/dist/quorate-bench" train
"$profdata" merge --output "$work/counts.profdata" "$work/counts"

echo "4/4 the tuned member" >&2
tuning=("-Cprofile-use=$work/counts.profdata")
# Keeps code that never ran apart, so that it takes no memory. lld, the linker of this host, must be told; GNU ld does it anyway.
if [[ $host == x86_64-unknown-linux-gnu ]]; then tuning+=("-Clink-arg=-Wl,-z,keep-text-section-prefix"); fi
build "${tuning[@]}"

mkdir -p "$target/tuned"
install "$built" "$target/dist/quorate-bench" "$target/tuned"
echo "$target/tuned/quorated"
