---
# Installs the Debian packages of the list `cluster_packages`. The module apt takes seconds even if they are there.

- name: Install what is missing
  when: cluster_packages is not subset(cluster_machine.facts.packages)
  block:
    - name: Refresh apt's lists
      ansible.builtin.apt:
        update_cache: true
        cache_valid_time: 86400
      changed_when: false
      check_mode: false

    - name: Install {{ cluster_packages | join(', ') }}
      ansible.builtin.apt:
        name: "{{ cluster_packages }}"
        install_recommends: false
      environment:
        DEBIAN_FRONTEND: noninteractive
