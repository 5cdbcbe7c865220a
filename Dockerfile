# The paxosnode image. Arguments after the image name in `docker run` are passed to paxosnode.
# See docker/README.md for a three-node cluster.

# BASE can be any image with Python 3.15 or newer and the venv module.
ARG BASE=docker.io/library/python:3.15-slim

FROM ${BASE} AS build
ARG PIP_NO_INDEX
ARG PIP_INDEX_URL
# .dockerignore limits the context to source files.
COPY . /src
ENV PIP_FIND_LINKS=/src/docker/wheels PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1
# etcd.txt has the runtime dependencies and the etcd extra.
# The build backend goes into a temporary directory to keep it out of the final image.
# Loading the Twisted plugins writes their cache, which the unprivileged user cannot do at run time.
RUN python3 -m venv /opt/paxos \
 && /opt/paxos/bin/pip install --no-deps --require-hashes -r /src/requirements/etcd.txt \
 && /opt/paxos/bin/pip install --no-deps --require-hashes -r /src/requirements/build.txt --target /tmp/backend \
 && PYTHONPATH=/tmp/backend /opt/paxos/bin/pip install --no-deps --no-build-isolation /src \
 && /opt/paxos/bin/python -c 'import twisted.plugin as p; list(p.getPlugins(p.IPlugin))' \
 && /opt/paxos/bin/python -m pip uninstall --yes --quiet pip \
 && install -m 0755 /src/docker/init.py /opt/paxos/bin/paxos-init

FROM ${BASE}
LABEL org.opencontainers.image.title="paxosnode" \
      org.opencontainers.image.description="One replica of a replicated state machine: Multi-Paxos on Twisted" \
      org.opencontainers.image.licenses="Apache-2.0"
ENV PATH=/opt/paxos/bin:/usr/local/bin:/usr/bin:/bin \
    PAXOS_CONFIG=/var/lib/paxosnode/cluster.yml \
    PYTHONDONTWRITEBYTECODE=1
EXPOSE 2379 7101 7201
# Check liveness, not readiness: a node that is waiting for a quorum must not be restarted.
# The container's hostname resolves to its fixed address.
HEALTHCHECK --interval=5s --timeout=3s --start-period=20s --retries=3 \
  CMD ["python3", "-c", "import http.client, os, socket, sys; c = http.client.HTTPConnection(socket.gethostname(), int(os.getenv('PAXOS_HTTP_PORT', 7201))); c.request('GET', '/livez'); sys.exit(c.getresponse().status != 200)"]
# A new named volume inherits the owner of its mount point.
RUN install -d -o 10001 -g 10001 /var/lib/paxosnode \
      /volumes/ca /volumes/client /volumes/prometheus /volumes/node1 /volumes/node2 /volumes/node3
COPY --from=build /opt/paxos /opt/paxos
USER 10001:10001
WORKDIR /var/lib/paxosnode
VOLUME ["/var/lib/paxosnode"]
ENTRYPOINT ["paxosnode"]
