# A fleet of three nodes with Prometheus and Grafana, for evaluation:
#
#   docker compose -f ops/compose.yml up --build
#   docker compose -f ops/compose.yml exec mx1 mxfleet cluster status
#   docker compose -f ops/compose.yml exec mx1 mxfleet operator add me --role admin
#   The last command prints a login link to the console.
#   Console: http://localhost:8081, 8181, 8281. Status page: http://localhost:8080, 8180, 8280.
#   Grafana: http://localhost:3000 (read-only, no login). Prometheus: http://localhost:9099.
#   SMTP: localhost:2525, 2526, 2527
#
# All ports are published on loopback only, because published ports bypass most firewalls.
#
# The nodes find each other by name, so the containers may get any addresses.
# `down` keeps the data in volumes; `down --volumes` deletes it.

x-node: &node
  build:
    context: ..
  image: mxfleet
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # Port 25 without privileges. Docker sets this by itself; Podman does not.
  sysctls: {net.ipv4.ip_unprivileged_port_start: 0}
  restart: unless-stopped
  stop_grace_period: 90s

# Joins a node to the fleet. A token from mx1 is valid once, for one host name.
x-join: &join
  image: mxfleet
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  depends_on:
    mx1: {condition: service_healthy}
  entrypoint: ["sh", "-ec"]
  command:
    - |
      test -e /var/lib/mxfleet/cluster/identity.json && exit 0
      token=$$(mxfleet --admin /mx1/admin.sock cluster token "$$NAME")
      echo "$$token" | mxfleet cluster join --config /etc/mxfleet/mxfleet.toml --peer mx1.internal.example:4190

services:
  begin:
    <<: *node
    restart: "no"
    entrypoint: ["sh", "-ec"]
    command:
      - |
        test -e /var/lib/mxfleet/cluster/identity.json && exit 0
        mxfleet cluster init --config /etc/mxfleet/mxfleet.toml
    volumes:
      - mx1:/var/lib/mxfleet
      - ./compose/mx1.toml:/etc/mxfleet/mxfleet.toml:ro

  mx1:
    <<: *node
    depends_on:
      begin: {condition: service_completed_successfully}
    ports: ["127.0.0.1:2525:25", "127.0.0.1:8080:8080", "127.0.0.1:8081:8081"]
    volumes:
      - mx1:/var/lib/mxfleet
      - ./compose/mx1.toml:/etc/mxfleet/mxfleet.toml:ro
    networks:
      default: {aliases: [mx1.internal.example, mx1.relay.example]}

  join-mx2:
    <<: *join
    environment: {NAME: mx2}
    volumes:
      - mx1:/mx1
      - mx2:/var/lib/mxfleet
      - ./compose/mx2.toml:/etc/mxfleet/mxfleet.toml:ro

  mx2:
    <<: *node
    depends_on:
      join-mx2: {condition: service_completed_successfully}
    ports: ["127.0.0.1:2526:25", "127.0.0.1:8180:8080", "127.0.0.1:8181:8081"]
    volumes:
      - mx2:/var/lib/mxfleet
      - ./compose/mx2.toml:/etc/mxfleet/mxfleet.toml:ro
    networks:
      default: {aliases: [mx2.internal.example, mx2.relay.example]}

  join-mx3:
    <<: *join
    environment: {NAME: mx3}
    volumes:
      - mx1:/mx1
      - mx3:/var/lib/mxfleet
      - ./compose/mx3.toml:/etc/mxfleet/mxfleet.toml:ro

  mx3:
    <<: *node
    depends_on:
      join-mx3: {condition: service_completed_successfully}
    ports: ["127.0.0.1:2527:25", "127.0.0.1:8280:8080", "127.0.0.1:8281:8081"]
    volumes:
      - mx3:/var/lib/mxfleet
      - ./compose/mx3.toml:/etc/mxfleet/mxfleet.toml:ro
    networks:
      default: {aliases: [mx3.internal.example, mx3.relay.example]}

  prometheus:
    image: prom/prometheus:v2.53.4
    restart: unless-stopped
    ports: ["127.0.0.1:9099:9090"]
    volumes:
      - ./prometheus:/etc/prometheus:ro
      - prometheus:/prometheus

  # The same network namespace as Prometheus, as prometheus.yml expects.
  blackbox:
    image: prom/blackbox-exporter:v0.25.0
    restart: unless-stopped
    network_mode: service:prometheus
    command: ["--config.file=/etc/prometheus/blackbox.yml"]
    volumes: ["./prometheus:/etc/prometheus:ro"]

  grafana:
    image: grafana/grafana:11.4.0
    restart: unless-stopped
    ports: ["127.0.0.1:3000:3000"]
    # Without accounts there is no default password to change.
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION: "true"
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboards:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana

volumes:
  mx1:
  mx2:
  mx3:
  prometheus:
  grafana:
