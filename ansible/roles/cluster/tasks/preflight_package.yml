---
# Check that the distribution has a recent enough package of cluster_packaged_service, a key of PACKAGES in paxos_facts.py.
# By default, a package that is known to be too old is not chosen at all. This check covers an explicit choice, a package
# that the cluster already uses, and a host whose package lists are still empty.

- name: Read the current package lists
  when: cluster_machine.facts.packages[cluster_packaged_service].state | default('installed') in ['unknown', 'too old'] and not ansible_check_mode
  block:
    - name: Update the package lists
      paxos.twisted.paxos_apt:
        update_cache: true
      changed_when: false

    # If imported tasks were skipped, they would still register their result in place of the host's facts.
    - name: Inspect the packages again
      ansible.builtin.include_tasks: facts.yml

# The ports of a standalone server differ, and the other checks have already used them, so this run cannot switch.
- name: Refuse a package that is missing or too old
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }} needs version {{ cluster_package.minimum }} or later of the package {{ cluster_package.name }}, but its
      distribution has {{ cluster_package.version or 'none' }}. No changes were made.
      Set {{ cluster_packaged_service }}_install_method=standalone to install the maker's release instead.
      {{ 'First stop the old server on that host: sudo systemctl disable --now ' ~ cluster_package.name
         if cluster_machine.facts.package_owners[cluster_packaged_service] else '' }}
  vars:
    cluster_package: "{{ cluster_machine.facts.packages[cluster_packaged_service] | default({'state': 'installed'}) }}"
  when: cluster_package.state == 'too old' or (cluster_package.state == 'unknown' and not ansible_check_mode)
