// The words for a node's role and condition.
import { getCondition } from "./health";
import type { Recording } from "./recording";
import { simplify } from "./terms";

/** Describe a node's role at time t as a verb phrase. */
export function describeRole(recording: Recording, node: number, t: number): string {
  const { role, leader } = recording.state(node, t);
  const { leaderless } = recording.data;
  const condition = getCondition(recording, node, t);
  const isStale = role === "leader" && !leaderless && node !== recording.leader(t);
  if (condition === "unknown") return "has no data";
  if (isStale) return simplify("is a stale leader") || "waits";
  if (role === "diverged") return simplify("has diverged") || "waits";
  if (condition !== "up" || role === "up") return simplify(`is ${condition}`) || "waits";
  if (role === "leader") return leaderless ? "serves" : "leads";
  return simplify(role === "candidate" ? "is a candidate" : leader > 0 && !leaderless ? "follows" : "") || "waits";
}
