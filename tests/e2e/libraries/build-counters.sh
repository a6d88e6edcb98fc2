#!/usr/bin/env bash
# Builds the counter examples as DIR/go-counter and DIR/java-counter. java/build.sh must have compiled the library.
# usage: compat-tests/libraries/build-counters.sh DIR
set -euo pipefail
out=$(realpath "$1")
cd "$(dirname "$0")/../../client"
go -C examples/go build -o "$out/go-counter" ./counter
classpath=$out/counter-classes:$PWD/java/target/classes:$(<java/target/classpath)
javac -J-XX:TieredStopAtLevel=1 -cp "$classpath" -d "$out/counter-classes" examples/java/counter/src/main/java/*/*.java
printf '#!/usr/bin/env bash\nexec java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp %q example.Main "$@"\n' \
  "$classpath" >"$out/java-counter"
chmod +x "$out/java-counter"
