#!/usr/bin/env bash
# Prints the class path of Maven artifacts with their dependencies, or of all the dependencies of a POM.
# Maven takes seconds to start, so the result is cached in the target directory.
# usage: tests/support/maven.sh GROUP:ARTIFACT:VERSION[:TYPE[:CLASSIFIER]]... | POM
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
: "${1:?expected Maven coordinates or a POM}"
cache=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-$root/target}/maven")
mkdir -p "$cache"

print_pom() {
  local coordinates group artifact version type classifier
  echo "<project><modelVersion>4.0.0</modelVersion>"
  echo "<groupId>quorate</groupId><artifactId>tests</artifactId><version>0</version><dependencies>"
  for coordinates in "$@"; do
    IFS=: read -r group artifact version type classifier <<<"$coordinates"
    : "${version:?$coordinates is neither a file nor GROUP:ARTIFACT:VERSION}"
    echo "<dependency><groupId>$group</groupId><artifactId>$artifact</artifactId><version>$version</version>"
    echo "<type>${type:-jar}</type><classifier>$classifier</classifier></dependency>"
  done
  echo "</dependencies></project>"
}

# The jars are in Maven's local repository, which may have been emptied since.
is_cached() { [[ -s $entry ]] && xargs --arg-file "$entry" --delimiter : ls &>/dev/null; }

if [[ -f $1 ]]; then contents=$(<"$1"); else contents=$(print_pom "$@"); fi
entry=$cache/$(sha256sum <<<"$contents" | cut -c -16)
if ! is_cached; then
  # Suites run side by side, and Maven 3 does not lock its local repository against other processes.
  exec {lock}>"$cache/lock"
  flock "$lock"
  pom=$1
  if [[ ! -f $pom ]]; then
    pom=$entry.xml
    echo "$contents" >"$pom"
  fi
  MAVEN_OPTS="-XX:TieredStopAtLevel=1 -XX:+UseSerialGC ${MAVEN_OPTS:-}" mvn --batch-mode --quiet --file "$pom" \
    org.apache.maven.plugins:maven-dependency-plugin:3.8.1:build-classpath -Dmdep.outputFile="$entry.new" >&2
  mv "$entry.new" "$entry"
fi
printf '%s\n' "$(<"$entry")"
