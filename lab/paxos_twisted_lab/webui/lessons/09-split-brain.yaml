title: Split brain in primary-backup
text:
  - >-
    In simple primary-backup replication, the first backup takes over as soon as it suspects the primary, without
    consulting a quorum. What happens in a network partition?
cluster: {engine: primary-backup, settings: {mode: no-partitions}}
actions: [request, partition]
terms:
  view: A numbered period in which one replica is the primary and the others are backups.
  view change: The protocol that installs a new primary.
  split brain: A state in which two primaries accept writes independently.
references:
  - Budhiraja, Marzullo, Schneider and Toueg, The Primary-Backup Approach (1993).
  - Liskov and Cowling, Viewstamped Replication Revisited (2012), section 4.2.
tasks:
  - instruction: Partition the primary (the leader) from its peers. Clients can still reach it.
    goal: {actions: [partition leader], event: elected}
    explanation: >-
      A backup suspected the primary and took over. The old primary suspects the backups and also continues. Two active
      primaries are called split brain.
  - instruction: Send a request to the old primary, which is partitioned, and then one to the new primary.
    goal: {actions: [request first, request leader], replies: 2}
    explanation: Both requests succeed, but one replica has a balance of 10 and the other 20. The correct balance is 30.
  - instruction: Heal the partition, then send a request to the leader.
    goal: {actions: [heal first, request leader], replies: 1}
    explanation: >-
      One acknowledged deposit is lost. A backup cannot distinguish a crash from a partition, so a safe view change
      requires a quorum, which at most one side can have. All three engines require one by default; this lesson uses the
      no-partitions mode.
