# Three nodes with fixed addresses in a network of their own, Prometheus and Grafana; on request a bench.
#
#   docker compose -f docker/compose.yml up -d
#   docker compose -f docker/compose.yml run --rm bench
#
# docker/README.md says more. Every ${NAME:-value} can be set in the environment or in docker/.env.

name: paxos

x-image: &image
  image: ${PAXOS_IMAGE:-paxosnode}
  build:
    context: ..
    dockerfile: docker/Dockerfile
    args:
      BASE: ${PAXOS_BASE:-docker.io/library/python:3.13-slim-bookworm}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  tmpfs: [/tmp]

x-node: &node
  <<: *image
  init: true
  restart: unless-stopped
  stop_grace_period: 15s # a node hands leadership over and finishes what is under way
  ulimits: {nofile: 8192}
  depends_on:
    prepare: {condition: service_completed_successfully}

services:
  prepare: # once, before the nodes start for the first time
    <<: *image
    entrypoint: [python3, /prepare.py]
    environment:
      PAXOS_PREFIX: ${PAXOS_PREFIX:-172.28.7}
      PAXOS_ENGINE: ${PAXOS_ENGINE:-multipaxos}
      PAXOS_APPLICATION: ${PAXOS_APPLICATION:-bank}
    network_mode: none
    volumes:
      - ./prepare.py:/prepare.py:ro
      - etc:/etc/paxosnode
      - scraper:/var/lib/paxosnode # here a new volume belongs to the image's user
      - data1:/data/1
      - data2:/data/2
      - data3:/data/3

  node1:
    <<: *node
    command: ["--node-id", "1", "--listen", "0.0.0.0:7101", "--http", "0.0.0.0:7201"]
    networks: {paxos: {ipv4_address: "${PAXOS_PREFIX:-172.28.7}.11"}}
    volumes: ["etc:/etc/paxosnode:ro", "data1:/var/lib/paxosnode"]

  node2:
    <<: *node
    command: ["--node-id", "2", "--listen", "0.0.0.0:7101", "--http", "0.0.0.0:7201"]
    networks: {paxos: {ipv4_address: "${PAXOS_PREFIX:-172.28.7}.12"}}
    volumes: ["etc:/etc/paxosnode:ro", "data2:/var/lib/paxosnode"]

  node3:
    <<: *node
    command: ["--node-id", "3", "--listen", "0.0.0.0:7101", "--http", "0.0.0.0:7201"]
    networks: {paxos: {ipv4_address: "${PAXOS_PREFIX:-172.28.7}.13"}}
    volumes: ["etc:/etc/paxosnode:ro", "data3:/var/lib/paxosnode"]

  bench: # only when asked for: docker compose run --rm bench [OPTIONS]
    <<: *image
    profiles: [bench]
    hostname: bench
    entrypoint: [bankclient, --bench, --metrics-port, "7299"]
    command: ["--clients", "3", "-n", "5000"]
    networks: {paxos: {ipv4_address: "${PAXOS_PREFIX:-172.28.7}.20"}}
    volumes: ["etc:/etc/paxosnode:ro"]
    depends_on:
      node1: {condition: service_healthy}
      node2: {condition: service_healthy}
      node3: {condition: service_healthy}

  prometheus:
    image: ${PROMETHEUS_IMAGE:-docker.io/prom/prometheus:v3.5.0}
    restart: unless-stopped
    networks: [paxos]
    ports: ["127.0.0.1:${PROMETHEUS_PORT:-9090}:9090"]
    volumes:
      - ../prometheus/prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/rules:/etc/prometheus/rules:ro
      - ./targets:/etc/prometheus/targets:ro
      - scraper:/etc/prometheus/certs:ro
      - metrics:/prometheus
    depends_on:
      prepare: {condition: service_completed_successfully}

  grafana:
    image: ${GRAFANA_IMAGE:-docker.io/grafana/grafana:12.2.0}
    restart: unless-stopped
    networks: [paxos]
    ports: ["127.0.0.1:${GRAFANA_PORT:-3000}:3000"]
    environment: # it answers this machine only: whoever sits here may look, nobody may change anything
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_USERS_DEFAULT_THEME: system
    volumes:
      - ../grafana/provisioning/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ./datasource.yml:/etc/grafana/provisioning/datasources/paxos.yml:ro
      - ../grafana/dashboards:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    depends_on: [prometheus]

networks:
  paxos:
    ipam: {config: [{subnet: "${PAXOS_PREFIX:-172.28.7}.0/24"}]}

volumes:
  etc:
  scraper:
  data1:
  data2:
  data3:
  metrics:
  grafana:
