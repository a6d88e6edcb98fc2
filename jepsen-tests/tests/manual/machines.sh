#!/usr/bin/env bash
# Runs a command on a workstation, 10.0.0.9, that reaches three empty machines, 10.0.0.1 to 10.0.0.3. Start it in new user,
# network and mount namespaces. Each machine has its own network, and its own directories for what is installed on it.
# MACHINE_COUNT selects another number of machines, up to 8.
#
# Under the names of the programs below, this script stands in for them. `systemctl` creates the unit's directories, runs its
# ExecStart and waits for READY=1, as `Type=notify` asks. It applies none of the unit's restrictions.
set -euo pipefail

case ${0##*/} in
  ssh)
    holder=$(<"$MACHINES/$1/pid")
    exec nsenter --target "$holder" --net --mount --wd="$MACHINES/$1/home" \
      env -i MACHINES="$MACHINES" PATH="$MACHINES/bin:/usr/local/bin:/usr/bin:/bin" bash -c "${*:2}"
    ;;
  scp)
    target=${*: -1}
    exec cp -rL "${@:2:$#-2}" "$MACHINES/${target%:}/home"
    ;;
  sudo) exec "$@" ;;
  useradd)
    # The user namespace has only one user.
    echo "${*: -1}:x:0:0:::" >>/etc/passwd
    echo "${*: -1}:x:0:" >>/etc/group
    exit
    ;;
  systemctl)
    name=${*: -1}
    unit() { sed -n "s/^$1=//p" "/etc/systemd/system/$name.service"; }
    is_active() {
      [[ -e $name.pid ]] && grep --quiet '^State:\s*[^Z[:space:]]' "/proc/$(<"$name.pid")"/task/*/status 2>/dev/null
    }
    case $1 in
      daemon-reload) ;;
      is-active) is_active ;;
      reload) kill -HUP "$(<"$name.pid")" ;;
      restart) "$0" stop "$name" && "$0" start "$name" ;;
      enable | start)
        if is_active; then exit 0; fi
        mkdir -p "/var/lib/$(unit StateDirectory)" "/var/log/$(unit LogsDirectory)"
        python3 - "$name" "$(unit ExecStart)" <<'END'
import os, pathlib, socket, subprocess, sys
name, path = sys.argv[1], f"/var/lib/notify.{os.getpid()}"
notifications = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
notifications.bind(path)
notifications.settimeout(90)
service = subprocess.Popen(sys.argv[2].split(), env={**os.environ, "NOTIFY_SOCKET": path},
                           stdin=subprocess.DEVNULL, stdout=open(f"{name}.log", "a"), stderr=subprocess.STDOUT)
pathlib.Path(f"{name}.pid").write_text(str(service.pid))
while b"READY=1" not in notifications.recv(4096):
    pass
END
        ;;
      disable | stop | kill)
        signal=TERM
        if [[ $2 == --signal=* ]]; then signal=${2#*=}; fi
        if is_active; then kill -s "$signal" "$(<"$name.pid")"; fi
        while is_active; do sleep 0.05; done
        rm -f "$name.pid"
        ;;
      *) exit 2 ;;
    esac
    exit
    ;;
esac

script=$(realpath "$0")
export MACHINES=$PWD/../machines
mkdir -p "$MACHINES/bin" target/release
for name in ssh scp sudo useradd systemctl; do ln -s "$script" "$MACHINES/bin/$name"; done
ln -s "${script%/*}/../../../deploy" deploy
for name in quorate quorated; do
  printf '#!/bin/sh\nexec "%s" "$@"\n' "$(realpath "$(command -v "$name")")" >"target/release/$name"
  chmod +x "target/release/$name"
done

ip link set lo up
ip link add switch type bridge
ip address add 10.0.0.9/24 dev switch
ip link set switch up
for n in $(seq "${MACHINE_COUNT:-3}"); do
  machine=$MACHINES/10.0.0.$n
  mkdir -p "$machine"/{home,etc/systemd/system,var/lib,var/log,usr/local/bin}
  cp /etc/passwd /etc/group "$machine/etc"
  mkfifo "$machine/started"
  # shellcheck disable=SC2016
  unshare --net --mount bash -ec 'for path in /etc /var/lib /var/log /usr/local/bin; do mount --no-mtab --bind "$0$path" "$path"; done
    echo >"$0/started"; exec sleep infinity' "$machine" &
  echo $! >"$machine/pid"
  read -r <"$machine/started"
  ip link add "port$n" type veth peer name eth0 netns $!
  ip link set "port$n" master switch up
  nsenter --target $! --net bash -ec "ip link set lo up; ip address add 10.0.0.$n/24 dev eth0; ip link set eth0 up"
done
unset QUORATE_ENDPOINTS
PATH=$MACHINES/bin:$PATH exec "$@"
