"""Tests for parsing, validating and rendering cluster.yml."""

import re
import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from hypothesis import example, given
from hypothesis import strategies as st

from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import ALPHA_MAX, CONFIG_BYTES_MAX, LIMITS
from paxos_twisted.common.text_input import FileError
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config, ConfigError, load, make_config, parse
from paxos_twisted.config.effective import render_effective
from paxos_twisted.config.reference import iter_keys, update_table
from paxos_twisted.config.schema import ClusterFile, section_keys
from paxos_twisted.config.validation import DURATION_MS_MIN
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.settings import TICK_MS, Settings
from paxos_twisted_client.cluster_file import read_cluster_file

ROOT = Path(__file__).resolve().parents[2]

HEADER = "cluster: demo\napplication: bank\n"
SINGLE_NODE = "nodes: [{id: 1, address: '127.0.0.1:7101', http: '127.0.0.1:7201', data_dir: data/1}]\n"


def config_with_nodes(*lines: str) -> str:
    return HEADER + "nodes:\n" + "".join(f"  - {{{line}}}\n" for line in lines)


def parse_errors(text: str, name: str = "cluster.yml") -> list[str]:
    with pytest.raises(ConfigError) as exc_info:
        parse(text, name)
    assert str(exc_info.value) == "\n".join(exc_info.value.problems)
    return list(exc_info.value.problems)


@pytest.fixture
def working_dir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    monkeypatch.chdir(tmp_path)
    yield tmp_path


