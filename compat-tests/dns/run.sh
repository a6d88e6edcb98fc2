#!/usr/bin/env bash
# Tests service discovery with unmodified programs: dig; the resolvers unbound, BIND, PowerDNS Recursor, CoreDNS and dnsmasq; and
# the consumers nginx, HAProxy and Prometheus. Installs these from Debian if they are missing, and CoreDNS from conda-forge.
# Everything else is removed on exit. Requires python3 with venv, and a package index for pip.
#
# QUORATED=path     use this server instead of target/debug/quorated; `quorate` must be in the same directory
# COREDNS=path      use this CoreDNS; if empty, skip it. Default: the one on PATH, or one installed with micromamba
# TESTS=scripts     run only these scripts, such as resolvers_test
# ONLY=prefixes     with one script in TESTS, run only the tests named test_PREFIX*; comma-separated
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
missing=()
for program in dig:bind9-dnsutils unbound:unbound named:bind9 pdns_recursor:pdns-recursor dnsmasq:dnsmasq-base nginx:nginx-light \
  haproxy:haproxy prometheus:prometheus; do
  command -v "${program%:*}" >/dev/null || missing+=("${program#*:}")
done
[ -e /usr/share/dns/root.key ] || missing+=(dns-root-data)
if ((${#missing[@]})); then
  RUNLEVEL=1 apt-get install --yes --quiet --no-install-recommends "${missing[@]}"
fi
# shellcheck source=compat-tests/generated.sh
. "$here/../generated.sh"
if [ -z "${COREDNS+given}" ] && ! COREDNS="$(command -v coredns)"; then
  command -v micromamba >/dev/null || fail "CoreDNS is missing: install it or micromamba, or set COREDNS= to skip it"
  micromamba create --yes --quiet --prefix "$work/coredns" --channel conda-forge coredns >/dev/null
  COREDNS="$work/coredns/bin/coredns"
fi
dns_port=$(free_ports 3)
extra_args=(--dns-port "$dns_port")
start_cluster
wait_for_listener "the DNS frontend" "$server" "$dns_port"

export PYTHONPATH="$work/stubs:$here/.." PYTHONDONTWRITEBYTECODE=1 QUORATE_PORT="$port" DNS_PORT="$dns_port" WORK="$work"
export QUORATED="$quorated" COREDNS
timeout 60 "$python" "$here/../programs_test.py"
for test in ${TESTS:-dns_test resolvers_test followers_test}; do
  timeout 180 "$python" "$here/$test.py"
done
