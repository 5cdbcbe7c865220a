"""The project's Prometheus and Grafana files, adapted to servers that somebody else has set up."""

import json
import posixpath
import re
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec
import yaml

from paxos_twisted.admin.runbook_page import render_runbooks
from paxos_twisted.common.bundle import GUIDES_DIR, RESOURCE_DIR

TARGETS_FILE: Final = "targets/paxosnode.yml"
SCRAPE_FILE: Final = "scrape_configs.yml"
DATASOURCE_FILE: Final = "grafana/provisioning/datasources/paxos.yml"
PROVIDER_FILE: Final = "grafana/provisioning/dashboards/paxos.yml"
SERVED_RUNBOOKS_URL: Final = "{{ $externalURL }}/user/runbooks.html"
"""The URL of runbooks/runbooks.html, if Prometheus runs with --web.user-assets."""

HEADER: Final = "# Written by `paxosctl monitoring`. Run it again after an upgrade, instead of editing this file.\n"


class Site(msgspec.Struct, frozen=True):
    """What differs between users' servers. An empty value selects the default."""

    cert_dir: str = ""
    datasource_uid: str = ""
    prometheus_url: str = ""
    runbook_url: str = ""


def adapt_prometheus_config(text: str, directory: str, use_tls: bool, cert_dir: str = "") -> dict[str, Any]:
    """Parse a prometheus.yml, and make its jobs and rules independent of the file into which they are merged.

    Args:
        text: The configuration.
        directory: The directory in which its relative paths start.
        use_tls: Whether the cluster uses TLS.
        cert_dir: The directory of the certificates, if it is not the one that the configuration names.
    """
    config: dict[str, Any] = yaml.safe_load(text)
    resolve = partial(posixpath.join, directory)
    config["rule_files"] = list(map(resolve, config["rule_files"]))
    for job in config["scrape_configs"]:
        for key in ("scrape_interval", "scrape_timeout"):  # The other file's global values are usually far longer.
            if key in config.get("global", {}):
                job.setdefault(key, config["global"][key])
        for discovery in job.get("file_sd_configs", []):
            discovery["files"] = list(map(resolve, discovery["files"]))
        if not use_tls:
            job.pop("scheme", None)
            job.pop("tls_config", None)
        tls = job.get("tls_config", {})
        for key, path in tls.items():
            if key.endswith("_file"):
                tls[key] = posixpath.join(cert_dir, posixpath.basename(path)) if cert_dir else resolve(path)
    return config


def link_runbooks(rules: str, url: str) -> str:
    """Point each alert's `runbook_url` to the page at `url`, and add the command that shows the same text."""

    def replace(match: re.Match[str]) -> str:
        indent, anchor = match.groups()
        link = json.dumps(f"{url}#{anchor}", ensure_ascii=False)
        return f'{indent}runbook_url: {link}\n{indent}runbook_command: "paxosctl guide runbooks {anchor}"'

    return re.sub(r'(?m)^( +)runbook_url: "[^#"]*#(paxos\w+)"$', replace, rules)


def render_prometheus_files(directory: Path, site: Site, *, use_tls: bool) -> dict[str, str]:
    """Return the files for Prometheus, except for the targets, by their paths relative to `directory`."""
    config = adapt_prometheus_config(_read("prometheus/prometheus.yml"), str(directory), use_tls, site.cert_dir)
    files = {
        "prometheus.yml": _dump(config),
        SCRAPE_FILE: _dump({"scrape_configs": config["scrape_configs"]}),
        "alertmanager.yml": HEADER + _read("prometheus/alertmanager.yml"),
        "runbooks/runbooks.html": render_runbooks(GUIDES_DIR),
    }
    for path in sorted(RESOURCE_DIR.glob("prometheus/rules/*.yml")):
        rules = _read(path).partition("\n")[2]  # The first line tells developers how to regenerate the file.
        files[f"rules/{path.name}"] = HEADER + link_runbooks(rules, site.runbook_url or SERVED_RUNBOOKS_URL)
    return files


def render_grafana_files(directory: Path, site: Site) -> dict[str, str]:
    """Return the dashboards and their provisioning, by their paths relative to `directory`."""
    providers = yaml.safe_load(_read(PROVIDER_FILE))
    providers["providers"][0]["options"]["path"] = str(directory / "grafana/dashboards")
    files = {PROVIDER_FILE: _dump(providers)}
    datasources = yaml.safe_load(_read(DATASOURCE_FILE))
    (datasource,) = datasources["datasources"]
    if not site.datasource_uid:
        datasource["url"] = site.prometheus_url or datasource["url"]
        files[DATASOURCE_FILE] = _dump(datasources)
    old_uid = json.dumps(datasource["uid"])
    new_uid = json.dumps(site.datasource_uid or datasource["uid"])
    for path in sorted(RESOURCE_DIR.glob("grafana/dashboards/**/*.json")):
        files[path.relative_to(RESOURCE_DIR).as_posix()] = _read(path).replace(old_uid, new_uid)
    return files


def _read(path: str | Path) -> str:
    return (RESOURCE_DIR / path).read_text(encoding="utf-8")


def _dump(value: object) -> str:
    return HEADER + yaml.safe_dump(value, sort_keys=False, allow_unicode=True)
