#!/usr/bin/python3
"""A stand-in for the Grafana executable, because the tests cannot download the real one.

It implements only a few commands and endpoints, but has the traits of Grafana that a deployment can get wrong:

- It reads the admin password from the environment only when it creates its database.
- If anonymous access is enabled, a request with a wrong password is served as a viewer's.
- `reset-admin-password` exits with 0 even if it fails, which it does here while `grafana.db-journal` exists.
- A home dashboard whose file is missing gives status 500.
- A provisioned data source outlives its file, unless that had `prune: true` at an earlier start.
- Short links lead to localhost, unless the root URL is set.
- It installs plugins at startup, unless that is disabled.
"""

import base64
import json
import os
import re
import sys
import urllib.request
from pathlib import Path
from typing import Any
from wsgiref.simple_server import make_server

DATA = Path(os.environ.get("GF_PATHS_DATA", "/var/lib/grafana"))
DATABASE = DATA / "grafana.db"
DATA_SOURCES = DATA / "grafana.db-sources"
PLUGINS = Path(os.environ.get("GF_PATHS_PLUGINS", DATA / "plugins"))
PROVISIONING = Path(os.environ.get("GF_PATHS_PROVISIONING", "/etc/grafana/provisioning"))
PORT = int(os.environ.get("GF_SERVER_HTTP_PORT", "3000"))


def read_values(text: str) -> dict[str, str]:
    """Return the scalar values of a YAML file by key, at any depth. The hosts have no YAML parser."""
    return dict(re.findall(r"(?m)^[ -]*(\w+): (.+)$", text))


def provision_data_sources() -> None:
    """Apply the provisioning files, each of which names one data source, to the stored data sources."""
    stored = json.loads(DATA_SOURCES.read_text()) if DATA_SOURCES.exists() else {}
    stored = {name: source for name, source in stored.items() if source.get("prune") != "true"}
    for file in PROVISIONING.glob("datasources/*.yml"):
        source = read_values(file.read_text())
        if "\ndeleteDatasources:" in file.read_text():
            stored.pop(source["name"], None)
        else:
            stored[source["name"]] = source
    DATA_SOURCES.write_text(json.dumps(stored))


def list_dashboards() -> list[dict[str, str]]:
    directories = [read_values(file.read_text())["path"] for file in PROVISIONING.glob("dashboards/*.yml")]
    files = [file for directory in directories for file in Path(directory).rglob("*.json")]
    return [{"uid": json.loads(file.read_bytes())["uid"]} for file in files]


def handle(path: str, authorization: str) -> tuple[str, object]:
    """Return the HTTP status and JSON body for a request."""
    if path == "/api/health":
        return "200 OK", {}
    is_admin = authorization == "Basic " + base64.b64encode(b"admin:" + DATABASE.read_bytes()).decode()
    if not is_admin and os.environ.get("GF_AUTH_ANONYMOUS_ENABLED") != "true":
        return "401 Unauthorized", {}
    if path == "/api/admin/stats":
        return "200 OK" if is_admin else "403 Forbidden", {}
    return handle_viewer(path)


def handle_viewer(path: str) -> tuple[str, object]:
    """Answer a request that any user may send."""
    sources = list(json.loads(DATA_SOURCES.read_text()).values())
    if path == "/api/search":
        return "200 OK", list_dashboards()
    if path == "/api/dashboards/home":
        home = os.environ.get("GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH")
        if home and not Path(home).exists():
            return "500 Internal Server Error", {}
        return "200 OK", {"dashboard": json.loads(Path(home).read_bytes()) if home else {"uid": ""}}
    if path == "/api/short-urls":
        root = os.environ.get("GF_SERVER_ROOT_URL", f"http://localhost:{PORT}/")
        return "200 OK", {"url": f"{root.rstrip('/')}/goto/link"}
    for source in sources:
        if path == f"/api/datasources/uid/{source['uid']}/health":
            urllib.request.urlopen(source["url"] + "/api/v1/query?query=1").close()
            return "200 OK", {"status": "OK"}
    return ("200 OK", sources) if path == "/api/datasources" else ("404 Not Found", {})


def application(request: dict[str, Any], start_response: Any) -> list[bytes]:
    status, body = handle(request["PATH_INFO"], request.get("HTTP_AUTHORIZATION", ""))
    start_response(status, [("Content-Type", "application/json")])
    return [json.dumps(body).encode()]


def reset_password() -> None:
    if (DATA / "grafana.db-journal").exists():
        print("Error: database is locked")
    else:
        DATABASE.write_text(input())


def serve() -> None:
    provision_data_sources()
    if os.environ.get("GF_PLUGINS_PREINSTALL_DISABLED") != "true":
        (PLUGINS / "grafana-lokiexplore-app").mkdir(parents=True, exist_ok=True)
    if not DATABASE.exists():
        DATABASE.write_text(os.environ.get("GF_SECURITY_ADMIN_PASSWORD") or "admin")
    make_server(os.environ.get("GF_SERVER_HTTP_ADDR", ""), PORT, application).serve_forever()


if __name__ == "__main__":
    if sys.argv[-3:] == ["admin", "reset-admin-password", "--password-from-stdin"]:
        reset_password()
    else:
        serve()
