// The words for a node's role and condition.
import type { Recording } from "./recording";
import { simplify } from "./terms";

const ROLE_DESCRIPTIONS: Record<string, string> = {
  down: "is down",
  paused: "is unresponsive",
  fenced: "is fenced",
  diverged: "has diverged",
  unknown: "has no data",
  leader: "is a stale leader",
  candidate: "is a candidate",
};

/** Describe a node's role at time t as a verb phrase. */
export function describeRole(recording: Recording, node: number, t: number): string {
  const { role } = recording.state(node, t),
    { leaderless } = recording.data,
    leader = recording.leader(t);
  if (recording.isPartitioned(node, t) && (role !== "leader" || leaderless || node === leader)) return "is partitioned";
  if (role === "leader" && (leaderless || node === leader)) return leaderless ? "serves" : "leads";
  return simplify(ROLE_DESCRIPTIONS[role] ?? (leader && !leaderless ? "follows" : "")) || "waits";
}
