# Runs a three-member cluster on one machine, with one volume per member.
#   docker compose up --build
#   docker compose exec quorate-1 quorate --endpoints unix:/var/lib/quorate/admin.sock role grant reader world:anyone
x-member: &member
  image: quorate
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 30s
  environment:
    QUORATE_CLIENT_LISTEN: 0.0.0.0:7400
    QUORATE_PEER_LISTEN: 0.0.0.0:7401
    QUORATE_HTTP_LISTEN: 0.0.0.0:7480
    QUORATE_CONSOLE_LISTEN: 0.0.0.0:7485
    QUORATE_ZOOKEEPER_LISTEN: 0.0.0.0:2181
    # Curator on the host would adopt the members' inner addresses.
    QUORATE_ZOOKEEPER_ADVERTISE: none
    QUORATE_CONSUL_LISTEN: 0.0.0.0:8500
    QUORATE_DNS_LISTEN: 0.0.0.0:8600
    # These guard against DNS rebinding.
    QUORATE_CONSUL_HOSTS: localhost
    QUORATE_HTTP_HOSTS: localhost
    QUORATE_ADMIN_ACCESS: roles
    # The peer ports are not published, so only this project's containers and their host reach them.
    QUORATE_PEER_TLS: "off"
    # Each member finds itself in this list by its host name.
    QUORATE_PEERS: quorate-1:7401,quorate-2:7401,quorate-3:7401

services:
  quorate-1:
    <<: *member
    # Only one service builds, because parallel builds of one tag can fail.
    build:
      context: .
      args:
        # A trial should start soon, so it gets the quick build. See deploy/build.sh.
        TUNE: ${TUNE:-quick}
    hostname: quorate-1
    ports:
      - 127.0.0.1:7400:7400
      - 127.0.0.1:7480:7480
      - 127.0.0.1:7485:7485
      - 127.0.0.1:2181:2181
      - 127.0.0.1:8500:8500
      - 127.0.0.1:8600:8600
      - 127.0.0.1:8600:8600/udp
    volumes: [member-1:/var/lib/quorate]
  quorate-2:
    <<: *member
    depends_on: [quorate-1]
    hostname: quorate-2
    ports: ["127.0.0.1:7410:7400", "127.0.0.1:7490:7480", "127.0.0.1:2182:2181"]
    volumes: [member-2:/var/lib/quorate]
  quorate-3:
    <<: *member
    depends_on: [quorate-1]
    hostname: quorate-3
    ports: ["127.0.0.1:7420:7400", "127.0.0.1:7500:7480", "127.0.0.1:2183:2181"]
    volumes: [member-3:/var/lib/quorate]

volumes:
  member-1:
  member-2:
  member-3:
