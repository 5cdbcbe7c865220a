"""A password means the same in each of its Unicode forms, also if an earlier version stored it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from paxos_twisted.cli.command_line import post_to_any_node
from paxos_twisted.security import password
from paxos_twisted.security.tls_contexts import load_credentials
from paxos_twisted.statemachine.users import hash_token
from paxos_twisted_lab.local.cluster import LocalCluster

NFC = "caf\u00e9 cr\u00e8me br\u00fbl\u00e9e"
NFD = "cafe\u0301 cre\u0300me bru\u0302le\u0301e"
MIXED = "caf\u00e9 cre\u0300me br\u00fbl\u00e9e"


@pytest.mark.stage("checks")
def test_forms_give_the_token_that_version_0_6_gave_for_nfc():
    assert {password.derive_token("demo", "ann", form) for form in (NFC, NFD)} == {
        "ann:EmtebnV77auO6SnxBGy1APfT8jMat2F67zrzwWATShY="
    }


@pytest.mark.integration
def test_login_accepts_every_stored_form(tmp_path):
    def run(command, stdin):
        program, *args = command.split()
        return subprocess.run(
            [Path(sys.executable).with_name(program), *args],
            env=os.environ | {"PAXOS_CONFIG": str(cluster.config_path)},
            input=stdin if isinstance(stdin, bytes) else stdin.encode(),
            capture_output=True,
            start_new_session=True,  # Without a terminal, the password comes from standard input.
            timeout=120,
            check=False,
        )

    def log_in(typed):
        return run("bankclient --timeout 60s --user ann deposit 1 1", typed)

    with LocalCluster.create(tmp_path) as cluster:
        cluster.start()
        cluster.wait_available()
        run("paxosctl --timeout 30s user add ann --permission all", "").check_returncode()
        run("paxosctl --timeout 30s user passwd ann", f"\ufeff{NFD}\r\n{NFD}\r\n").check_returncode()
        assert log_in(NFC).returncode == 0
        domain = load_credentials(cluster.config_path.parent / "certs/ca.crt").principal.cluster
        for stored, typed in (NFD, NFD), (MIXED, MIXED), (NFD, NFC):
            token_hash = hash_token(password._derive(domain, "ann", stored))
            request = {"kind": "password", "name": "ann", "permissions": (), "token_hash": token_hash}
            post_to_any_node(list(cluster.apis.values()), "users", request)
            assert log_in(typed).returncode == 0
        assert b"invalid or revoked password" in log_in(NFD + "!").stderr
        cluster.kill(cluster.members[0])
        assert log_in(NFD).returncode == 0
        assert b"is not UTF-8 text" in log_in(NFC.encode("latin-1")).stderr
        assert b"exceeds the limit" in log_in("x" * 5000).stderr
