#!/usr/bin/env bash
# Downloads the newest ZooKeeper and etcd from Debian sid, and conda-forge's Consul, into target/peers, for run.py.
#
# Installs no packages and leaves the system's APT sources unchanged. Requires apt-get, micromamba, python3 and java.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
peers=${CARGO_TARGET_DIR:-$root/target}/peers
command -v java >/dev/null || { echo "java not found; install it with: apt-get install default-jre-headless" >&2; exit 1; }

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial" "$work/cache/archives/partial" "$work/packages" "$work/files"
# An empty dpkg status file makes APT list all of ZooKeeper's dependencies, even the installed ones.
touch "$work/status"
cat >"$work/sid.sources" <<END
Types: deb
URIs: http://deb.debian.org/debian
Suites: sid
Components: main
Signed-By: /usr/share/keyrings/debian-archive-keyring.gpg
END
cat >"$work/apt.conf" <<END
Dir::Etc::SourceList "/dev/null";
Dir::Etc::SourceParts "$work";
Dir::Etc::PreferencesParts "/dev/null";
Dir::State::Lists "$work/lists";
Dir::State::status "$work/status";
Dir::Cache "$work/cache";
APT::Install-Recommends "false";
APT::Sandbox::User "";
END
export APT_CONFIG=$work/apt.conf
apt-get update --quiet=2
packages=$(apt-get install --simulate zookeeper etcd-server etcd-client |
  sed --quiet 's/^Inst \(etcd-server\|etcd-client\|lib[^ ]*-java\) .*/\1/p')
(
  cd "$work/packages"
  # shellcheck disable=SC2086  # one word for each package
  apt-get download --quiet=2 $packages
  for package in *.deb; do dpkg-deb --extract "$package" "$work/files"; done
)

# Copy the jars on the Class-Path of zookeeper.jar, plus an SLF4J logging backend.
jars=$work/files/usr/share/java
rm -rf "$peers"
mkdir -p "$peers/zookeeper"
python3 - "$jars/zookeeper.jar" <<'END' >"$work/names"
import sys
import zipfile

manifest = zipfile.ZipFile(sys.argv[1]).read("META-INF/MANIFEST.MF").decode().replace("\r\n", "\n").replace("\n ", "")
paths = next(line for line in manifest.splitlines() if line.startswith("Class-Path: ")).split()[1:]
print(*(path.rsplit("/", 1)[-1] for path in paths), "zookeeper.jar", "slf4j-simple.jar", sep="\n")
END
while read -r name; do
  if [[ -e $jars/$name ]]; then cp --dereference "$jars/$name" "$peers/zookeeper/"; fi
done <"$work/names"
# Debian's manifests put /usr/share/java on the class path, where another version of ZooKeeper may be installed.
python3 - "$peers"/zookeeper/*.jar <<'END'
import re
import sys
import zipfile

MANIFEST = "META-INF/MANIFEST.MF"
for path in sys.argv[1:]:
    with zipfile.ZipFile(path) as jar:
        # A line that starts with a space continues the previous one.
        manifest, found = re.subn(rb"(?m)^Class-Path:.*\n(?: .*\n)*", b"", jar.read(MANIFEST))
        if not found:
            continue
        entries = {name: jar.read(name) for name in jar.namelist()} | {MANIFEST: manifest}
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as jar:
        for name, data in entries.items():
            jar.writestr(name, data)
END
cp "$work"/files/usr/bin/{etcd,etcdctl} "$peers/"
consul=1.7.3
micromamba create --yes --quiet --prefix "$work/consul" --channel conda-forge "consul=$consul"
cp "$work/consul/bin/consul" "$peers/"
echo "$consul" >"$peers/consul.version"
version() { dpkg-deb --field "$work/packages/$1"_*.deb Version; }
version libzookeeper-java >"$peers/zookeeper.version"
version etcd-server >"$peers/etcd.version"
echo "downloaded to $peers: ZooKeeper $(cat "$peers/zookeeper.version"), etcd $(cat "$peers/etcd.version") and Consul $consul"
