# shellcheck shell=bash
# Records each check's result for the files that it tested. Source it in the root of the checkout.
mkdir -p "${CARGO_TARGET_DIR:-target}/checks/omissions"
target=$(realpath "${CARGO_TARGET_DIR:-target}")
# One line for each run of a check: tree, check, result, seconds, end.
results=$target/checks/results.tsv
touch "$results"

# Prints the id of the git tree that a commit of all files would have. Committing them later keeps the results.
current_tree() (
  set -e
  scratch=$(mktemp --directory)
  trap 'rm -rf "$scratch"' EXIT
  # With a copy of the index, git reads only the files that have changed.
  cp --preserve=timestamps "$(git rev-parse --git-path index)" "$scratch/index"
  export GIT_INDEX_FILE=$scratch/index
  # git fails if a file vanishes while it reads them. No other run has the id that is printed then.
  if git add --all; then git write-tree | cut -c -12; else echo "unknown_$SRANDOM"; fi
)

# omissions_file CHECK TREE: names the file with a line for each skipped part and each expected failure of that run.
omissions_file() { echo "$target/checks/omissions/$2-$1"; }

# count_omissions FILE...: prints a suffix for a result, such as "; 2 skipped; 8 failed as expected".
count_omissions() {
  cat /dev/null "$@" | awk '
    /^skipped: / { skipped++ }
    /^expected failure: / { expected++ }
    END {
      if (skipped) printf "; %d skipped", skipped
      if (expected) printf "; %d failed as expected", expected
    }'
}

# record TREE CHECK RESULT SECONDS
record() { printf '%s\t%s\t%s\t%s\t%s\n' "$@" "$(date --utc +%FT%TZ)" >>"$results"; }

# last_record CHECK [TREE]: prints the check's latest line for that tree, or for any.
last_record() { grep -- "^${2:-\w*}"$'\t'"$1"$'\t' "$results" | tail --lines 1 || true; }

# has_passed CHECK TREE
has_passed() { [[ $(last_record "$@" | cut --fields 3) == passed ]]; }
