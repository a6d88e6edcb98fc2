#!/usr/bin/env bash
# Fails if japicmp finds a change that can break the source or the classes of a program written for the last
# release. Requires a JDK, Maven and git history.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=jepsen-tests/released/releases.sh
. jepsen-tests/released/releases.sh
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export MAVEN_OPTS=${MAVEN_OPTS:--XX:TieredStopAtLevel=1 -XX:+UseSerialGC}

# build NAME: compiles the sources in the archive on standard input into $work/NAME.jar.
build() {
  mkdir "$work/$1"
  tar --extract --directory "$work/$1"
  mvn --batch-mode --quiet --file "$work/$1/client/java" compile dependency:build-classpath \
    -Dmdep.outputFile="$work/$1.classpath"
  jar --create --file "$work/$1.jar" -C "$work/$1/client/java/target/classes" .
}

git archive "$release_commit" LICENSE client/java proto/proto | build released
tar --create --exclude target LICENSE client/java proto/proto | build current
japicmp=$(tests/support/maven.sh com.github.siom79.japicmp:japicmp:0.27.0)
# A new field adds methods to its message's OrBuilder interface, which only generated classes implement.
java -XX:TieredStopAtLevel=1 -cp "$japicmp" japicmp.JApiCmp \
  --exclude 'quorate.client.v1.*OrBuilder;quorate.client.internal' \
  --old "$work/released.jar" --old-classpath "$work/released.jar:$(<"$work/released.classpath")" \
  --new "$work/current.jar" --new-classpath "$work/current.jar:$(<"$work/current.classpath")" \
  --only-incompatible --error-on-binary-incompatibility --error-on-source-incompatibility \
  --no-error-on-exclusion-incompatibility
echo "passed: the Java API is compatible with release $last_release"
