"""The `paxoslab` command: create, power-cycle and remove the virtual lab."""

import argparse
import os
import shutil
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from virtual import cgroups, network
from virtual import machine as machines
from virtual.host import check_prerequisites, exclusive_lock, install_packages, mounts_below, remove_tree, run
from virtual.image import MIRROR, SECURITY_MIRROR, SUITE, ensure_image, remove_images
from virtual.plan import DEFAULT_SUBNET, RUN_DIR, STATE_DIR, SUBNET_VARIABLE, Lab, LabError

ANSIBLE_DIR = Path(__file__).resolve().parents[1]


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a command and return the exit status."""
    options = _build_parser().parse_args(arguments)
    started = time.monotonic()

    def report(text: str) -> None:
        print(f"[{time.monotonic() - started:5.1f} s] {text}", flush=True)

    try:
        if options.command == "supervise":
            return machines.supervise(Lab.existing(options.subnet).machine(options.machine))
        if options.command == "up" and options.install_packages:
            install_packages()
        check_prerequisites(root=options.command != "ssh")
        return int(options.handler(options, report) or 0)
    except LabError as error:
        for line in str(error).splitlines():
            print(f"paxoslab: {line}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        print("paxoslab: interrupted; to clean up, run: paxoslab down", file=sys.stderr)
        return 130


def _up(options: argparse.Namespace, report: Callable[[str], None]) -> None:
    lab = Lab.from_subnet(options.subnet, options.nodes)
    with exclusive_lock():
        image = ensure_image(report, options.suite, options.mirror, options.security_mirror)
        report(f"{len(lab.machines)} machines in {lab.subnet}, made from {image.name}")
        public_key = _ensure_key(lab)
        for machine in lab.machines:
            machines.make_disks(machine, image, options.data_mb, public_key)
        lab.known_hosts.write_text("".join(map(machines.host_key_line, lab.machines)))
        _chown_to_sudo_user(lab.key.parent)
        network.make_network(lab)
        for machine in lab.machines:
            machines.boot(machine)
        for machine in lab.machines:
            machines.wait_for_ssh(machine)
            report(f"{machine.name} is up at {machine.address}")
    print(f"\nThe lab is up. Next, in {ANSIBLE_DIR.parent}:")
    if lab.subnet != DEFAULT_SUBNET:
        print(f"  export {SUBNET_VARIABLE}={lab.subnet}")
    print("  ansible-playbook -i ansible/inventories/virtual deploy.yml")


def _down(options: argparse.Namespace, report: Callable[[str], None]) -> None:
    lab = Lab.existing(options.subnet)
    with exclusive_lock():
        for machine in lab.machines:
            report(f"removing {machine.name}")
            machines.destroy(machine)
        network.remove_network(lab)
        remove_tree(lab.state_dir)
        remove_tree(lab.run_dir)
        # The data is gone, so the next deployment may create a cluster. The path is that of inventories/virtual.
        for record in (ANSIBLE_DIR / f".secrets/virtual-{lab.subnet.removesuffix('.0/24')}").glob("deployed-*.json"):
            record.unlink()
        if not any(path.is_dir() for path in RUN_DIR.iterdir()):
            network.restore_forwarding()
        leftovers = _find_leftovers(lab)
        if leftovers:
            raise LabError(f"failed to remove: {', '.join(leftovers)}")
        if options.cache:
            remove_images(report)
        if STATE_DIR.is_dir() and not any(STATE_DIR.iterdir()):
            STATE_DIR.rmdir()
        if not any(path.is_dir() for path in RUN_DIR.iterdir()):
            shutil.rmtree(RUN_DIR)
    report(f"removed the lab in {lab.subnet}")


def _find_leftovers(lab: Lab) -> list[str]:
    leftovers = [f"machine {machine.name}" for machine in lab.machines if machines.is_running(machine)]
    leftovers += [f"mount {point}" for point in mounts_below(lab.state_dir)]
    leftovers += [f"control group {group}" for machine in lab.machines for group in cgroups.list_groups(machine)]
    return leftovers + network.list_resources(lab)


def _status(options: argparse.Namespace, _report: Callable[[str], None]) -> int:
    lab = Lab.existing(options.subnet)
    if not lab.state_dir.is_dir():
        leftovers = _find_leftovers(lab)
        print(
            f"there is no lab in {lab.subnet}" + (f"; leftover resources: {', '.join(leftovers)}" if leftovers else "")
        )
        return 0
    for machine in lab.machines:
        pid = machines.supervisor_pid(machine)
        disk = f"{shutil.disk_usage(machine.data).free // 2**20} MB free" if machine.data.is_mount() else "not mounted"
        state = f"on   (pid {pid})" if pid else "on   (no supervisor)" if machines.is_running(machine) else "off"
        print(f"{machine.name:<9}{machine.address:<16}{state:<22}data disk: {disk}")
    return 0


def _power_cut(options: argparse.Namespace, report: Callable[[str], None]) -> None:
    machine = Lab.existing(options.subnet).machine(options.machine)
    machines.power_cut(machine)
    report(f"{machine.name} is off")


def _boot(options: argparse.Namespace, report: Callable[[str], None]) -> None:
    machine = Lab.existing(options.subnet).machine(options.machine)
    machines.boot(machine)
    if options.wait:
        machines.wait_for_ssh(machine)
    report(f"{machine.name} is on")


def _ssh(options: argparse.Namespace, _report: Callable[[str], None]) -> None:
    machine = Lab.existing(options.subnet).machine(options.machine)
    argv = machines.ssh_command(machine, *options.remote_command)
    os.execvp(argv[0], argv)


def _ensure_key(lab: Lab) -> str:
    if not lab.key.exists():
        lab.key.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", f"paxoslab {lab.subnet}", "-f", lab.key)
    return lab.key.with_suffix(".pub").read_text()


def _chown_to_sudo_user(directory: Path) -> None:
    """Transfer ownership to the user who invoked sudo, so that ansible-playbook can read the key."""
    uid, gid = int(os.environ.get("SUDO_UID", "0")), int(os.environ.get("SUDO_GID", "0"))
    for path in (directory, *directory.iterdir()):
        os.chown(path, uid, gid)


def _build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="paxoslab",
        description="Manage containers on a private network for testing deployments and failures. Requires root.",
    )
    parser.add_argument(
        "--subnet",
        default=os.environ.get(SUBNET_VARIABLE) or DEFAULT_SUBNET,
        help=f"private /24 network (default ${SUBNET_VARIABLE} or {DEFAULT_SUBNET})",
    )
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")

    def add_command(
        name: str, handler: Callable[..., object], text: str, *, machine: bool = False
    ) -> argparse.ArgumentParser:
        sub = commands.add_parser(name, help=text, description=text)
        sub.set_defaults(handler=handler)
        if machine:
            sub.add_argument("machine", metavar="MACHINE", help="node1, node2, …, monitor")
        return sub

    up = add_command("up", _up, "Create and boot the machines. Safe to run again.")
    up.add_argument("--install-packages", action="store_true", help="install missing Debian packages on this host")
    up.add_argument("--nodes", type=int, default=3, help="number of nodes, excluding the monitor (default 3)")
    up.add_argument("--data-mb", type=int, default=2048, help="size of each machine's data disk (default 2048)")
    up.add_argument("--suite", default=SUITE, help=f"Debian release (default {SUITE})")
    up.add_argument("--mirror", default=MIRROR, help=f"default {MIRROR}")
    up.add_argument("--security-mirror", default=SECURITY_MIRROR, help=f"default {SECURITY_MIRROR}")
    down = add_command("down", _down, "Remove the lab, keeping the image cache.")
    down.add_argument("--cache", action="store_true", help="remove the image cache too")
    add_command("status", _status, "Show the machines.")
    add_command("power-cut", _power_cut, "Power off a machine. Its data disk loses unsynced writes.", machine=True)
    boot = add_command("boot", _boot, "Power on a machine.", machine=True)
    boot.add_argument("--no-wait", dest="wait", action="store_false", help="do not wait for ssh")
    ssh = add_command("ssh", _ssh, "Log in, or run a command.", machine=True)
    ssh.add_argument("remote_command", nargs=argparse.REMAINDER, metavar="COMMAND")
    # Internal command, hidden from the help; see `machine.supervise`.
    supervise = commands.add_parser("supervise")
    supervise.add_argument("subnet")
    supervise.add_argument("machine")
    supervise.add_argument("root", help="identifies this process in the process list")
    return parser
