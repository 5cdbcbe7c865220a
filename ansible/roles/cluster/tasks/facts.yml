---
# Set cluster_machine.facts without modifying the host. If that fails, cluster_machine is the failed task's result.

- name: Gather system facts
  ansible.builtin.setup:
    gather_subset: ["!all", "!min", distribution, platform, python, service_mgr, user]
  register: cluster_system
  ignore_unreachable: true
  failed_when: false

# ansible-core has no module for most of these queries. They share a task because each task costs a round trip.
# A host belongs to the cluster of its node, or else of its client, or else of its Prometheus configuration.
- name: Inspect the node's service, ports, data directory and releases
  ansible.builtin.shell: |
    command -v ss >/dev/null || { echo "ss not found; install iproute2" >&2; exit 1; }
    pid=$(systemctl show --property=MainPID --value {{ cluster_unit }})
    disk={{ cluster_node_data }}
    until test -d "$disk"; do disk=$(dirname "$disk"); done
    owner=
    for path in {{ cluster_node_config | dirname }} {{ cluster_client_config | dirname }} /etc/prometheus/paxos; do
      test -e "$path" && owner=${owner:-$path}
    done
    grep -qs "Written by ansible/deploy.yml" /etc/prometheus/targets/machine.yml && owner=${owner:-/etc/prometheus}
    {% for name, query in cluster_queries.items() %}
    printf '\0%s\n' {{ name }}; ({{ query }}) || true
    {% endfor %}
  vars:
    cluster_queries:
      unit: systemctl show --property=LoadState,ActiveState,MainPID,UnitFileState,Result,StatusText {{ cluster_unit }}
      command: tr '\0' ' ' </proc/$pid/cmdline
      listeners: >-
        ss -Hlntp 'sport = :{{ cluster_port | int }} or sport = :{{ cluster_http_port | int }}
        {% if cluster_application == 'etcd' %}or sport = :{{ cluster_etcd_port | int }}{% endif %}'
      addresses: getent ahostsv4 {{ ansible_host | default(inventory_hostname) | quote }}
      config: cat {{ cluster_node_config }}
      owner: test -n "$owner" && cat "$owner/cluster.yml" "$owner/targets/machine.yml"
      authorities: test -n "$owner" && cat "$owner/certs/ca.crt"
      data: ls -A {{ cluster_node_data }}
      disk: df --block-size=1M --output=avail,target "$disk"
      releases: cd {{ cluster_install_dir | quote }} && ls -trp
      complete: cd {{ cluster_install_dir | quote }} && ls -- */.complete
      current: readlink {{ cluster_install_dir | quote }}/current
      linked: find /usr/local/bin -maxdepth 1 -type l -printf '%f %l\n'
      packages: dpkg-query --show --showformat='${Package} ${db:Status-Status}\n' nftables python3-venv
      venv: "{{ cluster_system.ansible_facts.ansible_python.executable | quote }} -m ensurepip --version"
  register: cluster_inspection
  check_mode: false
  changed_when: false
  failed_when: false
  when: cluster_system.ansible_facts.ansible_python is defined

- name: Record the host's facts
  ansible.builtin.set_fact:
    cluster_machine: >-
      {{ cluster_system | host_facts(cluster_inspection, ansible_host | default(inventory_hostname) if groups['all'] | length > 1 else '') }}
