# shellcheck shell=bash
# Waits until the syncer has its rights, and then runs quorate with the arguments. It must not exit meanwhile, because
# `helm install --wait` starts the job that grants them only after this pod is ready.
set -eu
trap exit TERM
tls=/etc/quorate-tls
if [[ -e $tls/tls.crt ]]; then
  export QUORATE_TLS_CA=$tls/ca.crt QUORATE_TLS_CERT=$tls/tls.crt QUORATE_TLS_KEY=$tls/tls.key
  # A wildcard certificate covers the pods' names, but not the Service's.
  [[ -z ${POD_HOST:-} ]] || export QUORATE_TLS_SERVER_NAME=$POD_HOST
elif [[ -d $tls ]]; then
  export QUORATE_TLS_CA=$tls/ca.pem
  [[ ! -e $tls/sync.pem ]] || export QUORATE_TLS_CERT=$tls/sync.pem QUORATE_TLS_KEY=$tls/sync-key.pem
fi
until quorate get "/quorate/sources/$SOURCE" >/dev/null; do
  echo "waiting for the cluster, and for the right to /quorate/sources/$SOURCE"
  sleep 2
done
exec quorate "$@"
