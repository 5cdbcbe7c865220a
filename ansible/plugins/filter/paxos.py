"""Jinja filters for the playbooks. They are plain functions in `plugin_utils`, so they can be tested without hosts.

Each `*_problems` filter returns one message per problem, including how to fix it.
"""

from typing import Any

from ansible_collections.paxos.twisted.plugins.plugin_utils.cluster_checks import (
    bootstrap_problems,
    change_problems,
    changes_members,
    configured_cluster_name,
    ownership_problems,
    start_problems,
    stranded_hosts,
)
from ansible_collections.paxos.twisted.plugins.plugin_utils.host_checks import (
    bind_problems,
    full_disk_hosts,
    installation_problems,
    machine_problems,
    port_problems,
    space_advice,
    space_problems,
    storage_warnings,
)
from ansible_collections.paxos.twisted.plugins.plugin_utils.inventory_checks import (
    inventory_problems,
    inventory_warnings,
    unconfigured_inventory_problem,
    variable_names,
    with_variables,
)
from ansible_collections.paxos.twisted.plugins.plugin_utils.messages import (
    host_port,
    playbook_command,
    unreachable_reason,
)
from ansible_collections.paxos.twisted.plugins.plugin_utils.planning import (
    certificate_subjects,
    cluster_hosts,
    cluster_nodes,
    collect_facts,
    has_quorum_without,
    is_cluster_down,
    own_hosts,
    plan_deployment,
    readiness_problems,
)


class FilterModule:
    """Ansible's entry point for filter plugins."""

    def filters(self) -> dict[str, Any]:
        """Return the filters by name."""
        return {
            "own_hosts": own_hosts,
            "cluster_hosts": cluster_hosts,
            "with_variables": with_variables,
            "unconfigured_inventory_problem": unconfigured_inventory_problem,
            "inventory_problems": inventory_problems,
            "variable_names": variable_names,
            "inventory_warnings": inventory_warnings,
            "installation_problems": installation_problems,
            "machine_problems": machine_problems,
            "full_disk_hosts": full_disk_hosts,
            "storage_warnings": storage_warnings,
            "plan_deployment": plan_deployment,
            "readiness_problems": readiness_problems,
            "has_quorum_without": has_quorum_without,
            "is_cluster_down": is_cluster_down,
            "port_problems": port_problems,
            "cluster_nodes": cluster_nodes,
            "collect_facts": collect_facts,
            "bind_problems": bind_problems,
            "certificate_subjects": certificate_subjects,
            "playbook_command": playbook_command,
            "change_problems": change_problems,
            "stranded_hosts": stranded_hosts,
            "space_problems": space_problems,
            "space_advice": space_advice,
            "start_problems": start_problems,
            "changes_members": changes_members,
            "bootstrap_problems": bootstrap_problems,
            "ownership_problems": ownership_problems,
            "host_port": host_port,
            "configured_cluster_name": configured_cluster_name,
            "unreachable_reason": unreachable_reason,
        }
