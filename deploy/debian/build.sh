#!/usr/bin/env bash
# Builds target/debian/quorate_VERSION_ARCH.deb. Requires cargo, python3, dpkg-deb, help2man, libkrb5-dev and libclang-dev.
#
# PROGRAMS=dir      package quorated and quorate from this directory instead of building them with ../build.sh
# TUNE=0            see ../build.sh
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
target=${CARGO_TARGET_DIR:-$root/target}
# Check first, because the build can take an hour.
for tool in dpkg-deb help2man objdump python3 strip; do
  if ! command -v "$tool" >/dev/null; then
    echo "$tool is missing: run 'apt-get install dpkg help2man binutils python3'" >&2
    exit 1
  fi
done
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
"$root/deploy/components/notices.py" programs "$work/licenses"
if [[ -z ${PROGRAMS:-} ]]; then
  PROGRAMS=$("$root/deploy/build.sh")
fi
version=$("$PROGRAMS/quorated" --version | cut -d' ' -f2)
architecture=$(dpkg --print-architecture)
package=$work/quorate
put() { install -D --mode "$1" "$2" "$package/$3"; }

put 755 "$PROGRAMS/quorated" usr/bin/quorated
put 755 "$PROGRAMS/quorate" usr/bin/quorate
strip --strip-unneeded "$package/usr/bin/quorated" "$package/usr/bin/quorate"
# Use the packaged program, even if an earlier manual installation has left one in /usr/local/bin.
for unit in "$root/deploy/systemd/"*.service; do
  sed -e '/^# systemd looks for/d' -e 's#^ExecStart=#&/usr/bin/#' "$unit" >"$work/unit"
  put 644 "$work/unit" "lib/systemd/system/${unit##*/}"
done
put 644 "$here/quorate.sysusers" usr/lib/sysusers.d/quorate.conf
put 644 "$here/copyright" usr/share/doc/quorate/copyright
for notices in "$work/licenses/"*; do put 644 "$notices" "usr/share/doc/quorate/licenses/${notices##*/}"; done
if [[ -f $PROGRAMS/build.txt ]]; then put 644 "$PROGRAMS/build.txt" usr/share/doc/quorate/build.txt; fi
put 644 "$root/deploy/monitoring/alerts.yml" usr/share/doc/quorate/alerts.yml
put 644 "$root/deploy/monitoring/dashboard.json" usr/share/doc/quorate/dashboard.json
commit_time=$(git -C "$root" log -1 --format=%ct 2>/dev/null || echo 0)
SOURCE_DATE_EPOCH=$commit_time "$here/manual.sh" "$PROGRAMS" "$work/manual"
gzip --best --no-name "$work/manual/"*
for page in "$work/manual/"*; do put 644 "$page" "usr/share/man/man1/${page##*/}"; done
"$PROGRAMS/quorate" completions bash >"$work/completions"
put 644 "$work/completions" usr/share/bash-completion/completions/quorate
"$PROGRAMS/quorated" config --print-default >"$work/quorate.toml"
# The member must not start until the operator has set member_id and initial_cluster. Without initial_cluster, it would
# bootstrap a cluster of its own.
sed --in-place -e 's/^member_id = .*/# member_id = 1/' -e 's#^data_dir = .*#data_dir = "/var/lib/quorate"#' \
  -e '/^# initial_cluster = /a initial_cluster = "CHANGE ME"' \
  -e 's/^#* *default_access = .*/default_access = "deny"/' \
  -e 's/^#* *admin_access = .*/admin_access = "roles"/' "$work/quorate.toml"
put 644 "$work/quorate.toml" etc/quorate/quorate.toml
printf 'quorate (%s) stable; urgency=medium\n\n  * See CHANGELOG.md in the source tree.\n\n -- The Quorate project <maintainers@quorate.invalid>  %s\n' \
  "$version" "$(date --rfc-email --date="@$commit_time")" \
  | gzip --best --no-name >"$work/changelog.gz"
put 644 "$work/changelog.gz" usr/share/doc/quorate/changelog.gz

libc=$(objdump --private-headers "$PROGRAMS/quorated" | grep --only-matching 'GLIBC_[0-9.]*' | sort --version-sort | tail -1)
kerberos=$(objdump --private-headers "$PROGRAMS/quorated" | sed --quiet 's/.*NEEDED *libgssapi_krb5.*/, libgssapi-krb5-2/p')
mkdir "$package/DEBIAN"
cat >"$package/DEBIAN/control" <<CONTROL
Package: quorate
Version: $version
Architecture: $architecture
Maintainer: The Quorate project <maintainers@quorate.invalid>
Installed-Size: $(du --summarize --apparent-size --block-size=1024 "$package" | cut -f1)
Depends: libc6 (>= ${libc#GLIBC_}), libgcc-s1$kerberos, ca-certificates, systemd | systemd-standalone-sysusers
Section: net
Priority: optional
Description: coordination service with locks, watches and a service registry
 Three or five members store a tree of small nodes for configuration, locks,
 leader elections and service discovery, and replicate every change with Raft.
 Clients use gRPC, the command line, or the ZooKeeper protocol.
CONTROL
echo /etc/quorate/quorate.toml >"$package/DEBIAN/conffiles"
for script in postinst postrm; do install --mode 755 "$here/$script" "$package/DEBIAN/$script"; done
(cd "$package" && find usr lib -type f -print0 | sort --zero-terminated | xargs -0 md5sum >DEBIAN/md5sums)

mkdir -p "$target/debian"
deb=$target/debian/quorate_${version}_$architecture.deb
dpkg-deb --root-owner-group --build "$package" "$deb" >/dev/null
echo "$deb"
