# shellcheck shell=bash disable=SC2034
# The last release and the commit that it was built from, for scripts to source.
last_release=0.9.1
release_commit=aaafd67

# has_binaries DIRECTORY: returns whether the directory has the release's programs, or an archive of them.
has_binaries() {
  local directory=$1/$release_commit
  [[ -x $directory/quorated && -x $directory/quorate || -f $directory/binaries-x86_64.tar.xz ]]
}
