---
# Internal variables derived from the inventory. Do not override them.
cluster_project_dir: "{{ 'root' | paxos.twisted.project_path }}"
cluster_collection_dir: "{{ 'collection' | paxos.twisted.project_path }}"
cluster_role_dir: "{{ cluster_collection_dir }}/roles/cluster"
# Hosts may come from several directories, but must share one CA. Those that a playbook has added come from none.
cluster_inventory_dir: "{{ hostvars[groups['paxosnodes'][0] | default(inventory_hostname)].inventory_dir | default(playbook_dir, true) }}"
cluster_deployment: "{{ cluster_inventory_dir | paxos.twisted.locate_deployment(cluster_deployment_dir, playbook_dir, cluster_name | string) }}"
cluster_base_dir: "{{ cluster_deployment.base }}"
# A directory that a variable names is never moved.
cluster_moves: >-
  {{ cluster_deployment.moves | dict2items
     | selectattr('key', 'in', (['secrets'] if cluster_cert_dir == cluster_deployment.secrets else []) + ([] if cluster_has_fetch_dir else ['backups']))
     | items2dict }}
cluster_has_fetch_dir: "{{ backup_fetch_dir | default(cluster_deployment.backups) != cluster_deployment.backups }}"
cluster_config_content: "{{ lookup('ansible.builtin.template', cluster_role_dir ~ '/templates/cluster.yml.j2') }}"
# facts.yml replaces this with a fact that has the final ports.
cluster_inventory_hosts: "{{ hostvars | paxos.twisted.cluster_hosts(groups | paxos.twisted.own_hosts) }}"
cluster_inventory_nodes: "{{ groups['paxosnodes'] | paxos.twisted.cluster_nodes(cluster_inventory_hosts) }}"
cluster_host: "{{ cluster_inventory_hosts[inventory_hostname] }}"
cluster_unit: "{{ cluster_layout.units.paxosnode }}"
cluster_node_config: "{{ cluster_layout.node_dir }}/cluster.yml"
cluster_node_certs: "{{ cluster_layout.node_dir }}/certs"
cluster_node_data: "{{ cluster_layout.state_dir }}/data"
cluster_client_config: "{{ cluster_layout.client_dir }}/cluster.yml"
cluster_client_certs: "{{ cluster_layout.client_dir }}/certs"
cluster_secrets_dir: "{{ [cluster_base_dir, cluster_cert_dir | expanduser] | path_join }}"
# This file exists while the cluster has data, as far as the controller knows. destroy.yml and `paxoslab down` delete it.
cluster_deployment_record: "{{ cluster_secrets_dir }}/deployed-{{ cluster_name }}.json"
cluster_controller_config: "{{ cluster_secrets_dir }}/client/cluster.yml"
# The facts of the hosts that the playbook may change, by host.
cluster_machines: "{{ hostvars | paxos.twisted.collect_facts(groups['paxos_available'] | default(ansible_play_hosts)) }}"
cluster_only_verifies: "{{ ansible_run_tags | list == ['verify'] }}"
# restore.yml sets restore_backup, in roles/paxosnode/tasks/restore_plan.yml.
cluster_is_restoring: "{{ restore_backup is defined }}"
cluster_deploys_monitoring: >-
  {{ prepare_monitoring | default(false) and 'monitoring' not in ansible_skip_tags and ansible_run_tags | intersect(['all', 'monitoring']) | length > 0 }}
# The reachable hosts on which a tunnel can end. The monitoring host comes first, and those that a test disrupts come last.
cluster_gateways: >-
  {{ (groups['monitoring'] | default([]) + groups | paxos.twisted.own_hosts | reject('in', groups['paxosnodes']) + groups['paxosnodes']) | unique
     | map('extract', hostvars) | selectattr('cluster_machine.facts', 'defined') | map(attribute='inventory_hostname') }}
cluster_gateway: "{{ cluster_gateways | first }}"
cluster_bin: "{{ cluster_layout.install_dir }}/current/bin"
# The directory from which the node exporter reads additional metrics.
cluster_textfile_dir: >-
  {{ cluster_layout.monitoring_dir ~ '/node-exporter' if 'paxos-node-exporter' in cluster_machine.facts.units else '/var/lib/prometheus/node-exporter' }}
# The architecture's name in the release archives of Go programs.
cluster_go_architecture: "{{ {'x86_64': 'amd64', 'aarch64': 'arm64'}.get(cluster_machine.facts.machine, cluster_machine.facts.machine) }}"
# These belong to the archive that cluster_archive describes. See fetch_archive.yml.
cluster_archive_dir: "{{ cluster_archive | paxos.twisted.archive_dir(cluster_layout) }}"
cluster_archive_file: "{{ [cluster_base_dir, cluster_build_dir | expanduser, 'archives', cluster_archive_dir | basename ~ '.tar'] | path_join }}"
cluster_python_version: "3.15"
# A rollback also returns to the interpreter of its source, if that has one.
cluster_python_lock: "{{ cluster_source_dir | paxos.twisted.resource_path('requirements/python.json') }}"
cluster_source_dir: "{{ [cluster_base_dir, cluster_source | expanduser] | path_join }}"
cluster_application_path: "{{ [cluster_base_dir, cluster_application_source | expanduser] | path_join }}"
# The paths from which the release is built, by variable.
cluster_sources: >-
  {{ {'cluster_source': cluster_source_dir} | combine({'cluster_application_source': cluster_application_path} if cluster_application_source else {}) }}
