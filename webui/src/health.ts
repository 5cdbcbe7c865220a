// The condition of the cluster and its nodes at an instant, for real and simulated clusters alike.
import { isUnavailable, type Recording } from "./recording";

/** What can be wrong with a node, as a complement of "is", in the order in which the headline names it. */
export const PROBLEMS = [
  "down",
  "unresponsive",
  "partitioned",
  "starting",
  "joining",
  "fenced",
  "out of service",
] as const;
export type Condition = (typeof PROBLEMS)[number] | "up" | "unknown";

const ROLE_CONDITIONS: Record<string, Condition> = {
  down: "down",
  paused: "unresponsive",
  starting: "starting",
  joining: "joining",
  fenced: "fenced",
  diverged: "out of service",
  unknown: "unknown",
};

export function getCondition(rec: Recording, node: number, t: number): Condition {
  const condition = ROLE_CONDITIONS[rec.state(node, t).role];
  if (condition) return condition;
  if (rec.isPartitioned(node, t)) return "partitioned";
  const isUnheard = rec.peers(node, t).every((peer) => !rec.canReceive(peer, node, t));
  return isUnheard && rec.hasConnectedPeers(node, t) ? "unresponsive" : "up";
}

/** Return whether no node can reach a majority of its members, even if all nodes without data are healthy. */
export function isQuorumLost(rec: Recording, t: number): boolean {
  const isAvailable = (node: number) => !isUnavailable(rec.state(node, t).role);
  const isIsolated = (node: number) => rec.fault(node, t) === "partition";
  return !rec.data.nodes.filter(isAvailable).some((node) => {
    const members = rec.members(node, t);
    const canReach = (peer: number) =>
      peer === node || (isAvailable(peer) && !isIsolated(node) && !isIsolated(peer) && rec.areConnected(node, peer, t));
    return members.filter(canReach).length > members.length / 2;
  });
}

/** Return the nodes that some running node counts as members. They differ from the page's after a reconfiguration. */
export function listMembers(rec: Recording, t: number): number[] {
  const reporting = rec.data.nodes.filter((node) =>
    ["leader", "candidate", "follower"].includes(rec.state(node, t).role),
  );
  const members = new Set(reporting.flatMap((node) => rec.members(node, t)));
  return members.size ? [...members].sort((a, b) => a - b) : rec.data.nodes;
}

/** Return the leader, which may be a member that was added after the page was loaded. */
export function findLeader(rec: Recording, t: number): number | undefined {
  const followed = rec.data.nodes.map((node) => rec.state(node, t)).filter(({ role }) => role === "follower");
  return rec.leader(t) ?? followed.find(({ leader }) => leader > 0 && !rec.data.nodes.includes(leader))?.leader;
}
