"""Auctions on real processes: the twelve steps, a primary that dies, the screen."""

import json
import os
from pathlib import Path

import pexpect
import pytest

from paxos_twisted_client import Refused, connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import run, succeed
from tests.relaxed_timeouts import STEADY, at_rest, program

pytestmark = pytest.mark.integration


def test_the_twelve_steps() -> None:
    (scene,) = json.loads(succeed("paxoscluster", "auction-steps", "--output", "json"))["scenarios"]
    assert [check for check in scene["checks"] if check["verdict"] != "ok"] == []
    assert len([check for check in scene["checks"] if check["name"].strip()[0].isdigit()]) == 12


def test_no_acknowledged_bid_is_lost_when_the_primary_is_killed() -> None:
    words = ("--bidders", 8, "--seconds", 9, "--kills", 1, "--every", 300, "--output", "json")
    (scene,) = json.loads(succeed("paxoscluster", "auction", *words))["scenarios"]
    checks = {check["name"]: check["verdict"] for check in scene["checks"]}
    assert checks["no acknowledged bid is lost, and there is one winner"] == "ok"
    assert checks["same state"] == "ok", "every replica knows the same winner"
    assert len(scene["strikes"]) == 1


def test_who_may_open_and_close_and_under_which_name_one_bids(tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path / "auction", application="auction", more=STEADY)
    where = "-c", cluster.config_path

    def ann(*words: str) -> str:
        done = run("auctionclient", *where, *words, env={"PAXOS_IDENTITY": str(cluster.config.certs / "ann.crt")})
        return done.stdout + done.stderr

    with cluster:
        cluster.start()
        cluster.wait_ready()
        cluster.leader()
        succeed("paxosctl", *where, "certs", "make", "ann")
        succeed("paxosctl", *where, "users", "add", "ann")
        at_rest(cluster)  # every node knows her
        assert ann("start") == "not done: you may not do this: it needs the right 'auctioneer'\n"
        succeed("auctionclient", *where, "start")
        assert ann("bid", "120") == "success: 120 is the highest bid\n"
        assert ann("bid", "130", "--id", "ben") == "not done: you may not do this: it needs the right 'speak-as ben'\n"
        assert "live" in ann("status")
        with connect(cluster.config_path, "auction") as auctions:
            auctions.start("chair")
            auctions.bid("chair", "ann", 120)
            with pytest.raises(Refused, match="120 is not above the highest bid, 120"):
                auctions.bid("chair", "ben", 120)
            assert auctions.close("chair").bidder == "ann"
            events = auctions.follow("chair", -2)
            assert [next(events)[1].kind, next(events)[1].kind] == ["bid", "closed"]
            assert [one.name for one in auctions.auctions()] == ["auction", "chair"]


def test_on_the_screen_an_integer_is_a_bid_and_anything_else_asks(tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path / "auction", application="auction")
    for node in cluster.members:
        cluster.options[node] = ["--answer-delay", "100ms"]
    python, *words = *program("auctionclient"), "-id", "ann", "-c", str(cluster.config_path)
    environment = dict(os.environ, TERM="xterm", XDG_STATE_HOME=str(tmp_path), NO_COLOR="1")
    with cluster:
        cluster.start()
        cluster.wait_ready()
        cluster.leader()
        screen = pexpect.spawn(python, words, env=environment, timeout=60, encoding="utf-8", dimensions=(30, 120))
        try:
            screen.expect("An integer is a bid")
            screen.expect("there is no auction")
            screen.sendline("/start 10m")
            screen.expect("live, ")
            screen.sendline("120")
            screen.expect("success: 120 is the highest bid")
            screen.sendline("100")
            screen.expect("fail: 100 is not above the highest bid, 120")
            screen.sendline("99999999999999999999")
            screen.expect("larger than any bid can be")
            cluster.kill(cluster.leader())
            screen.sendline("how does it stand?")
            screen.expect("highest bid 120 by ann - you lead")
            screen.sendline("/close")
            screen.expect("you have won")
            screen.sendline("/quit")
            screen.expect(pexpect.EOF)
            screen.close()
            assert screen.exitstatus == 0
        finally:
            screen.close(force=True)
