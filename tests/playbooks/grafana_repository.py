"""A signed apt repository that serves `fake_grafana.py` as versions 12 and 13 of the `grafana` package."""

import subprocess
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

# Unlike the real package, this one starts the server at once. That reveals settings that are written too late.
POSTINST = """\
#!/bin/sh -e
id grafana || useradd --system grafana
install -d -o grafana /var/lib/grafana
systemctl daemon-reload
systemctl start grafana-server
timeout 60 sh -c 'until [ -s /var/lib/grafana/grafana.db ]; do sleep 0.1; done'
cp /var/lib/grafana/grafana.db /var/lib/grafana/first-password
"""
UNIT = "[Service]\nUser=grafana\nExecStart=/usr/share/grafana/bin/grafana\n[Install]\nWantedBy=multi-user.target\n"
CONTROL = "Package: grafana\nVersion: 12.0.0\nArchitecture: all\nMaintainer: tests\nDescription: stand-in\n"
BUILD = r"""
export GNUPGHOME=$1
trap 'gpgconf --kill gpg-agent' EXIT
gpg --batch --passphrase '' --quick-generate-key tests ed25519
gpg --armor --export > gpg.key
chmod -R 755 package
digest() { sha256sum "$1" | cut -d' ' -f1; }
index=main/binary-$(dpkg --print-architecture)/Packages
mkdir -p dists/stable/$(dirname $index)
publish() {
    dpkg-deb --build package $1
    cat package/DEBIAN/control >> dists/stable/$index
    printf 'Filename: %s\nSize: %s\nSHA256: %s\n\n' $1 $(wc -c < $1) $(digest $1) >> dists/stable/$index
}
publish grafana.deb
sed -i 's/^Version: .*/Version: 13.0.0/' package/DEBIAN/control
publish grafana-13.deb
cd dists/stable
printf 'Suite: stable\nDate: %s\nSHA256:\n %s %s %s\n' "$(date -Ru)" $(digest $index) $(wc -c < $index) $index \
    | gpg --clearsign > InRelease
"""


@contextmanager
def serve_repository(directory: Path, address: str) -> Iterator[str]:
    """Build the repository and `grafana.deb` in `directory`, serve them on `address`, and yield the URL."""
    files = {
        "DEBIAN/control": CONTROL,
        "DEBIAN/postinst": POSTINST,
        "lib/systemd/system/grafana-server.service": UNIT,
        "usr/share/grafana/bin/grafana": Path(__file__).with_name("fake_grafana.py").read_text(),
    }
    for name, text in files.items():
        path = directory / "package" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    with tempfile.TemporaryDirectory() as keyring:  # The path of gpg-agent's socket must be short.
        subprocess.run(["sh", "-ec", BUILD, "build", keyring], cwd=directory, check=True)
    with ThreadingHTTPServer((address, 0), partial(SimpleHTTPRequestHandler, directory=str(directory))) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://{address}:{server.server_port}"
        finally:
            server.shutdown()