# Each case is (ID, configuration, expected error). %s stands for the file's directory.
INVALID_CONFIGS = [
    # YAML syntax
    ("an empty file", "", "cluster.yml: the file is empty; `paxosctl guide configuration` shows an example"),
    ("only a comment", "# later\n", "cluster.yml: the file is empty; `paxosctl guide configuration` shows an example"),
    ("a list instead of keys", "- 1\n- 2\n", "cluster.yml: not a cluster configuration; "),
    (
        "an unclosed bracket",
        "cluster: demo\nnodes: [{id: 1\n",
        "cluster.yml:3: while parsing a flow mapping, expected ',' or '}', but got '<stream end>' (column 1)",
    ),
    (
        "a tab as indentation",
        "cluster: demo\nnodes:\n\t- 1\n",
        "cluster.yml:3: a tab is used for indentation; use spaces",
    ),
    (
        "the same key twice",
        HEADER + "alpha: 1\n" + SINGLE_NODE + "alpha: 2\n",
        'cluster.yml:5: duplicate key "alpha"',
    ),
    (
        "an alias",
        "cluster: &a demo\napplication: *a\n",
        "cluster.yml:2: an alias (*name) is not allowed here (column 14)",
    ),
    (
        "a tag",
        "cluster: !!python/name:os.system x\n",
        "cluster.yml:1: a tag (!name) is not allowed here",
    ),
    (
        "two documents",
        HEADER + SINGLE_NODE + "---\n" + HEADER,
        "cluster.yml:4: expected a single document in the stream",
    ),
    ("a control character", "cluster: de\x01mo\n", "cluster.yml:1: unprintable character"),
    ("very deep nesting", "[" * 40 + "]" * 40, "cluster.yml:1: nested more than 16 levels deep"),
    ("endless nesting", "[\n" * 20_000, "cluster.yml:18: nested more than 16 levels deep"),
    # keys
    ("an unknown key", HEADER + SINGLE_NODE + "aplha: 3\n", 'cluster.yml:4: aplha: unknown key; did you mean "alpha"?'),
    (
        "an unknown key without a close match",
        HEADER + SINGLE_NODE + "failure_detector: {color: red}\n",
        "cluster.yml:4: failure_detector.color: unknown key; expected one of heartbeat_interval, "
        "timeout, timeout_increment",
    ),
    (
        "an unknown key of a node",
        config_with_nodes("id: 1, adress: 'h:1', address: 'h:1', data_dir: d"),
        'cluster.yml:4: nodes[0].adress: unknown key; did you mean "address"?',
    ),
    ("a non-scalar key", HEADER + SINGLE_NODE + "? [a]\n: b\n", "cluster.yml:4: a key must be a scalar"),
    ("a missing key", "cluster: demo\n" + SINGLE_NODE, "cluster.yml:1: application: required key is missing"),
    (
        "a missing key of a node",
        config_with_nodes("id: 1, address: 'h:1'"),
        "cluster.yml:4: nodes[0].data_dir: required key is missing",
    ),
    (
        "a key without a value",
        HEADER + SINGLE_NODE + "alpha:\n",
        "cluster.yml:4: alpha: missing value; set one or remove the key",
    ),
    (
        "a scalar section",
        HEADER + SINGLE_NODE + "timeouts: 3s\n",
        'cluster.yml:4: timeouts: "3s" is not a mapping',
    ),
    (
        "a scalar node",
        HEADER + "nodes:\n  - two\n",
        'cluster.yml:4: nodes[0]: "two" is not a mapping',
    ),
    # values
    (
        "a cluster name with a slash",
        HEADER.replace("demo", "a/b") + SINGLE_NODE,
        "cluster.yml:1: cluster: \"a/b\" is invalid; use up to 63 letters, digits, '.', '_' and '-', "
        "starting with a letter or digit",
    ),
    (
        "a cluster name of spaces",
        HEADER.replace("demo", "'  '") + SINGLE_NODE,
        "cluster.yml:1: cluster: must not be empty",
    ),
    (
        "a cluster name that is a number",
        HEADER.replace("demo", "5") + SINGLE_NODE,
        "cluster.yml:1: cluster: expected a string, but YAML reads this as a number; put it in quotes",
    ),
    (
        "an unknown engine",
        HEADER + SINGLE_NODE + "engine: multi-paxos\n",
        'cluster.yml:4: engine: "multi-paxos" is not a valid choice; did you mean "multipaxos"?',
    ),
    (
        "an unknown application",
        HEADER.replace("bank", "shop") + SINGLE_NODE,
        'cluster.yml:2: application: "shop" is not a valid choice; expected one of bank',
    ),
    (
        "an unknown profile",
        HEADER + SINGLE_NODE + "profile: fast\n",
        'cluster.yml:4: profile: "fast" is not a valid choice; expected one of default, lab',
    ),
    (
        "an unknown policy",
        HEADER + SINGLE_NODE + "leader_election: stiky\n",
        'cluster.yml:4: leader_election: "stiky" is not a valid choice; did you mean "sticky"?',
    ),
    ("alpha 0", HEADER + SINGLE_NODE + "alpha: 0\n", f"cluster.yml:4: alpha: 0 must be between 1 and {ALPHA_MAX}"),
    (
        "alpha too large",
        HEADER + SINGLE_NODE + "alpha: 70000\n",
        f"cluster.yml:4: alpha: 70000 must be between 1 and {ALPHA_MAX}",
    ),
    ("alpha as text", HEADER + SINGLE_NODE + "alpha: many\n", 'cluster.yml:4: alpha: "many" is not an integer'),
    ("alpha as a boolean", HEADER + SINGLE_NODE + "alpha: true\n", "cluster.yml:4: alpha: true is not an integer"),
    ("alpha with a fraction", HEADER + SINGLE_NODE + "alpha: 1.5\n", "cluster.yml:4: alpha: 1.5 is not an integer"),
    (
        "snapshots too often",
        HEADER + SINGLE_NODE + "snapshot_interval_slots: 10\n",
        "cluster.yml:4: snapshot_interval_slots: 10 must be between 100 and 10000000",
    ),
    (
        "sessions that expire too soon",
        HEADER + SINGLE_NODE + "session_ttl_slots: 1000\n",
        "cluster.yml:4: session_ttl_slots: 1000 is too short: a session must outlive its in-flight "
        f"requests; the minimum is {LIMITS.session_window + Settings().alpha} (the session window + alpha)",
    ),
    # durations
    (
        "a duration without a unit",
        HEADER + SINGLE_NODE + "failure_detector: {timeout: 800}\n",
        'cluster.yml:4: failure_detector.timeout: "800" has no unit; use 800ms, 800s or 800m',
    ),
    (
        "a duration in another unit",
        HEADER + SINGLE_NODE + "failure_detector: {timeout: 1 hour}\n",
        'cluster.yml:4: failure_detector.timeout: "1 hour" is not a duration; expected a number and a unit, '
        "e.g. 250ms, 2s, 1m",
    ),
    (
        "a negative duration",
        HEADER + SINGLE_NODE + "timeouts: {phase1: -1s}\n",
        'cluster.yml:4: timeouts.phase1: "-1s" is not a duration; expected a number and a unit, e.g. 250ms, 2s, 1m',
    ),
    (
        "half a millisecond",
        HEADER + SINGLE_NODE + "timeouts: {phase2: 20.5ms}\n",
        'cluster.yml:4: timeouts.phase2: "20.5ms" is not a whole number of milliseconds',
    ),
    (
        "a week",
        HEADER + SINGLE_NODE + "timeouts: {catch_up: 10080m}\n",
        'cluster.yml:4: timeouts.catch_up: "10080m" is too long; the maximum is 60m',
    ),
    (
        "a time shorter than a tick",
        HEADER + SINGLE_NODE + "timeouts: {disk_slow: 5ms}\n",
        "cluster.yml:4: timeouts.disk_slow: 5ms is too short; the minimum is 20ms (one engine tick)",
    ),
    (
        "a timeout shorter than three heartbeats",
        HEADER + SINGLE_NODE + "failure_detector:\n  heartbeat_interval: 300ms\n",
        "cluster.yml:4: failure_detector.timeout: 800ms is too short for a heartbeat interval of 300ms; "
        "the minimum is 900ms (3 heartbeats)",
    ),
    # nodes
    (
        "no nodes",
        HEADER + "nodes: []\n",
        "cluster.yml:3: nodes: the list is empty; specify 1, 3, 5, 7 or 9 nodes (2F+1 nodes tolerate F failures)",
    ),
    ("nodes as a mapping", HEADER + "nodes: {id: 1}\n", 'cluster.yml:3: nodes: {"id": 1} is not a list'),
    (
        "an even number of nodes",
        config_with_nodes("id: 1, address: 'h:1', data_dir: a", "id: 2, address: 'h:2', data_dir: b"),
        "cluster.yml:3: nodes: 2 nodes tolerate no more failures than 1; use 1 or 3 (2F+1 nodes tolerate F failures)",
    ),
    (
        "eleven nodes",
        config_with_nodes(*(f"id: {i}, address: 'h:{i}', data_dir: d{i}" for i in range(1, 12))),
        "cluster.yml:3: nodes: too many nodes (11); the maximum is 9",
    ),
    (
        "node 0",
        config_with_nodes("id: 0, address: 'h:1', data_dir: a"),
        "cluster.yml:4: nodes[0].id: 0 must be between 1 and 999",
    ),
    (
        "one id for two nodes",
        config_with_nodes(*(f"id: {i}, address: 'h:{n}', data_dir: d{n}" for n, i in ((1, 1), (2, 2), (3, 2)))),
        "cluster.yml:6: nodes[2].id: ID 2 is already used by nodes[1]",
    ),
    (
        "one address for two nodes",
        config_with_nodes(*(f"id: {i}, address: '{h}:1', data_dir: d{i}" for i, h in ((1, "a"), (2, "b"), (3, "A")))),
        'cluster.yml:6: nodes[2].address: "A:1" is already used by nodes[0].address',
    ),
    (
        "one address for peers and HTTP",
        config_with_nodes("id: 1, address: 'localhost:1', http: '127.0.0.1:1', data_dir: a"),
        'cluster.yml:4: nodes[0].http: "127.0.0.1:1" is already used by nodes[0].address',
    ),
    (
        "one directory for two nodes of a machine",
        config_with_nodes(
            *(f"id: {i}, address: 'h:{i}', data_dir: {d}" for i, d in ((1, "a"), (2, "b"), (3, "./x/../a")))
        ),
        "cluster.yml:6: nodes[2].data_dir: %s/a is already used by nodes[0]",
    ),
    # addresses
    (
        "an address without a port",
        config_with_nodes("id: 1, address: localhost, data_dir: a"),
        'cluster.yml:4: nodes[0].address: "localhost" has no port; expected host:port',
    ),
    (
        "an address without a host",
        config_with_nodes("id: 1, address: ':7101', data_dir: a"),
        'cluster.yml:4: nodes[0].address: ":7101" has no host; expected host:port',
    ),
    (
        "a number as an address",
        config_with_nodes("id: 1, address: 7101, data_dir: a"),
        "cluster.yml:4: nodes[0].address: 7101 is not an address; expected host:port",
    ),
    (
        "port 0",
        config_with_nodes("id: 1, address: 'h:0', data_dir: a"),
        'cluster.yml:4: nodes[0].address: "h:0": port 0 must be between 1 and 65535',
    ),
    (
        "port 70000",
        config_with_nodes("id: 1, address: 'h:70000', data_dir: a"),
        'cluster.yml:4: nodes[0].address: "h:70000": port 70000 must be between 1 and 65535',
    ),
    (
        "a non-numeric port",
        config_with_nodes("id: 1, address: 'h:http', data_dir: a"),
        'cluster.yml:4: nodes[0].address: "h:http": "http" is not a port number',
    ),
    (
        "an IPv4 address out of range",
        config_with_nodes("id: 1, address: '127.0.0.256:1', data_dir: a"),
        'cluster.yml:4: nodes[0].address: "127.0.0.256:1": "127.0.0.256" is neither a host name nor an IP address',
    ),
    (
        "a host name with a space",
        config_with_nodes("id: 1, address: 'my host:1', data_dir: a"),
        'cluster.yml:4: nodes[0].address: "my host:1": "my host" is neither a host name nor an IP address',
    ),
    (
        "an IPv6 address without brackets",
        config_with_nodes("id: 1, address: '::1:7101', data_dir: a"),
        'cluster.yml:4: nodes[0].address: "::1:7101" has several colons; expected host:port, or '
        "[address]:port for IPv6",
    ),
    (
        "nonsense in brackets",
        config_with_nodes("id: 1, address: '[h]:7101', data_dir: a"),
        'cluster.yml:4: nodes[0].address: "[h]:7101" is not an IPv6 address in brackets; expected [address]:port',
    ),
    (
        "a wildcard as the address to connect to",
        config_with_nodes("id: 1, address: '0.0.0.0:7101', data_dir: a"),
        'cluster.yml:4: nodes[0].address: "0.0.0.0:7101" is a wildcard address; specify the address that peers and '
        "clients connect to (use --listen to bind to all interfaces)",
    ),
]


