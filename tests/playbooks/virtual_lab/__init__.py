"""End-to-end tests of the playbooks in the virtual lab.

They require root, the `paxoslab` prerequisites and Ansible (`make setup`). Each file creates its own lab, so it can run
alone, but not at the same time as another file. The tests within a file share that lab and run in order.
"""

import pytest

pytest.register_assert_rewrite(f"{__name__}.helpers")