cluster_extra_wheel_paths: "{{ [cluster_base_dir] | product(cluster_extra_wheels | map('expanduser')) | map('path_join') }}"
cluster_lock_dir: "{{ cluster_source_dir | paxos.twisted.resource_path('requirements') }}"
cluster_own_lock_dir: "{{ cluster_project_dir | paxos.twisted.resource_path('requirements') }}"
cluster_builds_source: "{{ cluster_source_dir | paxos.twisted.is_source_tree }}"
# etcd.txt is a superset of runtime.txt.
cluster_lock_file: "{{ cluster_lock_dir }}/{{ 'etcd' if cluster_application == 'etcd' else 'runtime' }}.txt"
cluster_lock_digest: "{{ lookup('ansible.builtin.file', cluster_lock_file, cluster_lock_dir ~ '/build.txt') | hash('sha256') }}"
cluster_cache_dir: "{{ [cluster_base_dir, cluster_build_dir | expanduser, cluster_lock_digest[:12]] | path_join }}"
cluster_download: >-
  {{ ansible_playbook_python | quote }} -m pip --disable-pip-version-check --no-input --quiet --retries 1 --timeout 10
  download --require-hashes --only-binary=:all: --no-deps
cluster_supervisor_lock: "{{ cluster_own_lock_dir }}/supervisor.txt"
cluster_supervisor_dir: >-
  {{ [cluster_base_dir, cluster_build_dir | expanduser, (lookup('ansible.builtin.file', cluster_supervisor_lock) | hash('sha256'))[:12]] | path_join }}
# How cron runs daemonctl. If the host has cleaned a scratch directory, another user may have recreated it.
cluster_cron_control: >-
  cd {{ cluster_layout.base_dir }} && test -O . && test -O daemonctl && test ! -L daemonctl && {{ cluster_layout.control[0] }} -I daemonctl
# The preflight checks cannot see a disk quota.
cluster_install_error: >-
  The installation in {{ cluster_layout.install_dir }} failed; see the error above. If the disk or your quota is full,
  {{ cluster_machine.facts | paxos.twisted.space_advice }}.
cluster_inspect_service_script: "{{ lookup('ansible.builtin.file', cluster_role_dir ~ '/files/inspect-service.sh') }}"
cluster_application_build: "{{ cluster_application_built.stdout | default('{}') | from_json }}"
cluster_home: "{{ cluster_layout.install_dir }}/{{ cluster_release.release }}"
# The client command: bankclient, kvclient, chatclient, auctionclient or paxosclient NAME.
cluster_client: >-
  {{ [cluster_application ~ 'client'] if cluster_application in ['bank', 'kv', 'chat', 'auction'] else ['paxosclient', cluster_application] }}
cluster_etcd_urls: >-
  {{ cluster_inventory_nodes | map(attribute='etcd') | map('regex_replace', '^', 'https://' if cluster_security == 'tls' else 'http://')
     if cluster_application == 'etcd' else [] }}
cluster_authority: "{{ cluster_secrets_dir }}/ca.crt"
cluster_authorities: "{{ lookup('ansible.builtin.file', cluster_authority) | paxos.twisted.certificate_fingerprints if cluster_authority is exists else [] }}"
# What files/read_revocations.py adds to the previous release. pyproject.toml keeps these in the syntax of its Python.
cluster_revocation_modules:
  - paxos_twisted/common/text_input.py
  - paxos_twisted/security/cutoffs.py
  - paxos_twisted/storage/snapshot_rows.py
  - paxos_twisted/cli/stored_revocations.py
cluster_revocation_files: [ca.revoked, ca.cutoffs]
# The CA certificate, and those files of revocations that exist.
cluster_trust: "{{ ['ca.crt'] + [cluster_secrets_dir] | product(cluster_revocation_files) | map('path_join') | select('exists') | map('basename') }}"
cluster_obsolete_trust: "{{ cluster_revocation_files | reject('in', cluster_trust) }}"
# IDs of the nodes that join an existing cluster with an empty data directory.
cluster_new_ids: >-
  {{ cluster_inventory_nodes | selectattr('host', 'in', paxosnode_init_hosts | default([]) + [replace_node | default('')]) | map(attribute='id') }}
# preflight_hosts.yml replaces this with a fact that names the hosts to leave out.
cluster_plan: {is_partial: false, skipped: {}}
cluster_skipped_ids: "{{ cluster_inventory_nodes | selectattr('host', 'in', cluster_plan.skipped) | map(attribute='id') }}"
cluster_storage_risks: "{{ cluster_machines | paxos.twisted.storage_warnings(groups['paxosnodes']) }}"
cluster_storage_warning: >-
  {{ 'WARNING: %s. To move the data, see `paxosctl guide deployment move-the-data`.' | format(cluster_storage_risks | join('; '))
     if cluster_storage_risks and not cluster_allow_temporary_storage | bool else '' }}
