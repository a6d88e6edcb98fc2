#!/usr/bin/env bash
# Checks that the cluster's data survives recreating its containers. Runs docker-compose.yml under a separate project name and
# removes everything on exit. Requires the `quorate` image, and the ports in docker-compose.yml must be free.
#
# COMPOSE="docker compose"   the Compose command; `docker-compose` with podman's socket in DOCKER_HOST also works
set -euo pipefail
cd "$(dirname "$0")/../.."
read -ra compose <<<"${COMPOSE:-docker compose} --project-name quorate-test"
compose() { "${compose[@]}" "$@"; }
trap 'compose down --volumes --timeout 30' EXIT
quorate() { compose exec -T "quorate-$1" quorate --endpoints unix:/var/lib/quorate/admin.sock "${@:2}"; }
# Waits until the state digests of all members match. Fails after 60 attempts.
wait_for_all() {
  for _ in {1..60}; do
    if quorate 1 cluster digest >/dev/null 2>&1; then return; fi
    sleep 1
  done
  compose logs
  quorate 1 cluster digest
}

compose up --no-build --detach
wait_for_all
compose exec -T quorate-1 test -s /etc/ssl/certs/ca-certificates.crt
quorate 1 create /kept "by the volumes"
compose up --no-build --detach --force-recreate
wait_for_all
test "$(quorate 2 get /kept)" = "by the volumes"
compose down
compose up --no-build --detach
wait_for_all
test "$(quorate 3 get /kept)" = "by the volumes"
quorate 3 cluster status
echo "the data outlived the containers"
