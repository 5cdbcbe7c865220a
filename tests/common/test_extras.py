"""The advice for a missing extra fits how the package was installed."""

import json

import pytest

from paxos_twisted.common.extras import describe_installation


@pytest.mark.parametrize(
    ("origin", "requirement"),
    [
        ({"url": "file:///src", "dir_info": {}}, "'.[etcd]'"),
        ({"url": "file:///a.whl", "archive_info": {}}, "'paxos-twisted[etcd] @ file:///a.whl'"),
        (
            {"url": "https://example.org/p.git", "vcs_info": {"vcs": "git", "commit_id": "abc"}},
            "'paxos-twisted[etcd] @ git+https://example.org/p.git@abc'",
        ),
    ],
)
def test_advice_names_what_was_installed(tmp_path, monkeypatch, origin, requirement):
    metadata = tmp_path / "paxos_twisted-1.dist-info"
    metadata.mkdir()
    (metadata / "direct_url.json").write_text(json.dumps(origin))
    monkeypatch.syspath_prepend(tmp_path)
    assert describe_installation("etcd").endswith(f" {requirement}")
