# Runs a three-member cluster on one machine, with one volume per member.
#   docker compose up --build
#   docker compose exec quorate-1 quorate --endpoints unix:/var/lib/quorate/admin.sock role grant reader world:anyone
x-member: &member
  image: quorate
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 30s

x-environment: &environment
  QUORATE_CLIENT_LISTEN: 0.0.0.0:7400
  QUORATE_PEER_LISTEN: 0.0.0.0:7401
  QUORATE_HTTP_LISTEN: 0.0.0.0:7480
  QUORATE_CONSOLE_LISTEN: 0.0.0.0:7485
  QUORATE_ZOOKEEPER_LISTEN: 0.0.0.0:2181
  QUORATE_CONSUL_LISTEN: 0.0.0.0:8500
  QUORATE_DNS_LISTEN: 0.0.0.0:8600
  # These guard against DNS rebinding.
  QUORATE_CONSUL_HOSTS: localhost
  QUORATE_HTTP_HOSTS: localhost
  QUORATE_ADMIN_ACCESS: roles
  QUORATE_INITIAL_CLUSTER: 1=quorate-1:7401/quorate-1:7400,2=quorate-2:7401/quorate-2:7400,3=quorate-3:7401/quorate-3:7400

services:
  quorate-1:
    <<: *member
    # Only one service builds, because parallel builds of one tag can fail.
    build:
      context: .
      args:
        # A trial should start soon, so only TUNE=1 makes the profile-guided build, which compiles the server twice.
        TUNE: ${TUNE:-0}
    hostname: quorate-1
    environment:
      <<: *environment
      QUORATE_MEMBER_ID: "1"
      QUORATE_PEER_ADVERTISE: quorate-1:7401
      QUORATE_CLIENT_ADVERTISE: quorate-1:7400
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
    environment:
      <<: *environment
      QUORATE_MEMBER_ID: "2"
      QUORATE_PEER_ADVERTISE: quorate-2:7401
      QUORATE_CLIENT_ADVERTISE: quorate-2:7400
    ports: ["127.0.0.1:7410:7400", "127.0.0.1:7490:7480", "127.0.0.1:2182:2181"]
    volumes: [member-2:/var/lib/quorate]
  quorate-3:
    <<: *member
    depends_on: [quorate-1]
    hostname: quorate-3
    environment:
      <<: *environment
      QUORATE_MEMBER_ID: "3"
      QUORATE_PEER_ADVERTISE: quorate-3:7401
      QUORATE_CLIENT_ADVERTISE: quorate-3:7400
    ports: ["127.0.0.1:7420:7400", "127.0.0.1:7500:7480", "127.0.0.1:2183:2181"]
    volumes: [member-3:/var/lib/quorate]

volumes:
  member-1:
  member-2:
  member-3:
