---
# Install the Debian packages in `cluster_packages`. Skip apt when all are present, because it takes seconds even then.

- name: Install missing packages
  when: cluster_packages is not subset(cluster_machine.facts.packages)
  block:
    - name: Update the apt cache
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
