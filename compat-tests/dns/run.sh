#!/usr/bin/env bash
# Tests service discovery with unmodified programs: the resolvers dig, dnsmasq and unbound (which caches answers and randomises
# the case of queries), and the consumers nginx, HAProxy and Prometheus. Installs these from Debian if they are missing;
# everything else is removed on exit. Requires python3 with venv, and a package index for pip.
#
# QUORATED=path     use this server instead of target/debug/quorated; `quorate` must be in the same directory
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
for program in dig:bind9-dnsutils unbound:unbound dnsmasq:dnsmasq-base nginx:nginx-light haproxy:haproxy prometheus:prometheus; do
  if ! command -v "${program%:*}" >/dev/null; then
    RUNLEVEL=1 apt-get install --yes --quiet --no-install-recommends "${program#*:}"
  fi
done
# shellcheck source=compat-tests/generated.sh
. "$here/../generated.sh"
extra_args=(--dns-port 15353)
start_cluster

export PYTHONPATH="$work/stubs:$here/.." PYTHONDONTWRITEBYTECODE=1 QUORATE_PORT="$port" DNS_PORT=15353 WORK="$work" QUORATED="$quorated"
timeout 120 "$python" "$here/dns_test.py"
timeout 120 "$python" "$here/followers_test.py"
