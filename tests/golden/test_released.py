"""Storage and wire compatibility with recorded releases.

The tests also record one engine of this version, which keeps the tools working between releases.
"""

import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.msgpack import Decoder, decode, encode

from paxos_twisted.apps.bank.state_machine import BALANCE, BankOp
from paxos_twisted.cli import main
from paxos_twisted.cli.force_new_cluster import read_surviving_state
from paxos_twisted.config.config import Config, load
from paxos_twisted.server.epoch.assemble import peer_message_type
from paxos_twisted_lab.local.ports import allocate_ports
from tests.golden import extract, transcripts
from tests.golden.released import EXPECTED_BALANCES, RELEASES, write_archive
from tests.golden.transcripts import (
    NODE_1,
    HttpTranscript,
    RecordedFrame,
    RecordingAdminClient,
    decode_response,
    read_balance,
    run_learner,
    running_node,
    single_member_node,
    transcript_player,
    wait_until,
)

ARCHIVES = {f"{path.parent.name}-{path.stem}": path for path in sorted(RELEASES.glob("*/*.tar.xz"))}

pytestmark = [pytest.mark.integration, pytest.mark.stage("core")]


@pytest.fixture(scope="module", params=[*ARCHIVES, "multipaxos"])
def archive(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return ARCHIVES.get(request.param) or write_archive(request.param, tmp_path_factory.mktemp("recorded") / "tar.xz")


@pytest.fixture
def released(archive: Path, tmp_path: Path) -> Config:
    """Extract a release fixture into `tmp_path` and load its configuration."""
    extract(archive, tmp_path)
    return load(tmp_path / "cluster.yml")


@pytest.fixture
def config(released: Config, tmp_path: Path) -> Config:
    """Return the release's configuration, remapped to free ports."""
    text = released.path.read_text()
    addresses = [address for node in released.nodes for address in (node.address, node.http)]
    for address, port in zip(addresses, allocate_ports(len(addresses)), strict=True):
        text = text.replace(str(address), f"127.0.0.1:@{port}")
    (tmp_path / "here.yml").write_text(text.replace("@", ""))
    return load(tmp_path / "here.yml")


def test_released_data_and_backups_are_readable(released: Config, tmp_path: Path) -> None:
    def read_balances() -> dict[int, int]:
        bank = read_surviving_state(released, NODE_1, tmp_path / "data/1").state.application
        return {account: bank.apply(BankOp(BALANCE, account), 0).balance for account in EXPECTED_BALANCES}

    assert read_balances() == EXPECTED_BALANCES
    shutil.rmtree(tmp_path / "data/1")
    result = CliRunner().invoke(
        main.cli, ["--config", str(released.path), "restore", str(tmp_path / "bank.backup"), "1"]
    )
    assert result.exit_code == 0, result.output
    assert read_balances() == EXPECTED_BALANCES


def test_released_messages_round_trip(released: Config, tmp_path: Path) -> None:
    read = Decoder(peer_message_type(released)).decode
    for name, payload in decode((tmp_path / "messages").read_bytes()).items():
        assert type(read(payload)).__name__ == name
        assert transcripts.is_compatible(decode(encode(read(payload))), decode(payload))


def test_node_interoperates_with_released_peers(released: Config, config: Config, tmp_path: Path) -> None:
    with running_node(config) as node, transcript_player(config, released) as play:
        play(decode((tmp_path / "peers").read_bytes(), type=list[RecordedFrame]))
        wait_until(lambda: read_balance(node) == 5)


def test_node_serves_released_clients_and_learners(released: Config, config: Config, tmp_path: Path) -> None:
    client = decode((tmp_path / "client").read_bytes(), type=list[RecordedFrame])
    admin_client = RecordingAdminClient(config)
    with single_member_node(config), transcript_player(config, released) as play:
        assert run_learner(config, admin_client, lambda: play(client)) == 3
    recorded = decode((tmp_path / "learner").read_bytes(), type=HttpTranscript)
    for (path, _, new), (_, _, old) in zip(admin_client.transcript, recorded, strict=True):
        assert not list(
            transcripts.find_incompatibilities(decode_response(path, new), decode_response(path, old), path)
        )


def test_learner_catches_up_from_released_node(released: Config, tmp_path: Path) -> None:
    assert (
        run_learner(
            released, RecordingAdminClient(released, decode((tmp_path / "learner").read_bytes(), type=HttpTranscript))
        )
        == 3
    )
