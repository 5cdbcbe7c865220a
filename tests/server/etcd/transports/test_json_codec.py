"""Decoding of the JSON gateway's requests."""

import json

import pytest

from paxos_twisted.server.etcd import pb
from paxos_twisted.server.etcd.transports.json_codec import decode_request


@pytest.mark.filterwarnings("error")  # Python 3.15 warns about characters that a later version will discard.
@pytest.mark.parametrize("key", ["+/8=", "-_8=", "+/8"])
def test_bytes_may_use_either_base64_alphabet(key: str) -> None:
    request = json.dumps({"success": [{"request_put": {"key": key}}]}).encode()
    assert decode_request(pb.TxnRequest, request) == pb.TxnRequest(success=[{"request_put": {"key": b"\xfb\xff"}}])
