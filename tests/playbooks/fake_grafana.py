#!/usr/bin/python3
"""A stand-in for the Grafana executable, because the tests cannot download the real one.

It implements only the commands and endpoints that the Ansible role uses. Like Grafana, it reads the admin password from
the environment only when it creates its database.
"""

import base64
import json
import os
import sys
import urllib.request
from pathlib import Path
from typing import Any
from wsgiref.simple_server import make_server

DATABASE = Path(os.environ.get("GF_PATHS_DATA", "/var/lib/grafana"), "grafana.db")
PROVISIONING = os.environ.get("GF_PATHS_PROVISIONING", "/etc/grafana/provisioning")


def read_provisioning(kind: str, key: str) -> str:
    """Return the value of `key` in the provisioning file of the given kind."""
    words = Path(f"{PROVISIONING}/{kind}/paxos.yml").read_text().split()
    return words[words.index(f"{key}:") + 1]


def handle(path: str, authorization: str) -> tuple[str, object]:
    """Return the HTTP status and JSON body for a request."""
    if path == "/api/health":
        return "200 OK", {}
    if authorization != "Basic " + base64.b64encode(b"admin:" + DATABASE.read_bytes()).decode():
        return "401 Unauthorized", {}
    if path == "/api/search":
        files = Path(read_provisioning("dashboards", "path")).rglob("*.json")
        return "200 OK", [{"uid": json.loads(file.read_bytes())["uid"]} for file in files]
    if path == f"/api/datasources/uid/{read_provisioning('datasources', 'uid')}/health":
        urllib.request.urlopen(read_provisioning("datasources", "url") + "/api/v1/query?query=1").close()
        return "200 OK", {"status": "OK"}
    return "200 OK" if path == "/api/admin/stats" else "404 Not Found", {}


def application(request: dict[str, Any], start_response: Any) -> list[bytes]:
    status, body = handle(request["PATH_INFO"], request.get("HTTP_AUTHORIZATION", ""))
    start_response(status, [("Content-Type", "application/json")])
    return [json.dumps(body).encode()]


if __name__ == "__main__":
    if sys.argv[-3:] == ["admin", "reset-admin-password", "--password-from-stdin"]:
        DATABASE.write_text(input())
    else:
        if not DATABASE.exists():
            DATABASE.write_text(os.environ.get("GF_SECURITY_ADMIN_PASSWORD") or "admin")
        port = int(os.environ.get("GF_SERVER_HTTP_PORT", "3000"))
        make_server(os.environ.get("GF_SERVER_HTTP_ADDR", ""), port, application).serve_forever()
