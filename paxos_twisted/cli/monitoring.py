"""`paxosctl monitoring`: the files for a user's own Prometheus and Grafana."""

import hashlib
import os
import re
import shlex
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import click
import msgspec

from paxos_twisted.admin.admin_client import NodeError
from paxos_twisted.admin.monitoring_files import (
    DATASOURCE_FILE,
    PROVIDER_FILE,
    SCRAPE_FILE,
    TARGETS_FILE,
    Site,
    render_grafana_files,
    render_prometheus_files,
)
from paxos_twisted.cli.certificate_commands import is_managed_by_ansible
from paxos_twisted.cli.command_line import GlobalOptions, fail, pass_options, print_json
from paxos_twisted.cli.prometheus_sd import configured_targets, discover_targets, read_targets, render_targets
from paxos_twisted.common.bundle import RESOURCE_DIR
from paxos_twisted.common.output_file import NamedPath, replace_file
from paxos_twisted.config.config import Config
from paxos_twisted.security.certificates import CA_NAME, PROMETHEUS_USER
from paxos_twisted.security.credential_files import locate_credentials

RECORD_FILE: Final = ".paxos-monitoring.json"
CREDENTIALS: Final = (f"{CA_NAME}.crt", f"{PROMETHEUS_USER}.crt", f"{PROMETHEUS_USER}.key")


class Record(msgspec.Struct):
    """What earlier runs were given, and what they wrote."""

    cluster: str
    site: Site = Site()
    digests: dict[str, list[str]] = {}
    """The contents that each file may have if nobody has edited it. There are several while a run replaces it."""


def _check_url(_ctx: click.Context, _param: click.Parameter, url: str | None) -> str | None:
    if url and not re.fullmatch(r"https?://[^\s#@{}$]+", url):
        raise click.BadParameter("expected an http:// or https:// URL without credentials or a #fragment.")
    return url


@click.command()
@click.argument("directory", type=NamedPath(is_directory=True))
@click.option(
    "--cert-dir",
    metavar="DIRECTORY",
    help="Where Prometheus reads ca.crt, prometheus.crt and prometheus.key. Default: the cluster's certificates.",
)
@click.option("--datasource-uid", metavar="UID", help="Use this data source of Grafana instead of adding one.")
@click.option(
    "--prometheus-url",
    metavar="URL",
    callback=_check_url,
    help="The address for the added data source. Default: http://127.0.0.1:9090.",
)
@click.option(
    "--runbook-url",
    metavar="URL",
    callback=_check_url,
    help="Where you publish runbooks/runbooks.html. Default: Prometheus serves it.",
)
@pass_options
def monitoring(options: GlobalOptions, directory: Path, **choices: str | None) -> None:
    """Write the files for your own Prometheus and Grafana.

    DIRECTORY receives the rules, the dashboards, the runbooks and a scrape configuration for the cluster, but no keys.

    Run the command again after an upgrade. It remembers its options (an empty value resets one), and replaces only
    files that it wrote and that nobody has edited.
    """
    if not (RESOURCE_DIR / "prometheus/rules").is_dir():
        fail("this installation has no rules or dashboards; run the command where you installed the package with pip")
    config = options.config()
    directory = Path(os.path.abspath(directory))
    if special := re.search(r"[*?\[$]", str(directory)):
        fail(f"Prometheus or Grafana would expand the {special[0]} in {directory}; choose another directory")
    if choices["cert_dir"]:
        choices["cert_dir"] = os.path.abspath(os.path.expanduser(choices["cert_dir"]))
    try:
        record = _read_record(directory, config.shared.cluster)
        is_update = bool(record.digests)
        given = {name: value for name, value in choices.items() if value is not None}
        record.site = msgspec.structs.replace(record.site, **given)
        cert_dir = record.site.cert_dir or os.path.abspath(locate_credentials(config.cert_dir))
        site = msgspec.structs.replace(record.site, cert_dir=cert_dir)
        files = render_prometheus_files(directory, site, use_tls=config.tls_enabled)
        files |= render_grafana_files(directory, site)
        files[TARGETS_FILE] = _render_current_targets(options, config, directory, record)
        changed = _update_files(directory, files, record)
    except OSError as error:
        fail(f"{error.filename or directory}: {error.strerror}")
    steps = _list_certificate_steps(config, directory, record.site) + _list_server_steps(directory, site)
    if options.is_json:
        print_json({"directory": directory, "changed": changed, "steps": steps})
        return
    if not changed:
        click.echo(f"{directory} is up to date.")
    elif is_update:
        click.echo(f"Updated in {directory}: {', '.join(changed)}.")
        click.echo("Replace any copies that you made of these files, and reload Prometheus.")
    else:
        click.echo(f"Wrote the monitoring files of cluster {record.cluster} to {directory}.")
    click.echo("\nUnless you have already done so:" if is_update else "\nTo finish:")
    for number, step in enumerate(steps, 1):
        click.echo(f"\n{number}. " + step.replace("\n", "\n   "))


def _read_record(directory: Path, cluster: str) -> Record:
    path = directory / RECORD_FILE
    try:
        record = msgspec.json.decode(path.read_bytes(), type=Record)
    except FileNotFoundError:
        return Record(cluster)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        fail(f"{path} is damaged ({error}); delete it, and run the command again with all its options")
    if any(not Path(os.path.normpath(directory / name)).is_relative_to(directory) for name in record.digests):
        fail(f"{path} lists files outside {directory}; delete it, and run the command again with all its options")
    if record.cluster != cluster:
        fail(f"{directory} has the files of cluster {record.cluster}, not {cluster}; choose another directory")
    return record


