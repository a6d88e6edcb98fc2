#!/usr/bin/env bash
# Installs, upgrades and purges the package in a temporary overlay of the root file system, while a member runs as the
# service user. Requires root (for the mount namespace), lintian and systemd.
#
# PROGRAMS=dir      see build.sh
# TUNE=1            test the profile-guided build; the default is the plain one, which is quicker to make
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
deb=$(TUNE=${TUNE:-0} "$here/build.sh" | tail -1)
lintian --allow-root --fail-on error,warning "$deb"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp "$deb" "$work/quorate.deb"
dpkg-deb --raw-extract "$deb" "$work/later"
licenses=$work/later/usr/share/doc/quorate/licenses
grep --quiet '^zstd-sys .*: zstd/LICENSE$' "$licenses/crates.txt"
test -s "$licenses/rust-std.html"
# Repackage with a higher version number, to test the upgrade.
sed --in-place 's/^Version: .*/Version: 99.0.0/' "$work/later/DEBIAN/control"
dpkg-deb --root-owner-group --build "$work/later" "$work/later.deb" >/dev/null

if ! unshare --mount true 2>/dev/null; then
  echo "skipped: the installation, which needs namespaces" | tee --append "${CHECK_OMISSIONS:-/dev/null}"
  exit 0
fi
mkdir "$work/layers" "$work/root"
# shellcheck disable=SC2016  # the inner shell expands these variables
unshare --mount --pid --fork --kill-child bash -euo pipefail -c '
  work=$1
  mount -t tmpfs tmpfs "$work/layers"
  mkdir "$work/layers/upper" "$work/layers/work"
  mount -t overlay overlay -o "lowerdir=/,upperdir=$work/layers/upper,workdir=$work/layers/work" "$work/root"
  mkdir -p "$work/root/packages"
  cp "$work/quorate.deb" "$work/later.deb" "$work/root/packages/"
  mount -t proc proc "$work/root/proc"
  mount --rbind /dev "$work/root/dev"
  chroot "$work/root" bash -euo pipefail -c "$2"
' bash "$work" '
  dpkg --install /packages/quorate.deb >/dev/null
  systemd-analyze verify /lib/systemd/system/{quorated,quorate-zookeeper-sync}.service
  test ! -e /var/lib/quorate/LOCK  # installing must not start the service
  if quorated serve --config /etc/quorate/quorate.toml 2>/tmp/error; then exit 1; fi
  grep --quiet member_id /tmp/error
  sed --in-place "s/^# member_id/member_id/; s/^disk_reserve_mb.*/disk_reserve_mb = 1/" /etc/quorate/quorate.toml
  if timeout 20 quorated serve --config /etc/quorate/quorate.toml 2>/tmp/error; then exit 1; fi
  grep --quiet "initial_cluster: .*CHANGE ME" /tmp/error  # an id alone must not bootstrap a cluster
  sed --in-place "s|CHANGE ME|1=127.0.0.1:10401/127.0.0.1:10400|" /etc/quorate/quorate.toml
  sed --in-place "s|^# audit_log = .*|audit_log = \"/var/log/quorate/audit.log\"|" /etc/quorate/quorate.toml
  # systemd does not run here, so create the directories as it would.
  logs=$(sed --quiet "s/^LogsDirectory=//p" /lib/systemd/system/quorated.service)
  install --directory --owner quorate --group quorate --mode 700 /var/lib/quorate "/var/log/${logs:?the unit has no LogsDirectory}"
  # These ports lie below the range of tests/support/ports.py, whose suites may run at the same time.
  setpriv --reuid quorate --regid quorate --clear-groups quorated serve --config /etc/quorate/quorate.toml \
    --client-listen 127.0.0.1:10400 --peer-listen 127.0.0.1:10401 --http-listen 127.0.0.1:10480 2>/tmp/log &
  member=$!
  admin="quorate --endpoints unix:/var/lib/quorate/admin.sock"
  SECONDS=0
  until $admin create /kept 1 >/dev/null 2>&1 || ((SECONDS >= 60)); do sleep 0.1; done
  $admin get /kept
  dpkg --install /packages/later.deb >/dev/null
  kill -0 $member  # the upgrade must not stop the running member
  $admin get /kept
  grep --quiet "^member_id = 1" /etc/quorate/quorate.toml
  dpkg --purge quorate
  kill $member
  for _ in $(seq 600); do kill -0 $member 2>/dev/null || break; sleep 0.1; done
  if kill -0 $member 2>/dev/null; then echo "the member did not exit within 60 s"; exit 1; fi
  wait $member
  test -d /var/lib/quorate/log
  test -s /var/log/quorate/audit.log  # the path in docs/operate/security.md
'
echo "passed: install, upgrade with a running member, and purge without data loss"
