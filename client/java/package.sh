#!/usr/bin/env bash
# Adds the library's jar, sources and Javadoc to a Maven repository in DIRECTORY, which any static web server can serve.
# usage: client/java/package.sh DIRECTORY
set -euo pipefail
repository=$(realpath --canonicalize-missing "${1:?usage: package.sh DIRECTORY}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export MAVEN_OPTS=${MAVEN_OPTS:--XX:TieredStopAtLevel=1 -XX:+UseSerialGC}

# A copy has no classes of earlier builds.
cd "$(dirname "$0")/../.."
cp --recursive --parents client/java/{pom.xml,src/main} proto/proto "$work"
install -D --mode=644 client/java/LICENSE "$work/client/java/src/main/resources/META-INF/LICENSE"
install -D --mode=644 client/java/LICENSE "$work/client/java/target/reports/apidocs/META-INF/LICENSE"
mvn --batch-mode --quiet --file "$work/client/java" package source:jar-no-fork javadoc:jar deploy:deploy \
  -Dmaven.test.skip -DadditionalJOption=-J-XX:TieredStopAtLevel=1 \
  -DaltDeploymentRepository="release::file://$repository"
