"""Jinja filters that read files on the controller, and describe files on the hosts for the paxos_files module."""

import base64
import hashlib
import json
import re
import tarfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import yaml
from ansible_collections.paxos.twisted.plugins.module_utils.ownership import check_not_planted
from ansible_collections.paxos.twisted.plugins.plugin_utils import project

lazy from paxos_twisted.security.self_signed import make_self_signed_pem

if TYPE_CHECKING:
    from ansible_collections.paxos.twisted.plugins.modules.paxos_facts import Facts, Layout

OWNERSHIP_MODULE = project.COLLECTION_DIR / "plugins/module_utils/ownership.py"
INTERPRETER_BUILDER = project.COLLECTION_DIR / "plugins/plugin_utils/interpreter.py"
PYTHON_ARCHIVE = "cluster_python"
OLD_RELEASES_KEPT = 2


def list_files(directory: str, pattern: str) -> list[str]:
    """Return the relative paths of the files below a directory on the controller that match a glob pattern."""
    return sorted(str(path.relative_to(directory)) for path in Path(directory).glob(pattern))


def file_digest(path: str) -> str:
    """Return the SHA-256 digest of a file on the controller."""
    with Path(path).expanduser().open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def syntax_problems(directory: str, pattern: str) -> list[str]:
    """Check the syntax of the JSON or YAML files below a directory on the controller that match a glob pattern."""
    paths = sorted(Path(directory).glob(pattern))
    return [problem for path in paths for problem in text_syntax_problems(path.read_text(), str(path))]


def text_syntax_problems(text: str, path: str) -> list[str]:
    """Check the syntax of a JSON or YAML file. The message quotes nothing, because the file may hold credentials."""
    try:
        if path.endswith(".json"):
            json.loads(text)
        else:
            yaml.compose(text.encode(), getattr(yaml, "CSafeLoader", yaml.SafeLoader))
    except json.JSONDecodeError as error:
        return [f"{path} is not valid JSON, at line {error.lineno}"]
    except yaml.YAMLError as error:
        mark = getattr(error, "problem_mark", None)
        return [f"{path} is not valid YAML" + (f", at line {mark.line + 1}" if mark else "")]
    return []


def copy_files(names: Iterable[str], source: str, destination: str, **attributes: str) -> list[dict[str, str]]:
    """Describe copies of the named files in the directory `source`. Private keys are marked as secrets."""
    return [
        {
            "path": f"{destination}/{name}",
            "secret" if name.endswith(".key") else "content": Path(source, name).expanduser().read_text(),
            **attributes,
        }
        for name in names
    ]


def link_files(names: Iterable[str], source: str, destination: str) -> list[dict[str, str]]:
    """Describe symbolic links to the named files in the directory `source`."""
    return [{"path": f"{destination}/{name}", "state": "link", "target": f"{source}/{name}"} for name in names]


def absent_files(paths: Iterable[str], if_empty: bool = False) -> list[dict[str, str]]:
    """Describe the removal of the given paths, or only of those that are empty directories."""
    return [{"path": path, "state": "absent-if-empty" if if_empty else "absent"} for path in paths]


def deployment_record(directory: str, base_port: int | str) -> dict[str, str]:
    """Describe the file from which paxos_facts reads the base port. Write it before the directory's configuration."""
    return {"path": f"{directory}/deployment.json", "content": json.dumps({"base_port": str(base_port)}) + "\n"}


def planted_path_problems(paths: Iterable[str], base_dir: str, claim: bool = False) -> list[str]:
    """Report the paths on the controller that another user has planted. Those in the project are trusted like it."""
    problems = []
    for path in (Path(base_dir, Path(text).expanduser()) for text in paths if text):
        try:
            if ".." in path.parts or not path.is_relative_to(project.PROJECT_DIR):
                check_not_planted(path, claim=claim)
        except OSError as error:
            problems.append(str(error))
    return problems


def owner_check_file(facts: Facts) -> dict[str, str]:
    """Describe the script that `owner_check` runs. Write it together with every unit file."""
    return {"path": f"{facts['layout']['startup_dir']}/ownership.py", "content": OWNERSHIP_MODULE.read_text()}


def owner_check(service: Mapping[str, Any], facts: Facts) -> list[str]:
    """Return a command that fails if another user controls an absolute path in a service's arguments or environment."""
    environment = dict(service.get("environment", {}))
    words = [*service["argv"], *environment.pop("PATH", "").split(":"), *environment.values()]
    paths = {match[1] for word in words if (match := re.fullmatch(r"(?:--[\w.-]+=)?(/.*)", str(word)))}
    accounts = ",".join([*facts["trusted_accounts"], *service.get("trusted_accounts", [])])
    return [facts["python_executable"], "-IS", owner_check_file(facts)["path"], accounts, *sorted(paths)]


def owner_check_setting(service: Mapping[str, Any], facts: Facts) -> str:
    """Return the line of a unit file that runs `owner_check`. It runs outside the sandbox, which hides owners."""
    return f"ExecStartPre=+{_format_command(owner_check(service, facts))}"


