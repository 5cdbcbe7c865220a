---
# Move a stopped node's data to a new directory beside it, whose path is then in paxosnode_set_aside.stdout.

# A disk that is mounted on the data directory must stay in use, and so must one to which it is a link. The node's account
# controls that link, so root does not follow it.
- name: Set the old data aside
  ansible.builtin.shell: |
    set -eu
    cd {{ cluster_layout.state_dir | quote }}
    aside=data-until-{{ paxosnode_timestamp }}
    if [ -L data ] || mountpoint -q data; then
        {{ paxosnode_as_user | join(' ') }} mkdir -m 700 "$aside"
        {{ paxosnode_as_user | join(' ') }} find data/ -mindepth 1 -maxdepth 1 ! -name lost+found -exec mv -t "$aside" {} +
        sync -f "$aside"
    else
        mv -T data "$aside"
    fi
    sync .
    echo "$PWD/$aside"
  register: paxosnode_set_aside
  changed_when: true

- name: Report where the old data is
  ansible.builtin.debug:
    msg: "The old data of {{ inventory_hostname }} is in {{ paxosnode_set_aside.stdout }}. Delete it when you no longer need it."
  when: not ansible_check_mode