@pytest.mark.parametrize(
    ("text", "message"), [case[1:] for case in INVALID_CONFIGS], ids=[case[0] for case in INVALID_CONFIGS]
)
def test_invalid_config_reports_exact_error(working_dir: Path, text: str, message: str) -> None:
    errors = parse_errors(text)
    assert len(errors) == 1, errors
    assert errors[0].startswith(message.replace("%s", str(working_dir)))


def test_all_errors_are_reported_in_line_order(working_dir: Path) -> None:
    text = """\
cluster: 12
alfa: 3
failure_detector: {timeout: 800, timout: 3ms}
nodes:
 - {id: 1, address: localhost, data_dir: x}
 - {id: 1, address: localhost:7000, data_dir: x}
 - {id: 1, address: 127.0.0.1:7000, data_dir: x}
 - 7
"""
    assert parse_errors(text) == [
        "cluster.yml:1: cluster: expected a string, but YAML reads this as a number; put it in quotes",
        "cluster.yml:1: application: required key is missing",
        'cluster.yml:2: alfa: unknown key; did you mean "alpha"?',
        'cluster.yml:3: failure_detector.timout: unknown key; did you mean "timeout"?',
        'cluster.yml:3: failure_detector.timeout: "800" has no unit; use 800ms, 800s or 800m',
        "cluster.yml:4: nodes: 4 nodes tolerate no more failures than 3; use 3 or 5 (2F+1 nodes tolerate F failures)",
        'cluster.yml:5: nodes[0].address: "localhost" has no port; expected host:port',
        "cluster.yml:7: nodes[2].id: ID 1 is already used by nodes[1]",
        'cluster.yml:7: nodes[2].address: "127.0.0.1:7000" is already used by nodes[1].address',
        f"cluster.yml:7: nodes[2].data_dir: {working_dir}/x is already used by nodes[1]",
        "cluster.yml:8: nodes[3]: 7 is not a mapping",
    ]


# Valid configurations


def test_defaults_match_engine_defaults() -> None:
    config = parse(HEADER + SINGLE_NODE)
    assert config.settings == Settings()
    assert (config.shared.engine, config.shared.application, config.profile) == ("multipaxos", "bank", "default")


def test_explicit_values_reach_settings() -> None:
    config = parse(
        HEADER
        + SINGLE_NODE
        + """\
alpha: 64
leader_election: monarchical
failure_detector: {heartbeat_interval: 50ms, timeout: 0.5s, timeout_increment: 1s}
timeouts: {phase1: 1m, phase2: 30ms, catch_up: 40ms, disk_slow: 1500 ms}
snapshot_interval_slots: 1_000
session_ttl_slots: 123456
"""
    )
    assert config.settings == Settings(
        alpha=64, policy="monarchical", heartbeat_ms=50, delay_ms=500, delta_ms=1000,
        phase1_ms=60_000, phase2_ms=30, catch_up_ms=40, disk_slow_ms=1500,
    )  # fmt: skip
    assert (config.shared.snapshot_interval_slots, config.shared.session_ttl_slots) == (1000, 123_456)
    (node,) = config.nodes
    assert (node.address, node.listen, node.http) == (
        Address("127.0.0.1", 7101),
        Address("127.0.0.1", 7101),
        Address("127.0.0.1", 7201),
    )


@pytest.mark.parametrize(
    ("extra_config", "alpha", "policy"),
    [
        pytest.param("", 16_384, "sticky", id="default profile"),
        pytest.param("profile: lab\n", 1, "monarchical", id="lab profile"),
        pytest.param("profile: lab\nalpha: 8\n", 8, "monarchical", id="lab profile with its own alpha"),
        pytest.param("profile: lab\nleader_election: sticky\n", 1, "sticky", id="lab profile with its own policy"),
    ],
)
def test_profile_supplies_defaults(extra_config: str, alpha: int, policy: str) -> None:
    settings = parse(HEADER + SINGLE_NODE + extra_config).settings
    assert (settings.alpha, settings.policy) == (alpha, policy)


def test_data_dir_is_relative_to_file_and_http_is_optional(tmp_path: Path) -> None:
    path = tmp_path / "cluster.yml"
    path.write_text(config_with_nodes("id: 7, address: '[::1]:7101', data_dir: data/7"))
    (node,) = load(path).nodes
    assert (node.data_dir, node.http, str(node.address)) == (tmp_path / "data/7", None, "[::1]:7101")


def test_nodes_are_sorted_by_id() -> None:
    config = parse(config_with_nodes(*(f"id: {i}, address: 'h:{i}', data_dir: d{i}" for i in (3, 1, 2))))
    assert config.members == (1, 2, 3)
    assert config.addresses == {1: "h:1", 2: "h:2", 3: "h:3"}


def test_different_hosts_may_share_a_data_path() -> None:
    config = parse(
        config_with_nodes(*(f"id: {i}, address: 'host{i}:7100', data_dir: /var/lib/paxosnode" for i in (1, 2, 3)))
    )
    assert len(config.nodes) == 3


def test_loopback_among_other_addresses_is_a_warning() -> None:
    config = parse(
        config_with_nodes(
            *(f"id: {i}, address: '{h}:1', data_dir: d" for i, h in ((1, "localhost"), (2, "b"), (3, "c")))
        )
    )
    assert config.warnings == ('cluster.yml:4: nodes[0].address: "localhost:1" is not reachable from other hosts',)


def test_yaml_1_1_booleans_and_octals_are_not_resolved() -> None:
    assert parse(HEADER.replace("demo", "on") + SINGLE_NODE).shared.cluster == "on"
    assert parse(HEADER + SINGLE_NODE + "alpha: 010\n").settings.alpha == 10


# Digest


def config_text(**changes: str) -> str:
    lines = {"cluster": "demo", "application": "bank", "alpha": "8", "snapshot_interval_slots": "1000", **changes}
    text = "".join(f"{key}: {value}\n" for key, value in lines.items() if key not in ("http", "data_dir", "address"))
    line = f"address: '{changes.get('address', 'h:1')}', data_dir: {changes.get('data_dir', 'd')}"
    return text + "nodes: [{id: 1, " + line + (f", http: '{changes['http']}'" if "http" in changes else "") + "}]\n"


@pytest.mark.parametrize(
    "changes",
    [
        pytest.param({"cluster": "other"}, id="cluster"),
        pytest.param({"leader_election": "monarchical"}, id="policy"),
        pytest.param({"state_quota_mib": "9"}, id="state quota"),
        pytest.param({"session_ttl_slots": "20000000"}, id="session expiry"),
        pytest.param({"address": "h:2"}, id="address of a member"),
    ],
)
def test_digest_differs_when_shared_values_differ(changes: dict[str, str]) -> None:
    assert parse(config_text(**changes)).shared.digest() != parse(config_text()).shared.digest()


@pytest.mark.parametrize(
    "changes",
    [
        pytest.param({"alpha": "9"}, id="alpha"),
        pytest.param({"failure_detector": "{timeout: 900ms}"}, id="failure detector"),
        pytest.param({"timeouts": "{phase1: 900ms}"}, id="timeout"),
        pytest.param({"snapshot_interval_slots": "2000"}, id="snapshots"),
        pytest.param({"read_mode": "log"}, id="read mode"),
        pytest.param({"multipaxos": "{thrifty: false}"}, id="thrifty"),
        pytest.param({"http": "h:9"}, id="http"),
        pytest.param({"data_dir": "elsewhere"}, id="data_dir"),
        pytest.param({"failure_detector": "{timeout: 800ms}", "leader_election": "sticky"}, id="explicit defaults"),
        pytest.param({"profile": "default"}, id="the profile by name"),
    ],
)
def test_digest_ignores_local_settings_and_explicit_defaults(changes: dict[str, str]) -> None:
    assert parse(config_text(**changes)).shared.digest() == parse(config_text()).shared.digest()


def test_digest_is_32_hex_digits() -> None:
    assert re.fullmatch("[0-9a-f]{32}", parse(config_text()).shared.digest())


@pytest.mark.parametrize(
    ("changes", "name"),
    [
        ({"application": "kv"}, "application"),
        ({"engine": "primary-backup"}, "engine"),
        ({"session_ttl_slots": "20000000"}, "session_ttl_slots"),
        ({"address": "h:2"}, ""),
        ({"alpha": "9"}, ""),
    ],
)
def test_immutable_settings_cover_only_log_affecting_keys(changes: dict[str, str], name: str) -> None:
    before, after = (
        parse(config_text()).shared.immutable_settings,
        parse(config_text(**changes)).shared.immutable_settings,
    )
    assert [key for key in before if before[key] != after[key]] == [name] * bool(name)


# A token or key passed as the configuration by mistake


@pytest.mark.parametrize("prefix", ["", *"!\"%&'*,-?@[]`{|}~"])
def test_errors_do_not_leak_secret_file_contents(prefix: str, tmp_path: Path) -> None:
    """A secret file passed as the configuration by mistake must not be quoted in the error."""
    secret = secrets.token_urlsafe(32)
    (tmp_path / "secret").write_text(f"{prefix}{secret}\n")
    with pytest.raises(ConfigError) as node_error:
        load(tmp_path / "secret")
    with pytest.raises(FileError) as client_error:
        read_cluster_file(tmp_path / "secret")
    assert secret[:8] not in f"{node_error.value} {client_error.value}"


# Per-node settings


def test_overrides_apply_to_one_node(working_dir: Path) -> None:
    config = parse(make_config(1))
    changed = config.with_node(2, data_dir=Path("x"), listen=Address("0.0.0.0", 9), http=Address("127.0.0.1", 8))
    node = changed.node(2)
    assert (node.listen, node.http, node.data_dir) == (
        Address("0.0.0.0", 9),
        Address("127.0.0.1", 8),
        working_dir / "x",
    )
    assert node.address == config.node(2).address
    assert (changed.node(1), changed.node(3), changed.shared) == (config.node(1), config.node(3), config.shared)


def test_unknown_node_is_reported() -> None:
    with pytest.raises(ConfigError, match=re.escape("cluster.yml: nodes: unknown node 4; expected one of 1, 2, 3")):
        parse(make_config(1)).node(4)


def check_data_dir(working_dir: Path) -> str:
    config = parse(config_with_nodes("id: 1, address: 'h:1', data_dir: data/1"), str(working_dir / "cluster.yml"))
    try:
        config.check_node(1)
    except ConfigError as error:
        return str(error).replace(str(working_dir), "…")
    return ""


def test_check_node_validates_data_directory(tmp_path: Path) -> None:
    prefix = "…/cluster.yml: data_dir of node 1 (nodes[0]): "
    assert check_data_dir(tmp_path) == ""
    (tmp_path / "data").write_text("")
    assert check_data_dir(tmp_path) == prefix + "1 cannot be created in …/data, which is not a directory"
    (tmp_path / "data").unlink()
    (tmp_path / "data/1").mkdir(parents=True)
    assert check_data_dir(tmp_path) == ""
    (tmp_path / "data/1").rmdir()
    (tmp_path / "data/1").write_text("")
    assert check_data_dir(tmp_path) == prefix + "…/data/1 is not a directory"


# Files


@pytest.mark.parametrize(
    ("content", "message"),
    [
        pytest.param(None, "cannot be read: No such file or directory", id="a file that does not exist"),
        pytest.param(b"cluster: demo\nnodes: \xff\n", "2: not UTF-8 text", id="invalid UTF-8"),
        pytest.param(b"#" * (CONFIG_BYTES_MAX + 1), "exceeds the limit of 262144 bytes", id="oversized file"),
    ],
)
def test_unreadable_file_is_reported(tmp_path: Path, content: bytes | None, message: str) -> None:
    path = tmp_path / "cluster.yml"
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(ConfigError) as exc_info:
        load(path)
    assert str(exc_info.value).startswith(f"{path}:")
    assert message in str(exc_info.value)


def test_directory_path_is_reported(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=f"{tmp_path}: cannot be read: Is a directory"):
        load(tmp_path)


# Rendering


@pytest.mark.parametrize("f", range(5))
def test_generated_config_has_2f_plus_1_nodes(f: int) -> None:
    config = parse(make_config(f, 7100, "/data", profile="lab", extra_config="alpha: 4\n"))
    assert config.members == tuple(range(1, 2 * f + 2))
    assert config.settings.alpha == 4
    assert str(config.node(1).address) == "127.0.0.1:7101"
    assert str(config.node(1).http) == "127.0.0.1:7201"
    assert config.node(1).data_dir == Path("/data/1")


def test_generated_config_uses_explicit_ports(working_dir: Path) -> None:
    config = parse(make_config(1, directory="my data", ports=[(5001, 6001), (5009, 6002), (5003, 6003)]))
    assert str(config.node(2).address) == "127.0.0.1:5009"
    assert config.node(2).data_dir == working_dir / "my data/2"


@pytest.mark.parametrize(
    "arguments", [pytest.param({"f": 5}, id="too many failures"), pytest.param({"f": 1, "ports": [(1, 2)]}, id="ports")]
)
def test_generator_rejects_invalid_arguments(arguments: dict[str, object]) -> None:
    with pytest.raises(ValueError, match=r"f must be in|pairs of ports"):
        make_config(**arguments)  # type: ignore[arg-type]


@pytest.mark.parametrize("engine", ["multipaxos", "epaxos", "primary-backup"])
def test_effective_config_round_trips(engine: str) -> None:
    settings = "failure_detector: {timeout: 61s, timeout_increment: 1250ms}\nbench_metrics_port: 9200\n"
    settings += 'tunnel: ["10002:[fd00::1]:7101"]\n'
    settings += "grafana_url: http://monitor:3000\n"
    config = parse(make_config(1, engine=engine, directory="it's: #odd", extra_config=settings))
    reloaded = parse(render_effective(config, 1), "/elsewhere/cluster.yml")
    assert (reloaded.shared, reloaded.nodes, reloaded.profile) == (config.shared, config.nodes, config.profile)
    assert reloaded.bench_metrics_port == 9200
    assert reloaded.tunnel == {Address("fd00::1", 7101): Address("127.0.0.1", 10002)}
    assert reloaded.grafana_url == "http://monitor:3000"
    assert ("leader_election:" in render_effective(config)) == (engine == "multipaxos")
    assert config.shared.digest() in render_effective(config)
    rendered = yaml.safe_load(render_effective(config))
    optional = {"alpha", "auction", "leader_election", "multipaxos", "epaxos", "primary_backup"}
    assert set(rendered) >= set(section_keys(ClusterFile)) - optional
    assert rendered[engine.replace("-", "_")]


def test_key_reference_matches_schema() -> None:
    page = (ROOT / "docs" / "configuration.md").read_text()
    assert page == update_table(page), "run: make generate"
    assert "| `failure_detector.timeout` | `800ms` |" in page
    assert [key_path for key_path, key in iter_keys(ClusterFile) if not key.description] == []


def test_documented_examples_are_valid() -> None:
    page = (ROOT / "docs" / "configuration.md").read_text()
    blocks = re.findall(r"```yaml\n(.*?)```", page, re.DOTALL)
    assert blocks
    for block in blocks:
        assert len(parse(block).nodes) == 3


def test_minimum_duration_is_one_tick() -> None:
    assert DURATION_MS_MIN == TICK_MS


# Fuzzing: any input yields a configuration or a ConfigError.


def try_parse(text: str) -> Config | None:
    try:
        return parse(text, "cluster.yml")
    except ConfigError as error:
        assert error.problems
        for problem in error.problems:
            assert problem.startswith("cluster.yml:")
            assert "\n" not in problem
        return None


VALID_CONFIG = make_config(1, extra_config="alpha: 8\nfailure_detector: {timeout: 1s}\n")

scalars = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats()
    | st.text()
    | st.sampled_from(
        ["800ms", "h:1", "1s", "bank", "lab", "multipaxos", "[::1]:1", "::", "~", "=", "<<", "0x", "1e400"]
    )
)
keys = st.sampled_from(
    sorted({*re.split(r"[.\[\]]+", ".".join(key_path for key_path, _ in iter_keys(ClusterFile))), "<<", "=", "", "0"})
) | st.text(max_size=8)
values = st.recursive(scalars, lambda inner: st.lists(inner, max_size=4) | st.dictionaries(keys, inner, max_size=6))


@given(values)
def test_arbitrary_yaml_does_not_crash_parser(value: object) -> None:
    try_parse(yaml.dump(value))


@given(st.text())
@example("!!timestamp 2001-99-99")
@example("!!int x")
@example("!!bool maybe")
@example("!!float x")
@example("!!map [a]")
@example("!!seq {a: b}")
@example("--- &a [*a]")
@example('"\\UFFFFFFFF"')
@example("%YAML 9.9\n---\na")
@example("? ? ? a")
@example("a: !<\x00>")
@example("9" * 5000)
@example("nodes: [[[[[[[[[[[[[[[[[[[[[[]]]]]]]]]]]]]]]]]]]]]]")
def test_arbitrary_text_does_not_crash_parser(text: str) -> None:
    try_parse(text)


@given(st.data())
def test_mutated_config_is_rejected_or_round_trips(data: st.DataObject) -> None:
    file = yaml.safe_load(VALID_CONFIG)
    section = data.draw(st.sampled_from([file, file["failure_detector"], *file["nodes"]]))
    section[data.draw(keys)] = data.draw(values)
    config = try_parse(yaml.dump(file))
    if config is not None:
        assert parse(render_effective(config)).shared == config.shared


@pytest.mark.parametrize(("profile", "uses_ring_order"), [("default", False), ("lab", True)])
def test_lab_profile_fixes_epaxos_quorums(profile: str, uses_ring_order: bool) -> None:
    config = parse(HEADER + f"engine: epaxos\nprofile: {profile}\n" + SINGLE_NODE)
    assert config.settings.uses_ring_order == config.settings.uses_paper_attributes == uses_ring_order
    assert parse(render_effective(config)).settings == config.settings


def test_epaxos_accepts_only_its_own_settings() -> None:
    config = parse(HEADER + "engine: epaxos\nepaxos: {thrifty: false, recovery_timeout: 2s}\n" + SINGLE_NODE)
    assert (config.settings.thrifty, config.settings.recovery_timeout_ms, config.settings.policy) == (
        False,
        2000,
        "leaderless",
    )
    assert parse(render_effective(config)).shared == config.shared
    for lines, key in (
        ("engine: epaxos\nalpha: 3\n", "alpha"),
        ("engine: epaxos\nleader_election: sticky\n", "leader_election"),
        ("engine: epaxos\nepaxos: {recovery_timeout: 100ms}\n", "epaxos.recovery_timeout"),
        ("engine: epaxos\nepaxos: {execution_stall_timeout: 1ms}\n", "epaxos.execution_stall_timeout"),
        ("engine: epaxos\nepaxos: {thrifty: maybe}\n", "epaxos.thrifty"),
        ("epaxos: {thrifty: false}\n", "epaxos"),
        ("engine: epaxos\nmultipaxos: {thrifty: false}\n", "multipaxos"),
    ):
        with pytest.raises(ConfigError) as raised:
            parse(HEADER + lines + SINGLE_NODE)
        assert len(raised.value.problems) == 1
        assert f": {key}: " in raised.value.problems[0]


@pytest.mark.parametrize(
    ("file", "has_cache", "expected"),
    [
        pytest.param({1: 1, 2: 2, 3: 3, 4: 4, 5: 5}, False, {1: 1, 2: 2, 3: 3}, id="more nodes"),
        pytest.param({1: 1}, True, {1: 1, 2: 2, 3: 3}, id="fewer"),
        pytest.param({1: 1}, False, {1: 1}, id="unknown addresses leave the config unchanged"),
        pytest.param({1: 1, 2: 2, 3: 9}, True, {1: 1, 2: 2, 3: 3}, id="another node moves"),
        pytest.param({1: 9, 2: 2, 3: 3}, True, {1: 9, 2: 2, 3: 3}, id="this node moves"),
        pytest.param({1: 1, 2: 8, 3: 9}, True, {1: 1, 2: 2, 3: 3}, id="most nodes are to move, but not this one"),
        pytest.param({1: 8, 2: 2, 3: 9}, True, {1: 8, 2: 2, 3: 3}, id="most nodes move, with this one"),
    ],
)
def test_initial_member_resolves_peers_despite_edited_config(
    file: dict[int, int], has_cache: bool, expected: dict[int, int]
) -> None:
    def config(ports: dict[int, int]) -> Config:
        nodes = [
            f"{{id: {node_id}, address: '127.0.0.1:710{port}', data_dir: d{node_id}}}"
            for node_id, port in ports.items()
        ]
        return parse(f"cluster: c\napplication: kv\nnodes: [{', '.join(nodes)}]")

    cached = config({1: 1, 2: 2, 3: 3}).member_infos if has_cache else ()
    metadata = NodeMetadata(initial_members=tuple((NodeId(node), "disk") for node in (1, 2, 3)), is_member=True)
    assert (
        config(file).with_members(1, config(file).resolve_members(metadata, cached)).shared == config(expected).shared
    )


@pytest.mark.parametrize(
    ("text", "kind"),
    [("007", "a number"), ("1.10", "a number"), ("TRUE", "a Boolean"), ("[a]", "a list"), ("{a}", "a mapping")],
)
def test_advice_to_quote_does_not_show_a_changed_value(text: str, kind: str) -> None:
    assert parse_errors(HEADER.replace("demo", text) + SINGLE_NODE) == [
        f"cluster.yml:1: cluster: expected a string, but YAML reads this as {kind}; put it in quotes"
    ]
