#!/usr/bin/env bash
# Generates a language's stubs, and lints and builds its program of client/examples as DIRECTORY/bin/LANGUAGE.
# `api` instead checks the .proto files against the last release. .ci/steps.sh lists the Debian packages.
# usage: compat-tests/stubs/build.sh DIRECTORY api|go|java|node...
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
mkdir -p "$1/bin"
out=$(realpath "$1")
last_release=e53208e
examples=$root/client/examples

generate() { (cd "$root/proto/proto" && protoc "$@" quorate/v1/*.proto); }

# Writes the script that starts a language's program.
launcher() {
  printf '#!/usr/bin/env bash\nexec %s "$@"\n' "$(printf '%q ' "${@:2}")" >"$out/bin/$1"
  chmod +x "$out/bin/$1"
}

npm_install() { npm install --silent --no-audit --no-fund --ignore-scripts --prefix . "$@"; }

check_api() {
  npm_install @bufbuild/buf@1.76.0
  # These rules protect generated code as well as the wire. Releases up to 0.5.0 had no Go package.
  local config='{"version": "v1", "breaking": {"use": ["FILE"], "except": ["FILE_SAME_GO_PACKAGE"]}}'
  node_modules/.bin/buf breaking "$root/proto/proto" --config "$config" \
    --against "$root/jepsen-tests/released/$last_release/api.binpb"
}

build_go() {
  export GO111MODULE=off GOPATH=$PWD:/usr/share/gocode GOCACHE=$PWD/cache CGO_ENABLED=0
  mkdir -p src/instance
  generate --go_out="$PWD/src" --go-grpc_out="$PWD/src"
  cp "$examples/go/main.go" src/instance
  gofmt src/instance/main.go | diff src/instance/main.go -
  go build quorate/...
  go vet instance
  go build -o "$out/bin/go" instance
}

build_java() {
  local jars
  jars=$(printf '/usr/share/java/%s.jar:' grpc-{api,context,core,netty,protobuf,protobuf-lite,stub} gson guava \
    netty-{buffer,codec,codec-http,codec-http2,common,handler,handler-proxy,resolver,transport} perfmark-api protobuf \
    geronimo-annotation-1.3-spec)$PWD
  generate --plugin=protoc-gen-grpc-java=/usr/bin/grpc_java_plugin --java_out="$PWD" --grpc-java_out="$PWD"
  javac -J-XX:TieredStopAtLevel=1 -nowarn -cp "$jars" quorate/v1/*.java
  javac -Xlint:all,-path,-classfile -Werror -cp "$jars" -d . "$examples/java/OrdersInstance.java"
  launcher java java -XX:TieredStopAtLevel=1 -cp "$jars" OrdersInstance
}

build_node() {
  mkdir -p client/examples/node
  ln -sfn "$root/proto" proto
  cd client/examples/node
  cp "$examples"/node/{instance.js,package.json} .
  npm_install @eslint/js@9.39.5 eslint@9.39.5 typescript@5.9.3 @types/node@20
  node_modules/.bin/proto-loader-gen-types --longs=String --grpcLib=@grpc/grpc-js --outDir=types \
    --includeDirs "$root/proto/proto" -- "$root"/proto/proto/quorate/v1/*.proto
  node_modules/.bin/tsc --noEmit --strict --checkJs --skipLibCheck --target es2023 --module preserve instance.js types/*.ts
  echo 'import js from "@eslint/js"; export default [js.configs.recommended];' >eslint.config.js
  node_modules/.bin/eslint --global Buffer,URL,console,performance,process instance.js
  launcher node node "$PWD/instance.js"
}

for part in "${@:2}"; do
  mkdir -p "$out/$part"
  cd "$out/$part"
  case $part in
    api) check_api ;;
    go) build_go ;;
    java) build_java ;;
    node) build_node ;;
    *) echo "unknown language: $part" >&2 && exit 2 ;;
  esac
  echo "stubs: $part is fine"
done
