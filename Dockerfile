# The node as an image. Build it in the top folder of the repository:
#
#   docker build -f docker/Dockerfile -t paxosnode .
#   docker run paxosnode --version
#
# What follows the image's name in `docker run` are options of paxosnode. docker/README.md has a whole cluster.
#
# BASE is any image with Python 3.11 or newer and its venv module.
ARG BASE=docker.io/library/python:3.13-slim-bookworm

FROM ${BASE} AS build
WORKDIR /src
COPY pyproject.toml README.md LICENSE ./
COPY paxos_twisted paxos_twisted
COPY client client
# Wheels in docker/wheels are used in place of the index; with PIP_NO_INDEX=1 there need not be one.
COPY docker/wheels /wheels
ARG PIP_NO_INDEX=
ARG PIP_INDEX_URL=
RUN if [ -z "$PIP_NO_INDEX" ]; then unset PIP_NO_INDEX; fi \
 && if [ -z "$PIP_INDEX_URL" ]; then unset PIP_INDEX_URL; fi \
 && python3 -m venv /opt/paxos \
 && /opt/paxos/bin/python -m pip install --no-cache-dir --disable-pip-version-check --find-links /wheels . \
 && /opt/paxos/bin/python -c 'import twisted.plugin, twisted.plugins as p; list(twisted.plugin.getPlugins(twisted.plugin.IPlugin, p))' \
 && /opt/paxos/bin/python -m pip --disable-pip-version-check uninstall --yes --quiet pip \
 && mkdir -p /root/var/lib/paxosnode /root/etc/paxosnode

FROM ${BASE}
LABEL org.opencontainers.image.title="paxosnode" \
      org.opencontainers.image.description="One replica of a replicated state machine: Multi-Paxos on Twisted" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /opt/paxos /opt/paxos
COPY --from=build --chown=10001:10001 /root/var/lib/paxosnode /var/lib/paxosnode
COPY --from=build --chown=10001:10001 /root/etc/paxosnode /etc/paxosnode
ENV PATH=/opt/paxos/bin:/usr/local/bin:/usr/bin:/bin \
    PAXOS_CONFIG=/etc/paxosnode/cluster.yml \
    PYTHONDONTWRITEBYTECODE=1
# No name is needed for a user who owns nothing but the data.
USER 10001:10001
WORKDIR /var/lib/paxosnode
VOLUME ["/var/lib/paxosnode"]
EXPOSE 7101 7201
STOPSIGNAL SIGTERM
# Alive means that the event loop turns. Whether the node serves, /readyz says: a node that is not ready must not be
# restarted for it.
HEALTHCHECK --interval=5s --timeout=3s --start-period=20s --retries=3 \
  CMD ["python3", "-c", "import os, urllib.request as web; web.urlopen('http://127.0.0.1:' + os.environ.get('PAXOS_HTTP_PORT', '7201') + '/livez', timeout=2)"]
ENTRYPOINT ["paxosnode"]
