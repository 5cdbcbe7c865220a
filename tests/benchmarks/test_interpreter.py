"""Tests for the warning about an interpreter that was built without profile-guided optimization."""

import pytest

from benchmarks.interpreter import is_optimized


@pytest.mark.parametrize(
    ("configure_args", "loads_libpython", "expected"),
    [
        pytest.param("'--prefix=/opt/3.11.7' '--enable-shared'", True, False, id="pyenv"),
        pytest.param("'--prefix=/opt/3.11.7'", False, False, id="plain-source-build"),
        pytest.param("'--enable-shared' '--prefix=/usr'", False, None, id="debian"),
        pytest.param("'--enable-shared' '--enable-optimizations'", True, True, id="fedora"),
        pytest.param("'--enable-optimizations' '--disable-shared'", False, True, id="conda-forge"),
    ],
)
def test_build_is_recognized(configure_args: str, loads_libpython: bool, expected: bool | None) -> None:
    assert is_optimized(configure_args, loads_libpython=loads_libpython) is expected
