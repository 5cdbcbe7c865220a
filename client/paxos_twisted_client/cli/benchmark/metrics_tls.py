"""Access control for the ports on which benchmarks and failover tests export their metrics.

These metrics reveal a cluster's load and outages, which its nodes show only with the `observe` permission. A client
cannot read the table of users, so it admits the one user who has that permission without an entry there: Prometheus.
"""

import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from typing import Any, Final

from paxos_twisted.common.principal import USER, AuthenticationError, Principal
from paxos_twisted.security.certificates import PROMETHEUS_USER, Certificate
from paxos_twisted.security.identity import Identity
from paxos_twisted.security.self_signed import make_self_signed_pem
from paxos_twisted.security.tls_contexts import make_etcd_context
from paxos_twisted.transport.tls import CertifiedServerProtocol, TlsServerFactory, encode_http_rejection

REJECTION: Final = f"this port requires HTTPS and the certificate of the user {PROMETHEUS_USER}"


class PrometheusOnlyFactory(TlsServerFactory):
    """Server factory for HTTPS that admits only Prometheus's certificate.

    Its own certificate is self-signed, because a user with a password or a token has none.

    Args:
        factory: The wrapped HTTP factory.
        identity: Any identity of the cluster. Only its CA certificates are used.
    """

    protocol = CertifiedServerProtocol

    def __init__(self, factory: Any, identity: Identity) -> None:
        super().__init__(factory, identity, encode_http_rejection(REJECTION))
        self._get_context()  # Generate the key before any latency is measured.

    def _get_context(self) -> ssl.SSLContext:
        return _make_context(b"".join(anchor.pem for anchor in self._identity.credentials.anchors))

    def wrap_bio(self, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO) -> ssl.SSLObject:
        return self._get_context().wrap_bio(incoming, outgoing, server_side=True)

    def verify(self, certificate: Certificate | None) -> Principal:
        principal = super().verify(certificate)
        if (principal.kind, principal.name) != (USER, PROMETHEUS_USER):
            raise AuthenticationError(REJECTION)
        return principal

    def encode_rejection(self, reason: str) -> bytes:
        return encode_http_rejection(reason)


@lru_cache(maxsize=1)
def _make_context(ca_pem: bytes) -> ssl.SSLContext:
    context = make_etcd_context(ca_pem)
    context.minimum_version = ssl.TLSVersion.TLSv1_3  # Only etcd's clients need an older one.
    pem = make_self_signed_pem()
    with _open_pipe(pem) as certificate_path, _open_pipe(pem) as key_path:
        context.load_cert_chain(certificate_path, key_path)
    return context


@contextmanager
def _open_pipe(data: bytes) -> Iterator[str]:
    """Yield a path from which a few bytes can be read once. `ssl` needs files, and no directory may be writable."""
    reader, writer = os.pipe()
    try:
        with open(writer, "wb") as stream:
            stream.write(data)
        yield f"/dev/fd/{reader}"
    finally:
        os.close(reader)
