#!/usr/bin/env bash
# Proves that programs which know nothing of Quorate find its services. Resolvers: dig, dnsmasq, and unbound, which asks in mixed
# letters and keeps what it is told. Callers: nginx, HAProxy and Prometheus. Leaves nothing behind but these programs, which it
# installs from Debian's packages if they are missing.
# Needs python3 with venv and a package index that pip reaches.
#
# QUORATED=path     use this server instead of target/debug/quorated; `quorate` stands beside it
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
for program in dig:bind9-dnsutils unbound:unbound dnsmasq:dnsmasq-base nginx:nginx-light haproxy:haproxy prometheus:prometheus; do
  if ! command -v "${program%:*}" >/dev/null; then
    RUNLEVEL=1 apt-get install --yes --quiet --no-install-recommends "${program#*:}"
  fi
done
# shellcheck source=compat-tests/generated.sh
. "$here/../generated.sh"
further=(--dns-port 15353)
start_cluster

export PYTHONPATH="$work/stubs:$here/.." PYTHONDONTWRITEBYTECODE=1 QUORATE_PORT="$port" DNS_PORT=15353 WORK="$work" QUORATED="$quorated"
timeout 120 "$python" "$here/dns_test.py"
timeout 120 "$python" "$here/followers_test.py"
