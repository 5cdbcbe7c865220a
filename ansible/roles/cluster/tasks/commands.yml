---
# Make this release's commands the default for users and timers. Only the host's first cluster provides /usr/local/bin.

- name: Link the release's commands
  paxos.twisted.paxos_files:
    # source.json lets a later deployment tell whether its checkout is older. A commit that changes only the roles keeps the release.
    files: >-
      {{ [{'path': cluster_home ~ '/source.json', 'content': cluster_sources | paxos.twisted.describe_source | to_json},
          {'path': cluster_layout.install_dir ~ '/current', 'state': 'link', 'target': cluster_release.release}]
         + (cluster_release.commands | paxos.twisted.link_files(cluster_bin, '/usr/local/bin') if cluster_machine.facts.is_default else []) }}
  when: >-
    cluster_machine.facts.programs.current != cluster_release.release
    or cluster_machine.facts.programs.source != cluster_sources | paxos.twisted.describe_source
    or (cluster_machine.facts.is_default and cluster_release.commands is not subset(cluster_machine.facts.linked | map('basename')))