def _render_current_targets(options: GlobalOptions, config: Config, directory: Path, record: Record) -> str:
    """Render the target file as `prometheus-sd` would, and record that its version of the file may be replaced."""
    current = read_targets(directory / TARGETS_FILE, record.cluster)
    record.digests[TARGETS_FILE] = [_digest(render_targets(record.cluster, current).encode())]
    try:
        targets = discover_targets(options, config, current)
    except NodeError as error:
        targets = current or configured_targets(config)
        source = f"the existing {TARGETS_FILE}" if current else "the configuration"
        click.echo(f"No node reported the membership, so the targets are those of {source} ({error}).", err=True)
    if not targets:
        fail(f"no node in {config.path} has an http address, so Prometheus would have nothing to scrape")
    return render_targets(record.cluster, targets)


def _update_files(directory: Path, files: Mapping[str, str], record: Record) -> list[str]:
    """Write `files`, delete those that only an earlier run wrote, and return the names of all that changed."""
    wanted = {name: _digest(text.encode()) for name, text in files.items()}
    found = {name: _digest_file(directory / name) for name in {*wanted, *record.digests}}
    changed = sorted(name for name, digest in found.items() if digest != wanted.get(name))
    if foreign := [name for name in changed if found[name] not in (None, *record.digests.get(name, []))]:
        fail(
            f"{directory} has files that were edited, or that this command did not write: {', '.join(foreign)}. "
            "Move them away, or choose another directory. Nothing was changed"
        )

    def save_record(digests: dict[str, list[str]]) -> None:
        record.digests = digests
        replace_file(directory / RECORD_FILE, msgspec.json.encode(record, order="sorted"))

    # If this run is killed, the next one must recognize both the old and the new files as its own.
    directory.mkdir(parents=True, exist_ok=True)
    save_record({name: [digest for digest in (found[name], wanted.get(name)) if digest] for name in found})
    for name in changed:
        path = directory / name
        if name in files:
            path.parent.mkdir(parents=True, exist_ok=True)
            replace_file(path, files[name].encode())
        else:
            path.unlink()
    save_record({name: [digest] for name, digest in wanted.items()})
    return changed


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def _digest_file(path: Path) -> str | None:
    """Return a file's digest, None if it is missing, or "" if it is a link or no regular file."""
    if not os.path.lexists(path):
        return None
    return _digest(path.read_bytes()) if path.is_file(follow_symlinks=False) else ""


def _list_certificate_steps(config: Config, directory: Path, site: Site) -> list[str]:
    if not config.tls_enabled:
        return []
    source = Path(os.path.abspath(locate_credentials(config.cert_dir)))
    steps = []
    if not any(os.path.exists(Path(place, CREDENTIALS[-1])) for place in (source, site.cert_dir or source)):
        steps.append(
            "Have the playbooks issue Prometheus's certificate: list its host in the inventory's group `monitoring`,\n"
            "set `prometheus_install_method: existing`, and deploy."
            if is_managed_by_ansible(config)
            else f"Issue Prometheus's certificate:\n  paxosctl cert issue {PROMETHEUS_USER}"
        )
    destination = site.cert_dir or f"/etc/prometheus/paxos-{config.shared.cluster}-certs"
    paths = [str(source / name) for name in CREDENTIALS]
    copy = shlex.join(["sudo", "install", "-D", "-o", "prometheus", "-m", "600", "-t", destination, *paths])
    if not site.cert_dir:
        steps.append(
            f"If Prometheus runs as another user, do not give it access to {source}, which has other keys.\n"
            f"Copy its three files instead, now and after each renewal:\n  {copy}\n"
            f"  {shlex.join(['paxosctl', 'monitoring', str(directory), '--cert-dir', destination])}"
        )
    elif Path(destination) != source:
        steps.append(f"Copy Prometheus's credentials, now and after each renewal:\n  {copy}")
    return steps


def _list_server_steps(directory: Path, site: Site) -> list[str]:
    def quote(name: str) -> str:
        return shlex.quote(str(directory / name))

    def quote_for_yaml(name: str) -> str:
        return msgspec.json.encode(str(directory / name)).decode()

    prometheus = (
        "Add these entries to your prometheus.yml, and reload Prometheus. Your global intervals can stay.\n"
        f"  rule_files:\n    - {quote_for_yaml('rules/*.yml')}\n"
        f"  scrape_config_files:\n    - {quote_for_yaml(SCRAPE_FILE)}\n"
        f"Prometheus 2.42 has no scrape_config_files, so copy the jobs from {SCRAPE_FILE} into your scrape_configs.\n"
        f"For a new server, use --config.file={quote('prometheus.yml')} instead."
    )
    runbooks = f"For the alerts' links to their runbooks, start Prometheus with --web.user-assets={quote('runbooks')}"
    if site.runbook_url:
        runbooks = f"Publish {directory}/runbooks/runbooks.html at {site.runbook_url}"
    grafana = f"Install Grafana's provisioning files, and restart it. It must be able to read {directory}/grafana."
    for name in (PROVIDER_FILE,) if site.datasource_uid else (PROVIDER_FILE, DATASOURCE_FILE):
        grafana += f"\n  sudo install -m 644 {quote(name)} /etc/{name}"
    if site.datasource_uid:
        grafana += (
            f"\nThe data source {site.datasource_uid} should have a scrape interval of 1s, to show short outages."
        )
    discovery = f"To follow membership changes, keep this running:\n  paxosctl prometheus-sd {quote(TARGETS_FILE)}"
    return [prometheus, runbooks, grafana, discovery]
