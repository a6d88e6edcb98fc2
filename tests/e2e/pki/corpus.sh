#!/usr/bin/env bash
# Writes good and bad chains, keys, lists and stores into the current directory. corpus_test.py has the verdicts.
set -euo pipefail
ca="basicConstraints=critical,CA:TRUE" leaf="basicConstraints=CA:FALSE"
past=(-startdate 20200101000000Z -enddate 20210101000000Z)
# shellcheck disable=SC2016 # openssl expands the variable
printf '%s\n' '[ca]' default_ca=own '[own]' 'database=$ENV::INDEX' new_certs_dir=. rand_serial=yes default_md=sha256 \
  default_days=30 default_crl_days=30 unique_subject=no policy=any '[any]' commonName=supplied >ca.cnf

as_ca() { touch "$1.index" && INDEX=$1.index openssl ca -batch -config ca.cnf -cert "$1.pem" -keyfile "$1.key" "${@:2}"; }
key() { openssl genpkey -algorithm "$2" ${3:+-pkeyopt "$3"} -out "$1.key"; }
# issue NAME ISSUER EXTENSIONS [OPTION...]: without extensions, the certificate has version 1.
issue() {
  local options=("${@:4}")
  [[ -e $1.key ]] || key "$1" EC ec_paramgen_curve:P-256
  [[ $1 != "$2" ]] || options+=(-selfsign)
  [[ -z $3 ]] || { tr ' ' '\n' <<<"$3" >extensions && options+=(-extfile extensions); }
  openssl req -new -key "$1.key" -subj "/CN=${CN:-$1}" -out request
  as_ca "$2" -in request -notext -out "$1.pem" "${options[@]}"
  [[ -n $3 || $(openssl x509 -in "$1.pem" -noout -text) == *"Version: 1"* ]] || { echo "version 1 needs openssl 3.0 or 3.1" >&2 && exit 1; }
}

issue root root "$ca"
issue regional root "$ca"
issue issuing regional "$ca"
CN=root issue twin twin "$ca"
issue old-root old-root "$ca" "${past[@]}"
issue old-ca root "$ca" "${past[@]}"
issue short short "$ca,pathlen:0"
issue too-deep short "$ca"
issue no-signing root "$ca keyUsage=digitalSignature"
issue constrained root "$ca nameConstraints=critical,permitted;DNS:example.org"
key weak-ca RSA rsa_keygen_bits:1024 && issue weak-ca root "$ca"
issue v1-root v1-root ""
issue v1 root ""
issue web root "$leaf"
for issuer in issuing twin old-root old-ca too-deep no-signing constrained weak-ca v1-root v1 web; do
  issue "by-$issuer" "$issuer" "$leaf subjectAltName=DNS:localhost"
done
for issuer in issuing twin web; do issue "v1-by-$issuer" "$issuer" ""; done
issue shop-root shop-root "$ca nameConstraints=critical,permitted;URI:shop.example.org"
issue domains root "$ca nameConstraints=critical,permitted;URI:.example.org,excluded;URI:pay.example.org,permitted;DNS:example.org"
issue below-domains domains "$ca"
for issuer in shop-root domains below-domains; do
  for host in shop.example.org pay.example.org example.org; do
    issue "${host%%.*}-by-$issuer" "$issuer" "$leaf subjectAltName=URI:spiffe://$host/web"
  done
done
issue host-by-domains domains "$leaf subjectAltName=URI:spiffe://shop.example.org/web,DNS:localhost"
issue v1-expired root "" "${past[@]}"
issue expired root "$leaf" "${past[@]}"
issue early root "$leaf" -startdate 20900101000000Z -enddate 20910101000000Z
cp web.key web-again.key && CN=web issue web-again root "$leaf"
issue server-only root "extendedKeyUsage=serverAuth subjectAltName=DNS:localhost"
issue critical root "1.2.3.4=critical,ASN1:NULL"
issue policy root "certificatePolicies=critical,1.2.3.4"
issue sha1 root "$leaf" -md sha1
issue sha512 root "$leaf" -md sha512
key p384 EC ec_paramgen_curve:P-384
key p521 EC ec_paramgen_curve:P-521
key rsa RSA rsa_keygen_bits:2048
key rsa1024 RSA rsa_keygen_bits:1024
key ed25519 ED25519
for name in p384 p521 rsa rsa1024 ed25519; do issue "$name" root "$leaf"; done
issue wildcard root "subjectAltName=DNS:*.quorate.svc"
CN=localhost issue cn root "$leaf"
CN=localhost issue cn-and-san root "subjectAltName=email:ann@example.org"
CN=localhost issue cn-v1 root ""

for name in root regional issuing twin; do as_ca "$name" -gencrl -out "$name-list.pem"; done
as_ca root -gencrl -md sha512 -out sha512-list.pem
as_ca root -gencrl -crl_lastupdate 20200101000000Z -crl_nextupdate 20210101000000Z -out overdue-list.pem
for name in web v1 regional; do as_ca root -revoke "$name.pem"; done
as_ca root -gencrl -out revoking-list.pem
for name in root issuing; do
  openssl crl -in "$name-list.pem" -badsig -out "damaged-$name-list.pem"
done
for name in twin revoking; do openssl crl -in "$name-list.pem" -outform DER; done >lists.der
tail -n +2 twin.pem >headless.pem
head -n 3 twin.pem >truncated.pem

echo changeit >password
openssl x509 -in web.pem -outform DER -out web.der
openssl pkey -in web.key -outform DER -out der.key
openssl ec -in web.key -no_public -out bare.key
openssl ec -in v1.key -no_public -out other-bare.key
openssl ec -in web.key -aes256 -passout file:password -out legacy.key
openssl pkcs8 -topk8 -in web.key -passout file:password -out aes.key
openssl pkcs8 -topk8 -in web.key -passout file:password -v1 PBE-SHA1-3DES -out 3des.key
openssl pkcs8 -topk8 -in web.key -passout pass:other -out other-password.key
openssl pkcs12 -export -in web.pem -inkey web.key -passout file:password -out web.p12
for type in jks pkcs12; do
  keytool -J-XX:TieredStopAtLevel=1 -genkeypair -keyalg EC -dname CN=java -storepass changeit -keypass changeit \
    -storetype "$type" -keystore "ec.$type"
done
cat ec.jks password >longer.jks
