"""YAML rendering of a loaded configuration, including its defaults."""

import msgspec

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.parsing import Duration, format_duration
from paxos_twisted.config.config import Config
from paxos_twisted.config.render import as_yaml, format_node
from paxos_twisted.config.schema import (
    ClusterFile,
    FailureDetectorSection,
    ReadMode,
    TimeoutsSection,
    section_keys,
    settings_field,
)
from paxos_twisted.consensus.settings import Settings


def render_effective(config: Config, node_id: int | None = None) -> str:
    """Render the configuration as loadable YAML, including all defaults.

    A --listen override has no configuration key, so it appears as a comment.
    """
    shared, settings = config.shared, config.settings
    header = [f"# {config.path}: effective configuration" + (f" of node {node_id}" if node_id is not None else "")]
    header += [f"# digest {shared.digest()} (equal on all nodes)"]
    header += [f"# warning: {warning}" for warning in config.warnings]
    header += [f"# node {node.id} listens on {node.listen}" for node in config.nodes if node.listen != node.address]
    engine_key = shared.engine.replace("-", "_")
    keys: dict[str, object] = {
        "cluster": shared.cluster,
        "engine": shared.engine,
        "application": APPLICATIONS[shared.application].spec,
        "profile": config.profile,
        **({} if shared.engine == "epaxos" else {"alpha": settings.alpha}),
        **({"leader_election": str(settings.policy)} if shared.engine == "multipaxos" else {}),
        "failure_detector": _section_values(FailureDetectorSection, settings),
        "timeouts": _section_values(TimeoutsSection, settings),
        engine_key: _section_values(section_keys(ClusterFile)[engine_key].value_type, settings),
        "snapshot_interval_slots": shared.snapshot_interval_slots,
        "session_ttl_slots": shared.session_ttl_slots,
        "state_quota_mib": shared.state_quota_mib,
        "read_mode": (ReadMode.LOG if shared.reads_use_log else ReadMode.READ_INDEX).value,
        "security": "tls" if config.tls_enabled else "plaintext",
        "tls_extra_names": config.tls_extra_names,
        "http_anonymous_read": config.http_anonymous_read,
    }
    if config.grafana_url is not None:
        keys["grafana_url"] = config.grafana_url
    if config.bench_metrics_port is not None:
        keys["bench_metrics_port"] = config.bench_metrics_port
    if config.tunnel:
        keys["tunnel"] = tuple(f"{local.port}:{remote}" for remote, local in config.tunnel.items())
    auction: dict[str, str] = {}
    if config.auction.duration is not None:
        auction["duration"] = format_duration(config.auction.duration)
    if config.auction.service_address is not None:
        auction["service_address"] = str(config.auction.service_address)
    if auction:
        keys["auction"] = auction
    lines = [f"{name}: {as_yaml(value)}" for name, value in keys.items()]
    lines += [
        "nodes:",
        *(format_node(node.id, node.address, node.http, str(node.data_dir), node.etcd) for node in config.nodes),
    ]
    return "\n".join([*header, *lines, ""])


def _section_values(section: type[msgspec.Struct], settings: Settings) -> dict[str, object]:
    """Return the effective value of each key in a section."""
    return {
        name: format_duration(getattr(settings, settings_field(name, key)))
        if key.value_type is Duration
        else getattr(settings, name)
        for name, key in section_keys(section).items()
    }
