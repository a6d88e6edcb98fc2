#!/usr/bin/env bash
# Fills three members with one of everything that users store, and writes cluster.tar.xz for tests/e2e/released.
# It also writes encrypted.tar.gz for tests/e2e/encryption. Requires age, curl, jq and openssl.
# usage: jepsen-tests/released/cluster.sh BINARIES DIRECTORY
set -euo pipefail
# shellcheck source=tests/support/processes.sh
. "$(dirname "$0")/../../tests/support/processes.sh"
binaries=$(realpath "$1")
out=$(realpath "$2")
work=$(mktemp -d)
trap 'jobs -p | xargs --no-run-if-empty kill -KILL || true; rm -rf "$work"' EXIT
cd "$work"

client() { "$binaries/quorate" --endpoints 127.0.0.1:25300 "$@"; }
admin() { "$binaries/quorate" --endpoints "unix:$work/1/admin.sock" "$@"; }
consul() { curl --fail --silent --show-error "http://127.0.0.1:25303/v1/$1" "${@:2}"; }
put() { consul "$1" --request PUT --data "$2"; }

# record NAME COMMAND...: prints a field of expected.json. jq would round its 64-bit numbers.
record() {
  printf '%s"%s": ' "${separator:-}" "$1"
  "${@:2}"
  separator=,
}

initial=1=127.0.0.1:25301/127.0.0.1:25300,2=127.0.0.1:25311/127.0.0.1:25310,3=127.0.0.1:25321/127.0.0.1:25320
members=()
for id in 1 2 3; do
  port=$((25290 + id * 10))
  "$binaries/quorated" serve --member-id "$id" --data-dir "$work/$id" --initial-cluster "$initial" \
    --client-listen "127.0.0.1:$port" --peer-listen "127.0.0.1:$((port + 1))" --http-listen "127.0.0.1:$((port + 2))" \
    --consul-listen "127.0.0.1:$((port + 3))" --checkpoint-seconds 3 >"$id.log" 2>&1 &
  members+=($!)
done
until_true 60 "the cluster serves" admin sync

# Nodes and configuration
client create /plain hello
client set /plain world
client create /null
client create /empty ""
client create -p /deep/er/than/most 'ünïcode ✓'
client create "/name with blanks and ünïcode" x
head -c 900000 /dev/zero | tr '\0' z | client create /large -
for number in 1 2 3; do client create -s /deep/n- "$number"; done
client delete /deep/n-0000000002
client create --container /container
client create /container/child
client create --ttl 300d /ttl soon
client create /guarded secret --acl world:anyone:r \
  --acl "digest:alice:$(printf alice:pw | openssl sha1 -binary | base64):cdrwa"
client create /many
for number in {1..40}; do echo "create /many/$number value-$number"; done | client txn -
client config put app.timeouts 'read: 2s'
client config put app.timeouts 'read: 3s'

# Roles, quotas and a team
client create -p /apps/shop closed
admin role grant shop digest:ann:secret
admin role grant shop 'jwt:k8s:system:serviceaccount:shop:*'
admin role allow shop cdrw /apps/shop
admin role grant operator x509:CN=backup
client create /limited
admin quota set /limited --nodes 100 --bytes 1MiB --sessions 5 --watches 50 --writes 200
admin user add bea <<<'a long password'
admin token create ci --ttl 3650d >"$work/token"
admin team create pay user:bea token:ci
admin team set pay --nodes 5000 --sessions 50
client --auth 'user:bea:a long password' create /apps/pay/ledger 7

# Services and a link
client service policy orders --balancing ring-hash --split v1=90,v2=10 --retries 100:5:3
client service register billing billing-1 --address 10.0.0.1 --port 8080 --persistent --weight 3 --zone a
client service register billing billing-2 --address 10.0.0.2 --port 8080 --persistent
client service maintenance billing billing-1
client service policy billing --route prefix=/api/,header=x-tester:yes,to=v2
client service policy billing --balancing ring-hash --points-per-weight 32 --ring-key id
client service policy ledger --identity spiffe://quorate.internal/service/default/ledger
client service export billing --to east
client config export app --to east
admin link create west --endpoints 127.0.0.1:25350 --as here

# Consul's API
put agent/service/register '{"Name": "Order_Service", "ID": "10.0.0.5:8080", "Address": "10.0.0.5", "Port": 8080,
  "Tags": ["blue", "a=b"], "Meta": {"owner": "shop"}, "Check": {"TTL": "24h", "Status": "passing"}}'
put 'kv/app/colour?flags=42' blue
put kv/app/folder/ ''
put kv/app/50%25 half
put "kv/app/leader?acquire=$(put session/create '{"TTL": "24h"}' | jq --raw-output .ID)" host-1

client backup run --once --to backup
# Wait for a checkpoint, so that the log has entries after one.
sleep 4
client create /after-the-checkpoint yes
client set /plain 'the last word'
"$binaries/quorate" --endpoints 127.0.0.1:25300 service register orders orders-1 --port 8081 --ttl 40s &>instance.log &
until_true 60 "the instance is registered" grep registered instance.log
# The leader changes a ring's policy soon after its first instance has registered.
has_fixed_ring() { client -o json service policy orders | jq --exit-status .points_per_weight; }
until_true 60 "the ring's points per weight are fixed" has_fixed_ring
client backup run --once --to backup
mkdir encrypted
age-keygen --output encrypted/key.txt
client backup run --once --to encrypted/backup --encrypt-to "$(age-keygen -y encrypted/key.txt)"
tar --create --gzip --file "$out/encrypted.tar.gz" encrypted
client snapshot save snapshot
client export file subtree.json --path /deep

{
  echo "{"
  for path in /plain /null /empty /deep/er/than/most /ttl /guarded /many/40 /after-the-checkpoint; do
    record "$path" client -o json get "$path"
  done
  for kind in role quota user token; do record "${kind}s" admin -o json "$kind" list; done
  record history client -o json config history app.timeouts
  record policy client -o json service policy orders
  record billing client -o json service show billing
  record owners client -o json ring locate billing a b c
  record routes client -o json service policy billing
  record identity client -o json service policy ledger
  record consul consul 'health/service/Order_Service?passing'
  record kv consul 'kv/app?recurse'
  echo "}"
} >expected.json

kill "${members[@]}"
wait "${members[@]}"
tar --create --xz --file "$out/cluster.tar.xz" 1 2 3 token backup snapshot subtree.json expected.json
