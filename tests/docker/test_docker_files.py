"""Checks of the Dockerfile, the Compose file and paxos-init that need no container engine."""

import ipaddress
import re
import runpy
import shutil
from pathlib import Path
from typing import Any

import pytest
import yaml
from click.testing import CliRunner, Result

from paxos_twisted.config.config import load
from prometheus.servers import render_node_targets

ROOT = Path(__file__).parents[2]
NODES = ("node1", "node2", "node3")


def read_yaml(path: Path) -> Any:
    """Parse a YAML file, replacing each ${NAME:-default} with its default."""
    return yaml.safe_load(re.sub(r"\$\{\w+:-([^}]*)\}", r"\1", path.read_text()))


COMPOSE = read_yaml(ROOT / "compose.yaml")
SERVICES = COMPOSE["services"]


def run_init(volumes: Path, *options: str) -> Result:
    """Run paxos-init with the options that Compose passes to it."""
    main = runpy.run_path(str(ROOT / "docker" / "init.py"))["main"]
    arguments = [*SERVICES["init"]["command"], f"--volumes={volumes}", *options]
    return CliRunner().invoke(main, arguments, catch_exceptions=False)


def read_files(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.fixture
def volumes(tmp_path: Path) -> Path:
    assert run_init(tmp_path).exit_code == 0
    return tmp_path


def test_image_runs_the_node_as_an_unprivileged_user() -> None:
    _, _, final_stage = (ROOT / "Dockerfile").read_text().split("FROM ${BASE}")
    assert "\nUSER 10001:10001\n" in final_stage
    assert final_stage.endswith('ENTRYPOINT ["paxosnode"]\n')
    assert "/livez" in final_stage
    assert "\nCMD" not in final_stage


def test_build_context_is_an_allowlist() -> None:
    rules = re.findall(r"^[^#\n].*", (ROOT / ".dockerignore").read_text(), re.MULTILINE)
    assert rules[0] == "*"
    assert all((ROOT / rule[1:]).exists() for rule in rules if rule.startswith("!"))


def test_compose_has_no_obsolete_version_key() -> None:
    assert "version" not in COMPOSE


def test_fixed_addresses_match_the_configuration(volumes: Path) -> None:
    (pool,) = COMPOSE["networks"]["paxos"]["ipam"]["config"]
    for node, name in zip(load(volumes / "client" / "cluster.yml").nodes, NODES, strict=True):
        address = SERVICES[name]["networks"]["paxos"]["ipv4_address"]
        assert ipaddress.ip_address(address) in ipaddress.ip_network(pool["subnet"])
        assert ipaddress.ip_address(address) not in ipaddress.ip_network(pool["ip_range"])
        assert node.address.host == node.http.host == address


@pytest.mark.parametrize("name", NODES)
def test_node_service_is_confined_to_its_own_volume(name: str) -> None:
    service = SERVICES[name]
    assert "entrypoint" not in service
    assert service["command"] == ["--node-id", name[-1]]
    assert service["read_only"] is True
    assert service["cap_drop"] == ["ALL"]
    assert service["depends_on"] == {"init": {"condition": "service_completed_successfully"}}
    assert service["volumes"] == [f"{name}:/var/lib/paxosnode"]


def test_mounts_exist_and_only_init_mounts_the_ca() -> None:
    for name, service in SERVICES.items():
        for source in (volume.split(":")[0] for volume in service["volumes"]):
            assert (ROOT / source).exists() if source.startswith(".") else source in COMPOSE["volumes"]
            assert source != "ca" or name == "init"


def test_ports_are_published_on_loopback_only() -> None:
    for service in SERVICES.values():
        assert all(port.startswith("127.0.0.1:") for port in service.get("ports", ()))


def test_third_party_images_are_pinned() -> None:
    for name in ("prometheus", "grafana", "etcdctl"):
        assert re.search(r":v?\d+\.\d+\.\d+$", SERVICES[name]["image"])


def test_clients_start_only_on_request() -> None:
    assert {name for name in SERVICES if "profiles" in SERVICES[name]} == {"bench", "bankclient", "paxosctl", "etcdctl"}


def test_grafana_has_no_admin_login() -> None:
    environment = SERVICES["grafana"]["environment"]
    assert environment["GF_SECURITY_DISABLE_INITIAL_ADMIN_CREATION"] == "true"
    assert environment["GF_AUTH_BASIC_ENABLED"] == "false"
    assert environment["GF_AUTH_DISABLE_LOGIN_FORM"] == "true"
    assert environment["GF_AUTH_ANONYMOUS_ORG_ROLE"] == "Viewer"


def test_grafana_data_source_differs_only_in_url() -> None:
    expected = read_yaml(ROOT / "grafana" / "provisioning" / "datasources" / "paxos.yml")
    expected["datasources"][0]["url"] = "http://prometheus:9090"
    assert read_yaml(ROOT / "docker" / "datasource.yml") == expected


def test_prometheus_targets_cover_nodes_and_benchmark(volumes: Path) -> None:
    expected = yaml.safe_load(render_node_targets(load(volumes / "ca" / "cluster.yml")))
    assert read_yaml(volumes / "prometheus" / "paxosnode.yml") == expected
    (group,) = read_yaml(volumes / "prometheus" / "bankclient.yml")
    bench = SERVICES["bench"]
    assert group["targets"] == [f"{bench['networks']['paxos']['ipv4_address']}:{bench['entrypoint'][-1]}"]


def test_etcdctl_service_matches_the_configuration(tmp_path: Path) -> None:
    assert run_init(tmp_path, "--application=etcd").exit_code == 0
    environment, client = SERVICES["etcdctl"]["environment"], tmp_path / "client"
    urls = [f"https://{node.etcd}" for node in load(client / "cluster.yml").nodes]
    assert environment["ETCDCTL_ENDPOINTS"].split(",") == urls
    for name in ("CACERT", "CERT", "KEY"):
        assert (client / Path(environment[f"ETCDCTL_{name}"]).relative_to("/var/lib/paxosnode")).is_file()


def test_each_volume_has_only_its_own_key(volumes: Path) -> None:
    shutil.rmtree(volumes / "ca")
    keys = {str(path.relative_to(volumes)) for path, data in read_files(volumes).items() if b"PRIVATE KEY" in data}
    node_keys = {f"{name}/certs/node-{name[-1]}.key" for name in NODES}
    assert keys == node_keys | {"client/certs/operator.key", "prometheus/prometheus.key"}


def test_init_is_idempotent(volumes: Path) -> None:
    before = read_files(volumes)
    assert run_init(volumes).exit_code == 0
    assert read_files(volumes) == before


def test_init_distributes_an_edited_configuration(volumes: Path) -> None:
    original = volumes / "ca" / "cluster.yml"
    original.write_text(original.read_text() + "profile: default\n")
    assert run_init(volumes).exit_code == 0
    assert (volumes / "node2" / "cluster.yml").read_text() == original.read_text()


def test_init_does_not_recreate_lost_data(volumes: Path) -> None:
    shutil.rmtree(volumes / "node2")
    assert run_init(volumes).exit_code == 0
    assert [(volumes / name / "data").exists() for name in NODES] == [True, False, True]


def test_init_changes_nothing_if_the_ca_volume_is_lost(volumes: Path) -> None:
    shutil.rmtree(volumes / "ca")
    shutil.rmtree(volumes / "node1")
    before = read_files(volumes)
    assert run_init(volumes).exit_code == 1
    assert read_files(volumes) == before


def test_init_does_not_replace_a_lost_ca(volumes: Path) -> None:
    shutil.rmtree(volumes / "ca" / "certs")
    before = read_files(volumes)
    assert "ca.crt does not exist" in run_init(volumes).output
    assert read_files(volumes) == before


def test_init_rejects_a_changed_prefix(volumes: Path) -> None:
    result = run_init(volumes, "--prefix=10.1.2")
    assert result.exit_code == 1
    assert "use the original prefix" in result.output


def test_init_can_be_retried_after_it_has_created_some_data_directories(tmp_path: Path) -> None:
    (obstacle := tmp_path / "node3").touch()
    assert run_init(tmp_path).exit_code == 1
    assert (tmp_path / "node1/data/node.db").exists()
    obstacle.unlink()
    assert run_init(tmp_path).exit_code == 0


def test_init_can_be_retried_after_an_invalid_option(tmp_path: Path) -> None:
    assert run_init(tmp_path, "--engine=raft").exit_code == 1
    assert run_init(tmp_path).exit_code == 0


@pytest.mark.parametrize("name", ["prometheus", "grafana"])
def test_image_and_release_archive_have_the_same_version(name: str) -> None:
    url = read_yaml(ROOT / "ansible/roles" / name / "defaults/main.yml")[f"{name}_archive"]
    assert set(re.findall(r"\d+\.\d+\.\d+", url)) == {SERVICES[name]["image"].rpartition(":")[2].removeprefix("v")}


def test_prometheus_limits_its_disk_use() -> None:
    assert any(flag.startswith("--storage.tsdb.retention.size=") for flag in SERVICES["prometheus"]["command"])
