"""Tests of the preflight checks for directories that a host cleans, and for nodes that have lost their files."""

import subprocess

import pytest

from paxos_twisted.storage.checksum import ChecksumCodec
from paxos_twisted.storage.last_commit import LastCommitWriter
from tests.playbooks.test_inventory_checks import (
    ANSIBLE,
    DATA,
    IDS,
    find_machine_problems,
    load_module,
    make_facts,
    paxos,
    with_data,
)

pytestmark = pytest.mark.ansible

MOUNTS = "/dev/a / ext4 rw 0 0\ntmpfs /dev/shm tmpfs rw 0 0\ntmpfs /run tmpfs rw 0 0\n/dev/b /run/disk xfs rw 0 0\n"
RULES = """
# /etc/tmpfiles.d/site.conf
q /scratch 1777 root root 10d
d /scratch/kept 0755 root root -
x /scratch/paxos*
X /scratch/only-itself
x /var/tmp/exempt
e "/work/*/old files" - - - ~1w
D! /boot-scratch
R /cache/job-*
d /var/lib 0755 root root
d %h/Downloads - - - 30d
#q /srv 1777 root root 30d
f /broken 'quote
"""


@pytest.fixture(scope="module")
def facts():
    return load_module(ANSIBLE / "plugins/modules" / "paxos_facts.py")


@pytest.mark.parametrize(
    ("directory", "reason"),
    [
        ("/tmp/a/data", "/tmp is emptied at boot"),
        ("/var/tmp/a/data", "most systems delete old files in /var/tmp"),
        ("/var/lib/../tmp//a", "most systems delete old files in /var/tmp"),
        ("/dev/shm/a", "/dev/shm is a tmpfs, which a reboot empties"),
        ("/scratch/a/data", "systemd-tmpfiles deletes old files in /scratch (age 10d)"),
        ("/scratch/only-itself/a", "systemd-tmpfiles deletes old files in /scratch (age 10d)"),
        ("/work/ann/old files/a", "systemd-tmpfiles deletes old files in /work/ann/old files (age ~1w)"),
        ("/home/ann/Downloads/a", "systemd-tmpfiles deletes old files in /home/ann/Downloads (age 30d)"),
        ("/boot-scratch/a", "/boot-scratch is emptied at boot"),
        ("/cache/job-1/a", "/cache/job-1 is emptied at boot"),
        ("/var/lib/a", ""),
        ("/var/tmpfoo/a", ""),
        ("/var/tmp/exempt/a", ""),
        ("/srv/tmp/a", ""),
        ("/run/disk/a", ""),
        ("/scratch/kept/a", ""),
        ("/scratch/paxosnode-lab/data", ""),
        ("/work/ann/deeper/old files/a", ""),
    ],
)
def test_cleaner_is_found(facts, directory, reason):
    assert facts.find_cleaner(directory, facts.parse_cleanup_rules(RULES, {"%h": "/home/ann"}), MOUNTS) == reason


def test_symbolic_link_does_not_hide_a_cleaner(facts, tmp_path):
    (tmp_path / "link").symlink_to("/dev/shm")
    assert "tmpfs" in facts.find_cleaner(f"{tmp_path}/link/a", [], MOUNTS)
    (tmp_path / "out").symlink_to("/srv")
    rules = facts.parse_cleanup_rules(f"d {tmp_path} - - - 1d", {})
    assert "age 1d" in facts.find_cleaner(f"{tmp_path}/out/a", rules, MOUNTS)


@pytest.mark.requires("systemd-tmpfiles")
def test_rules_are_read_as_systemd_applies_them(facts, tmp_path):
    config = f"d {tmp_path} - - - 0\nd {tmp_path}/own - - - -\nx {tmp_path}/ex*\nX {tmp_path}/itself\n"
    directories = [tmp_path / name / "data" for name in ("plain", "own", "excluded", "itself")]
    for directory in directories:
        directory.mkdir(parents=True)
        (directory / "file").touch()
    subprocess.run(["systemd-tmpfiles", "--clean", "-"], input=config, text=True, check=True)
    rules = facts.parse_cleanup_rules(config, {})
    predicted = ["systemd-tmpfiles" in facts.find_cleaner(str(directory), rules, "") for directory in directories]
    assert predicted == [not (directory / "file").exists() for directory in directories] == [True, False, False, True]


CLEANED = DATA | {"cleaner": "/tmp is emptied at boot"}


def test_new_node_is_refused_unless_the_risk_is_accepted():
    (problem,) = find_machine_problems(make_facts(data=CLEANED))
    assert "because /tmp is emptied at boot; set cluster_data_root" in problem
    assert find_machine_problems(make_facts(data=CLEANED), allow_temporary_storage=True) == []


@pytest.mark.parametrize(
    "changes",
    [{"data": CLEANED | {"has_log": True}}, {"data": CLEANED, "config": "nodes: [{data_dir: /var/lib/paxos/data}]"}],
    ids=["with data", "during its replacement"],
)
def test_existing_node_gets_only_a_warning(changes):
    machine = make_facts(**changes)
    assert find_machine_problems(machine) == []
    assert paxos.storage_warnings({"node1": machine["facts"], "client": machine["facts"]}, ["node1"]) == [
        "node1: its data in /var/lib/paxos/data may be lost, because /tmp is emptied at boot"
    ]


def test_advice_for_nfs_names_no_temporary_directory():
    (problem,) = find_machine_problems(make_facts(data=DATA | {"file_system": "nfs"}))
    assert "tmp" not in problem + (ANSIBLE / "inventories/lab/group_vars/all.yml").read_text()


def test_mark_of_a_node_is_recognized(facts, tmp_path):
    writer = LastCommitWriter(tmp_path, ChecksumCodec("lab", 1, "id"))
    writer.write(7, 7)
    assert not facts.is_marked_lost(tmp_path)
    writer.bar_restart()
    writer.close()
    assert facts.is_marked_lost(tmp_path)


def make_stranded(*hosts, **data):
    nodes = with_data(*IDS)
    for host in hosts:
        nodes[host]["unit"]["active"] = "active"
        nodes[host]["data"] |= {"is_marked_lost": False, "entries": ["last_commit", "node.db-wal"]} | data
    return nodes


@pytest.mark.parametrize("data", [{"has_log": False}, {"is_marked_lost": True}], ids=["no database", "marked"])
def test_no_playbook_restarts_a_node_that_has_lost_its_files(data):
    everyone = make_stranded(*IDS, **data)
    for problems in (
        paxos.start_problems(everyone, [], IDS),
        paxos.start_problems(everyone, [], IDS, "node2"),
    ):
        assert ["Stop no node before you have run `paxosctl backup FILE`" in text for text in problems] == [True]
    one = make_stranded("node2", **data)
    assert paxos.start_problems(one, [], IDS)[0].endswith("paxos.twisted.replace -e replace_node=node2")
    assert paxos.start_problems(one, [], IDS, "node2") == []
