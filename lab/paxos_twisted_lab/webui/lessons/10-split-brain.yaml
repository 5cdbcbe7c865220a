title: Split brain in primary-backup
text:
  - >-
    Paxos is not the only way to replicate. In simple primary-backup replication, the first backup takes over as soon as
    it suspects the primary, without consulting a quorum. What happens if the network breaks?
cluster: {engine: primary-backup, settings: {mode: no-partitions}}
actions: [request, partition]
terms:
  primary, backup: This design's names for the leader and a follower.
  view: A numbered period with one primary and its backups. It corresponds to a round.
  NewView, Deposed: The messages that announce a view, and that tell a primary of a newer one.
  Update, Ack, commit: The primary sends a command in an Update. Once every backup has replied with an Ack, it commits, or decides, it.
  partition: A broken network, in which running nodes cannot reach each other.
  split brain: A state in which two primaries accept writes independently.
  diverge: To end up with another log than the other replicas, which shows as a state mismatch.
references:
  - Budhiraja, Marzullo, Schneider and Toueg, The Primary-Backup Approach (1993).
  - Liskov and Cowling, Viewstamped Replication Revisited (2012), section 4.2.
tasks:
  - instruction: Partition the primary, which leads, from the other nodes. Clients can still reach it.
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
      The balance is 50 instead of 60: the deposit of 10 is lost, although its client had a reply. The old primary has
      diverged, and no longer replicates. A backup cannot tell a crash from a partition, so a safe takeover needs a
      quorum, which at most one side can have. This project requires one by default, also for primary-backup.
