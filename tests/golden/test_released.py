"""What a release has written and said, this version reads; and what this version says, a release would."""

import shutil
import tarfile
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.msgpack import Decoder, decode, encode

from paxos_twisted.apps.bank.state_machine import BALANCE, BankOp
from paxos_twisted.cli import main
from paxos_twisted.cli.force_new_cluster import read_rest
from paxos_twisted.config.config import Config, load
from paxos_twisted.server.assemble import message_type
from paxos_twisted_lab.local.ports import free_ports
from tests.golden import transcripts
from tests.golden.released import PAID, RELEASES
from tests.golden.transcripts import ONE, Asked, Pages, Turn, balance, learn, parts_of, played, rescued, running, until


@pytest.fixture(params=sorted(RELEASES.glob("*/*")), ids=lambda path: f"{path.parent.name}-{path.stem}")
def released(request: pytest.FixtureRequest, tmp_path: Path) -> Config:
    """An archive, unpacked into `tmp_path`."""
    with tarfile.open(request.param) as packed:
        packed.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python has no filters
        packed.extractall(tmp_path)
    return load(tmp_path / "cluster.yml")


@pytest.fixture
def config(released: Config, tmp_path: Path) -> Config:
    """The same on ports that are free."""
    text = released.path.read_text()
    addresses = [address for node in released.nodes for address in (node.address, node.http)]
    for address, port in zip(addresses, free_ports(len(addresses)), strict=True):
        text = text.replace(str(address), f"127.0.0.1:@{port}")
    (tmp_path / "here.yml").write_text(text.replace("@", ""))
    return load(tmp_path / "here.yml")


def test_data_and_backups_of_a_release_are_read(released: Config, tmp_path: Path) -> None:
    def paid() -> dict[int, int]:
        bank = read_rest(released, ONE, tmp_path / "data/1").state.application
        return {account: bank.apply(BankOp(BALANCE, account), 0).balance for account in PAID}

    assert paid() == PAID
    shutil.rmtree(tmp_path / "data/1")
    done = CliRunner().invoke(main.cli, ["--config", str(released.path), "restore", str(tmp_path / "bank.backup"), "1"])
    assert done.exit_code == 0, done.output
    assert paid() == PAID


def test_each_message_of_a_release_is_read_and_said_alike(released: Config, tmp_path: Path) -> None:
    read = Decoder(message_type(released)).decode
    for name, payload in decode((tmp_path / "messages").read_bytes()).items():
        assert type(read(payload)).__name__ == name
        assert transcripts.begins_with(decode(encode(read(payload))), decode(payload))


@pytest.mark.integration
def test_a_node_votes_and_decides_with_peers_of_a_release(released: Config, config: Config, tmp_path: Path) -> None:
    with running(config) as node, played(config, released) as play:
        play(decode((tmp_path / "peers").read_bytes(), type=list[Turn]))
        until(lambda: balance(node) == 5)


@pytest.mark.integration
def test_a_node_answers_clients_and_learners_of_a_release(released: Config, config: Config, tmp_path: Path) -> None:
    client = decode((tmp_path / "client").read_bytes(), type=list[Turn])
    pages = Pages(config)
    with rescued(config), played(config, released) as play:
        assert learn(config, pages, lambda: play(client)) == 3
    recorded = decode((tmp_path / "learner").read_bytes(), type=Asked)
    for (path, _, new), (_, _, old) in zip(pages.asked, recorded, strict=True):
        assert not list(transcripts.unfit(parts_of(path, new), parts_of(path, old), path))


def test_a_learner_catches_up_with_a_node_of_a_release(released: Config, tmp_path: Path) -> None:
    assert learn(released, Pages(released, decode((tmp_path / "learner").read_bytes(), type=Asked))) == 3