def unit_file(service: Mapping[str, Any], facts: Facts) -> dict[str, str]:
    """Describe the unit file of an auxiliary service, for the host's service manager.

    Args:
        service: The `name` (a key of the layout's units), `description` and `argv`. Optional keys are `environment`,
            more [Service] `settings`, `system_settings` that apply only with root, more `trusted_accounts` that may
            own its files, and `is_permanent` for a service that starts at boot and restarts after a failure.
        facts: The result of the paxos_facts module.
    """
    layout, is_permanent = facts["layout"], service.get("is_permanent", False)
    is_system = layout["manager"] == "system"
    lines = ["# Written by the Paxos-Twisted playbooks.", "", "[Unit]", f"Description={service['description']}"]
    if is_system:
        lines += ["Wants=network-online.target", "After=network-online.target"]
    else:
        lines.append(f"ConditionHost={facts['hostname']}")
    lines += [] if is_permanent else ["CollectMode=inactive-or-failed"]
    lines += ["", "[Service]", owner_check_setting(service, facts), f"ExecStart={_format_command(service['argv'])}"]
    lines += [f"Environment={_quote(f'{name}={value}')}" for name, value in service.get("environment", {}).items()]
    settings = service.get("settings", {}) | (service.get("system_settings", {}) if is_system else {})
    lines += [f"{name}={value}" for name, value in settings.items()]
    if is_permanent:
        target = "multi-user.target" if is_system else "default.target"
        lines += ["Restart=always", "RestartSec=5", "NoNewPrivileges=yes", "", "[Install]", f"WantedBy={target}"]
    return {"path": f"{layout['unit_dir']}/{layout['units'][service['name']]}", "content": "\n".join(lines) + "\n"}


def _format_command(argv: Iterable[object]) -> str:
    return " ".join(map(_quote, argv)).replace("$", "$$")


def _quote(value: object) -> str:
    """Quote a word in a unit file."""
    text = str(value).replace("%", "%%")
    return text if re.fullmatch(r"[\w@%+=:,./-]+", text) else '"' + re.sub(r'(["\\])', r"\\\1", text) + '"'


def archive_dir(archive: Mapping[str, str], layout: Layout) -> str:
    """Return the directory on the host into which an archive with a `name`, `source` and `checksum` is unpacked."""
    version = hashlib.sha256(f"{Path(archive['source']).name} {archive['checksum']}".encode()).hexdigest()[:12]
    return f"{layout['install_dir']}/paxos-programs/{archive['name']}-{version}"


def superseded_archives(archive: Mapping[str, str], facts: Facts) -> list[str]:
    """Return the directories on the host that hold other versions of an archive, unless its `binary` is in them."""
    current = archive_dir(archive, facts["layout"])
    versions = [path for path in facts["programs"]["archives"] if Path(path).name.startswith(f"{archive['name']}-")]
    return [path for path in versions if path != current and not archive["binary"].startswith(path)]


def installation_mb(path: str) -> int:
    """Return the space that a tar archive and its contents take together, in MB."""
    with tarfile.open(path) as archive:
        return (Path(path).stat().st_size + sum(member.size for member in archive)) >> 20


def has_archived_file(path: str, name: str) -> bool:
    """Return whether a tar archive has the file `name` in its top-level directory."""
    with tarfile.open(path) as archive:
        return any(member.name.partition("/")[2] == name for member in archive)


def locked_python_archive(lock_file: str, machine: str) -> dict[str, str]:
    """Describe the archive that `INTERPRETER_BUILDER` builds for an architecture, in the form of `archive_dir`."""
    lock = json.loads(Path(lock_file).read_bytes())
    inputs = json.dumps(lock["packages"][machine]).encode() + INTERPRETER_BUILDER.read_bytes()
    source = f"python-{lock['version']}-{machine}"
    return {"name": PYTHON_ARCHIVE, "source": source, "checksum": hashlib.sha256(inputs).hexdigest()}


def obsolete_programs(facts: Facts, release: str, interpreter: str) -> list[str]:
    """Return the directories of the releases that are not kept, and then those of the interpreters that are unused.

    Args:
        facts: The host's facts, which may have been gathered before the current release was installed.
        release: The ID of the current release.
        interpreter: The directory of its interpreter.
    """
    programs = facts["programs"]
    others = [other for other in programs["releases"] if other != release]
    used = {Path(interpreter).name, *(programs["interpreter_of"].get(kept) for kept in others[-OLD_RELEASES_KEPT:])}
    return [f"{facts['layout']['install_dir']}/{old}" for old in others[:-OLD_RELEASES_KEPT]] + [
        path for path in programs["interpreters"] if Path(path).name not in used
    ]


def self_signed_pem(_: object) -> str:
    """Return a new private key and its certificate, with which a node exporter serves HTTPS."""
    return make_self_signed_pem().decode()


def certificate_fingerprints(pem: str) -> list[str]:
    """Return the first 16 hexadecimal digits of the SHA-256 fingerprint of each certificate, in order."""
    bodies = re.findall(r"(?s)-----BEGIN CERTIFICATE-----(.*?)-----END", pem)
    return [hashlib.sha256(base64.b64decode(body)).hexdigest()[:16] for body in bodies]


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        functions = (
            list_files,
            file_digest,
            installation_mb,
            syntax_problems,
            text_syntax_problems,
            copy_files,
            link_files,
            absent_files,
            deployment_record,
            planted_path_problems,
            owner_check_file,
            owner_check,
            owner_check_setting,
            unit_file,
            archive_dir,
            superseded_archives,
            has_archived_file,
            locked_python_archive,
            obsolete_programs,
            self_signed_pem,
            certificate_fingerprints,
        )
        return {function.__name__: function for function in functions}
