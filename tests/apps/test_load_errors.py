"""An application file is loaded, or refused in one line that names the file, the line and the cause."""

import subprocess
import sys
from pathlib import Path

import pytest

from paxos_twisted.apps import registry
from paxos_twisted.apps.registry import find_application
from paxos_twisted.statemachine.applications.fingerprint import read_code

SOURCE = (Path(__file__).parents[2] / "examples/counter.py").read_text()


@pytest.fixture(autouse=True)
def isolate_imports(monkeypatch):
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.setattr(registry, "APPLICATIONS", {})
    yield
    for name in [name for name in sys.modules if name.startswith("sample_")]:
        del sys.modules[name]


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("sample_a.py", b"x = 1\ndef f(:\n", "sample_a.py:2: SyntaxError: "),
        ("sample_b.py", SOURCE.encode("utf-16"), "sample_b.py: not UTF-8 text"),
        ("sample_c.py", b"\nx = 'caf\xe9'\n", "sample_c.py:2: SyntaxError: "),
        ("sample_d.py", b"\n\nimport sample_missing\n", "sample_d.py:3: ModuleNotFoundError: "),
        ("sample_e.py", b"import json\njson.loads('')\n", "sample_e.py:2: JSONDecodeError: "),
        ("sample_f.py", b"x = " + b"[" * 10_000, "sample_f.py:1: SyntaxError: "),
        ("sample_g.py", b"#" * 5_000_000, "sample_g.py: file exceeds the limit"),
        ("sample_h.py", SOURCE.replace("Table(", "Tabel(").encode(), r"sample_h.py:\d+: NameError: "),
        ("sample_k.py", b"import sys\nsys.exit(0)\n", r"sample_k.py:2: SystemExit\(0\) while"),
        ("sample_l.py", b"\n\nraise SystemExit\n", r"sample_l.py:3: SystemExit\(\) while"),
        ("sample_m.py", SOURCE.replace("Table(", "__import__('sys').exit(0) or Table(").encode(), r"m.py:\d+: SystemE"),
        ("sample_i.v2.py", SOURCE.encode(), "cannot contain a dot; rename it to sample_i_v2.py"),
        ("sample_j.txt", SOURCE.encode(), "sample_j.txt is not a Python file"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_faulty_file_is_explained(tmp_path, name, content, message):
    (tmp_path / name).write_bytes(content)
    with pytest.raises(ValueError, match=message) as caught:
        find_application(str(tmp_path / name))
    assert "\n" not in str(caught.value)


def test_file_from_windows_in_the_home_directory_has_the_same_fingerprint(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "sample_unix.py").write_text(SOURCE)
    (tmp_path / "sample_windows.py").write_text(SOURCE, "utf-8-sig", newline="\r\n")
    fingerprints = set()
    for name in "unix", "windows":
        registry.APPLICATIONS.clear()
        fingerprints.add(read_code(find_application(f"~/sample_{name}.py").state_machine().definition).fingerprint)
    assert len(fingerprints) == 1


@pytest.mark.integration
def test_faulty_component_of_a_package_is_explained(tmp_path):
    (package := tmp_path / "sample_package").mkdir()
    (package / "__init__.py").write_text(SOURCE)
    (package / "cli.py").write_text("\ndef f(:\n")
    command = [Path(sys.executable).with_name("paxosclient"), package, "--help"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (result.returncode, "Traceback" in result.stderr) == (2, False)
    assert "cli.py:2: SyntaxError" in result.stderr


def test_exit_in_an_installed_module_or_a_component_is_explained(tmp_path):
    sys.path.append(str(tmp_path))
    (tmp_path / "sample_script.py").write_text("raise SystemExit(0)\n")
    (package := tmp_path / "sample_parts").mkdir()
    (package / "__init__.py").write_text(SOURCE)
    (package / "model.py").write_text("raise SystemExit(0)\n")
    with pytest.raises(ValueError, match=r"sample_script\.py:1: SystemExit"):
        find_application("sample_script")
    with pytest.raises(ValueError, match=r"model\.py:1: SystemExit"):
        find_application("sample_parts").make_model()
