"""Tests that every kind of recovery keeps the revocations that it can find."""

import gzip
import math
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from paxos_twisted.cli import main
from paxos_twisted.cli.force_new_cluster import _replay_as_decided, read_surviving_state
from paxos_twisted.cli.stored_revocations import _read_store, read_from_store
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.principal import NODE, USER, AuthenticationError, Principal
from paxos_twisted.config.config import load, make_config
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.records import VoteRecord
from paxos_twisted.protocol.command import UserChange
from paxos_twisted.security.ca import issue_certificates
from paxos_twisted.security.certificates import Certificate
from paxos_twisted.security.cutoffs import Cutoff, format_cutoffs, parse_cutoffs
from paxos_twisted.security.identity import Identity
from paxos_twisted.storage.backup import BackupHeader, stream_backup
from paxos_twisted.storage.verify import open_log, verify_store
from tests.storage.test_archive import START_MS, FakeNode, corrupt_file

ISSUED_MS = START_MS - 1000
REVOKED_MS = START_MS
POSTDATED_MS = START_MS + 5000
HASH = "ab" * 32


class NodeWithUsers(FakeNode):
    def __init__(self):
        super().__init__()
        for name in "ann", "bob":
            self.change("set", name, permissions=("account 7",))
        self.change("password", "ann", token_hash=HASH)

    def change(self, kind, name, **fields):
        slot = self.state.applied + 1
        command = UserChange(f"nonce {slot}", REVOKED_MS, kind, name, **fields)
        run = DecidedRun(slot, 1, msgspec.msgpack.encode(command))
        self.tail.add((slot + 1) * 1000, run)
        self.state.apply(slot, [command])
        self.tail.on_applied(run, 0)

    def revoke_all(self):
        self.change("revoke", "operator", issued_ms=(POSTDATED_MS,))
        self.change("revoke", "ann")
        self.change("delete", "bob")
        self.change("revoke", "node-4")
        self.change("set", "eve", permissions=("all",))
        self.change("revoke", "eve")

    def save(self, path, **fields):
        header = BackupHeader(LATEST_FORMAT, "", "local", "multipaxos", "bank", self.state.applied, START_MS, **fields)
        path.write_bytes(gzip.compress(b"".join(stream_backup(header, self.state.begin_snapshot()))))


@pytest.fixture(autouse=True)
def config(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("cluster.yml").write_text(make_config(1))
    Path("archive").mkdir()
    Path("certs").mkdir()
    return load(Path("cluster.yml"))


def paxosctl(*args):
    result = CliRunner().invoke(main.cli, ["--config", "cluster.yml", *map(str, args)])
    assert result.exit_code == 0, result.output
    return result


def read_users(config):
    return read_surviving_state(config, 1, config.node(1).data_dir).state.users


def assert_all_revoked(users):
    """Check that the old certificates stay invalid, and new ones work, once the users have been added again."""
    assert not users.tokens
    assert users.table[users.get_user_id("bob")].permissions is None
    for name in "ann", "bob", "eve":
        users.apply(UserChange("", 0, "set", name))
    old = [(USER, name, ISSUED_MS) for name in ("operator", "ann", "bob", "eve")]
    for kind, name, issued_ms in *old, (NODE, "4", ISSUED_MS), (USER, "operator", POSTDATED_MS):
        with pytest.raises(AuthenticationError, match="has been revoked"):
            users.resolve_user_id(Principal("local", kind, name, issued_ms), POSTDATED_MS)
        users.resolve_user_id(Principal("local", kind, name, REVOKED_MS + 1), POSTDATED_MS)


def test_export_carries_revocations_but_no_hashes(config):
    node = NodeWithUsers()
    node.decide(1)
    node.revoke_all()
    node.change("password", "ann", token_hash=HASH)
    node.save(Path("a.backup"))
    Path("a.jsonl").write_text(exported := paxosctl("export", "a.backup").stdout)
    assert HASH not in exported
    notices = paxosctl("restore", "a.jsonl", "all").stderr
    assert_all_revoked(read_users(config))
    assert "a.jsonl lacks any revocation after 2027-01-1" in notices
    assert "node-4 is revoked, but" in notices


@pytest.mark.parametrize("source", ["a.backup", "a.jsonl"])
def test_stale_backup_vouches_for_no_time(source):
    node = NodeWithUsers()
    node.decide(1)
    node.save(Path("a.backup"), is_stale=True)
    Path("a.jsonl").write_text(paxosctl("export", "a.backup").stdout)
    notices = paxosctl("restore", source, "all").stderr
    assert f"{source} may lack revocations" in notices
    assert " after 20" not in notices


@pytest.mark.parametrize("place", ["same log", "next backup", "log of a corrupt backup", "backup without a log"])
@pytest.mark.parametrize("via_export", [False, True])
def test_recovery_to_an_earlier_point_keeps_later_revocations(config, place, via_export):
    node = NodeWithUsers()
    log = node.back_up(Path("archive"))
    node.decide(1)
    node.write(log)
    target = node.state.applied
    node.decide(1)
    if place == "log of a corrupt backup":
        log = node.back_up(Path("archive"))
        corrupt_file(log.path.with_suffix(".backup"))
    node.revoke_all()
    if "log" in place.split()[:2]:
        node.write(log)
    else:
        log = node.back_up(Path("archive"))
    if place == "backup without a log":
        log.path.unlink()
    if via_export:
        Path("a.jsonl").write_text(paxosctl("export", "archive", "--until", target).stdout)
        paxosctl("restore", "a.jsonl", "all")
    else:
        result = paxosctl("restore", "archive", "all", "--until", target)
        assert f"to slot {target}." in result.stdout
        assert "bob stays deleted" in result.stderr
        users = read_users(config)
        assert [user.name for user in users.table.values() if user.permissions] == ["operator", "ann"]
    assert_all_revoked(read_users(config))


def test_recovery_neither_revives_a_replaced_password_nor_keeps_a_later_one(config):
    node = NodeWithUsers()
    log = node.back_up(Path("archive"))
    target = node.state.applied
    node.change("password", "ann", token_hash="cd" * 32)
    node.change("set", "bob", permissions=("account 8",))
    node.write(log)
    notices = paxosctl("restore", "archive", "all", "--until", target).stderr
    assert not read_users(config).tokens
    assert "the password of ann was replaced" in notices
    assert "bob lost permissions, and now has them again: account 7" in notices


def test_revocation_before_the_target_keeps_the_credentials_that_followed_it(config):
    node = NodeWithUsers()
    log = node.back_up(Path("archive"))
    node.change("delete", "ann")
    node.change("set", "ann", permissions=("all",))
    node.change("password", "ann", token_hash=HASH)
    node.write(log)
    assert "from later" not in paxosctl("restore", "archive", "all", "--until", node.state.applied).stderr
    assert list(read_users(config).tokens) == [HASH]


@pytest.mark.parametrize(("nodes", "revoked"), [("all", (4,)), ("1", ())])
def test_revocation_file_changes_the_state_only_if_all_nodes_get_it(config, nodes, revoked):
    NodeWithUsers().save(Path("a.backup"))
    Path("certs/ca.revoked").write_text("node-4\n")
    assert "node-4" in paxosctl("restore", "a.backup", nodes).stderr
    assert read_users(config).revoked_nodes() == revoked


def test_forced_recovery_keeps_the_revocations_after_a_gap(config):
    NodeWithUsers().save(Path("a.backup"))
    paxosctl("restore", "a.backup", "all")
    connection = open_log(config.node(1).data_dir)
    recovered = verify_store(config.node(1).data_dir, connection, config.shared.cluster, 1).recovered
    connection.close()
    changes = {
        3: UserChange("a", REVOKED_MS, "delete", "eve"),  # It has no effect, and must not be repeated.
        4: UserChange("b", REVOKED_MS, "set", "eve", ("all",)),
        6: UserChange("c", REVOKED_MS, "revoke", "ann"),
    }
    recovered.records.extend(VoteRecord(1001, slot, 1, msgspec.msgpack.encode(c), 2) for slot, c in changes.items())
    surviving = _replay_as_decided(config, 1, recovered, LATEST_FORMAT)
    assert (surviving.state.applied, surviving.kept_revocations) == (4, ["the credentials of ann stay revoked"])
    rows = [(user.name, user.revoked_until_ms) for user in surviving.state.users.table.values() if user.permissions]
    assert rows == [("ann", REVOKED_MS), ("bob", 0), ("eve", 0)]


def test_stopped_node_yields_the_revocations_of_its_snapshot_and_its_log(config):
    node = NodeWithUsers()
    node.revoke_all()
    node.save(Path("a.backup"))
    paxosctl("restore", "a.backup", "all")
    store = _read_store(config.node(1).data_dir)
    changes = [
        UserChange("a", REVOKED_MS + 1, "delete", "ann"),
        UserChange("b", REVOKED_MS + 1, "delete", "operator"),  # The cluster refuses this one.
        UserChange("c", REVOKED_MS - 1, "revoke", "operator"),  # This one corrects a fast clock.
    ]
    store.records.extend(VoteRecord(1001, 20 + i, 1, msgspec.msgpack.encode(c), 2) for i, c in enumerate(changes))
    assert format_cutoffs(read_from_store(store)).splitlines() == [
        f"ann deleted {REVOKED_MS + 1}",
        f"bob deleted {REVOKED_MS}",
        f"eve revoked {REVOKED_MS}",
        f"node-4 deleted {REVOKED_MS}",
        f"operator revoked {REVOKED_MS - 1} {POSTDATED_MS}",
    ]


@pytest.mark.parametrize("is_later", [True, False])
def test_restore_applies_the_cutoffs_that_followed_the_start_of_its_cluster(config, is_later):
    NodeWithUsers().save(Path("a.backup"), incarnation=f"{REVOKED_MS - 1 if is_later else REVOKED_MS + 1}-0")
    cutoffs = dict.fromkeys(["ann", "eve", "node-4"], Cutoff(REVOKED_MS))
    cutoffs |= {"bob": Cutoff(REVOKED_MS, is_deleted=True), "operator": Cutoff(REVOKED_MS, (POSTDATED_MS,))}
    Path("ca.cutoffs").write_text(format_cutoffs(cutoffs))
    paxosctl("restore", "a.backup", "1", "--revocations", "ca.cutoffs")
    if is_later:
        assert_all_revoked(read_users(config))
    else:
        assert list(read_users(config).tokens) == [HASH]


def test_node_rejects_the_certificates_that_the_ca_has_cut_off():
    issue_certificates(Path("certs"), "local", {1: []})
    Path("certs/ca.cutoffs").write_text("operator revoked 10 20\nnode-2 deleted 10\n")
    identity = Identity(Path("certs/node-1.crt"))

    def verify(subject, issued_ms):
        uri = f"spiffe://{identity.credentials.principal.cluster}/{subject}"
        identity.verify(Certificate((uri,), issued_ms << 64, math.inf))

    for subject, issued_ms in ("user/operator", 10), ("user/operator", 20), ("node/2", 9):
        with pytest.raises(AuthenticationError, match="has been revoked"):
            verify(subject, issued_ms)
    for subject, issued_ms in ("user/operator", 11), ("node/2", 11), ("user/2", 9):
        verify(subject, issued_ms)


def test_cutoffs_survive_an_editor_and_a_merge():
    text = "\ufeffann  deleted 9 \r\n\r\nann revoked 5 7 12"
    assert parse_cutoffs(text.encode(), "ca.cutoffs") == {"ann": Cutoff(9, (12,), is_deleted=True)}
    with pytest.raises(ValueError, match="cutoffs:2: "):
        parse_cutoffs(b"ann revoked 5\n=======\n", "ca.cutoffs")


@pytest.mark.parametrize("command", [["issue", "shop"], ["issue", "--new-ca"], ["renew"]])
def test_certificate_commands_name_the_playbooks_on_a_deployed_host(command):
    template = Path(__file__).resolve().parents[2] / "ansible/roles/cluster/templates/cluster.yml.j2"
    Path("cluster.yml").write_text(f"{template.read_text().splitlines()[0]}\n{make_config(1)}")
    result = CliRunner().invoke(main.cli, ["--config", "cluster.yml", "cert", *command])
    assert result.exit_code == 1
    assert "cluster_services" in result.stderr
    assert not list(Path("certs").iterdir())
