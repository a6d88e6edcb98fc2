# shellcheck shell=bash disable=SC2034
# The releases and the commits that they were built from, for scripts to source.
declare -A release_commits=(
  [0.1.0]=b77a135
  [0.2.0]=1ebe57d
  [0.3.0]=bee900d
  [0.4.0]=98435e0
  [0.5.0]=e53208e
  [0.6.0]=f509ccd
  [0.7.0]=2ac6d73
  [0.8.0]=6e500a3
  [0.9.0]=827f49d
)
mapfile -t releases < <(printf '%s\n' "${!release_commits[@]}" | sort --version-sort)
last_release=${releases[-1]}

# has_binaries DIRECTORY VERSION: returns whether the directory has that release's programs, or an archive of them.
has_binaries() {
  local directory=$1/${release_commits[$2]}
  [[ -x $directory/quorated && -x $directory/quorate || -f $directory/binaries-x86_64.tar.xz ]]
}
