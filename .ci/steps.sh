# shellcheck shell=bash
# Times the steps of .ci/run and .ci/release, and reports them at the end. Source it in the root of the checkout.
mkdir -p "${CARGO_TARGET_DIR:-target}"
target=$(realpath "${CARGO_TARGET_DIR:-target}")
# shellcheck disable=SC2034
debug=$target/debug
# Nothing is compiled twice here, so incremental compilation would only cost time and disk space.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=4
# Steps and suites add a line to this file for whatever they skip.
export SKIPPED=$target/skipped.log
: >"$SKIPPED"
# A failed suite adds its first errors to this file, because the output of other suites follows its own.
export FAILURES=$target/failures.log
: >"$FAILURES"
: >"$target/tests.log"

# The project's CI machine keeps the data and binaries of the releases outside the repository.
for released in "${QUORATE_RELEASED:-}" ../shared/released target/released; do
  if [[ -d $released ]]; then
    QUORATE_RELEASED=$(realpath "$released")
    export QUORATE_RELEASED
    break
  fi
done

# The slowest tests of the fault harness, which .ci/run leaves to .ci/release.
# shellcheck disable=SC2034
slowest_tests=(programs_with_stubs leases_are_exclusive_across_a_restore
  members_move_to_tls_and_back below_the_reserve_backups_and_repairs distant_members_with_slow_disks
  a_misconfigured_link_reports a_leader_whose_disk_hangs_exits a_restore_does_not_crash a_subtree_too_large
  a_member_cut_off_from_its_peers calls_prefer_the_local_cluster a_diverged_member_is_reported a_member_with_a_hung_fsync
  a_dropped_connection_is_replaced a_link_between_clusters_with_slow_disks on_a_slow_link_a_removal_overtakes
  earlier_releases_upgrade a_successor_keeps_the_leadership_that_it_won an_ordinary_checkpoint_follows_each_failed
  leadership_moves_between_the_last_release a_new_leader_needs_no_search an_outage_counts_against_no_timer
  a_permanently_lagging_follower a_killed_instance_is_ejected a_rolling_restart_neither_loses
  writes_to_a_distant_quorum memory_follows_the_data_after_a_restart fails_over_with_delays_of_seconds
  stalled_commits_do_not_count)

steps=() failed=() name="" began=$SECONDS build="" lints="" cluster=""
finish_step() { if [[ -n $name ]]; then steps+=("$(printf '%5d s  %s' $((SECONDS - began)) "$name")"); fi; }
step() {
  finish_step
  name="$*" began=$SECONDS
  printf '\n== %s\n' "$name"
}
skip() { echo "$name: skipped $*" | tee --append "$SKIPPED"; }
report() {
  status=$?
  for process in $build $lints $cluster; do kill "$process" 2>/dev/null || true; done
  finish_step
  printf '\n== %s\n' "time of each step"
  printf '%s\n' "${steps[@]}"
  printf '\n== %s\n' skipped
  sort --unique "$SKIPPED" | grep . || echo nothing
  if [[ $status -ne 0 ]]; then
    echo "failed in: ${failed[*]:-$name}"
    # A failed test prints its members' logs after its own message, so repeat the message.
    grep --no-messages -A 6 '^---- .* stdout ----$' "$target/tests.log" | cut -c -500 || true
    cut -c -500 "$FAILURES"
  fi
}
trap report EXIT

# Runs a command, and ends it after that many minutes, so that a hang fails its own step.
within() { timeout --verbose --kill-after=30 "$1m" "${@:2}" </dev/null > >(tee --append "$target/tests.log"); }

# Installs a conda-forge package into the target directory if its program is missing.
conda_tool() {
  if ! command -v "$1" >/dev/null && command -v micromamba >/dev/null &&
    micromamba create --yes --quiet --prefix "$target/$1" --channel conda-forge "$2" >/dev/null; then
    PATH=$target/$1/bin:$PATH
  fi
}

# Installs a subcommand of cargo if it is missing.
cargo_tool() {
  conda_tool "cargo-$1" "cargo-$1"
  if ! cargo "$1" --version >/dev/null 2>&1; then
    # Optimising the tool would take much longer than running it once.
    CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=off cargo install "cargo-$1" --locked
  fi
}

# Installs Debian packages without starting their services. A new machine has no package lists, or outdated ones.
system_packages() {
  # One unreachable source fails the update. That matters only if the installation fails too.
  apt-get update --quiet || echo "some package lists could not be updated" >&2
  RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install --yes --quiet --no-install-recommends \
    --option DPkg::Lock::Timeout=600 "$@"
}
