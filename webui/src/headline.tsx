// The sentence at the top of the page, which sums up the cluster at the playback position.
import { StepCounter } from "./events";
import type { Recording } from "./recording";
import { formatClockTime } from "./sequence";
import { recording, t } from "./state";

const formatList = (nodes: number[]) => new Intl.ListFormat("en-GB").format(nodes.map(String));
const formatSubject = (nodes: number[]) =>
  `Node${nodes.length > 1 ? "s" : ""} ${formatList(nodes)} ${nodes.length > 1 ? "are" : "is"}`;

function describeServingNodes(rec: Recording, now: number): string {
  const nodes = rec.data.nodes.filter((node) => rec.state(node, now).role === "leader");
  return nodes.length === rec.data.nodes.length
    ? "Every node serves."
    : `Node${nodes.length > 1 ? "s" : ""} ${formatList(nodes)} serve${nodes.length > 1 ? "" : "s"}.`;
}

/** Describe client activity when no request is slow. */
function describeClientActivity(rec: Recording, now: number): string {
  // In a lesson, the explanations refer to the balance that the player's client was told.
  const reply = rec.data.events.findLast((event) => event.kind === "reply" && event.t <= now),
    balance = reply?.text.match(/the balance is (\d+)/)?.[1];
  if (balance) return `The last reply had a balance of ${balance}.`;
  if (!rec.data.live) return rec.data.calls.length ? "Every client is served." : "";
  if (rec.data.updates)
    return Array.from({ length: rec.data.clients }, (_, client) => rec.isClientActive(client, now)).some(Boolean)
      ? "Every client is served."
      : "";
  const replies = rec.replies.reduce(
    (sum, sample) => sum + (sample.t > now - 1000 && sample.t <= now ? sample.count : 0),
    0,
  );
  return replies
    ? `${replies.toLocaleString("en")} ${replies > 1 ? "replies" : "reply"} per second.`
    : rec.replies.some((sample) => sample.count && Math.abs(sample.t - now) < 10_000)
      ? ""
      : "No client traffic."; // Reply counts can arrive late in a slow browser.
}

const COUNT_WORDS = ["Two", "Three", "Four", "Five", "Six", "Seven", "Eight", "Nine"]; // Spelled out, because a digit would read as a node ID.

/** Summarize the current node and link faults. */
function describeHealth(rec: Recording, now: number): string {
  const { nodes } = rec.data,
    withRole = (role: string) => nodes.filter((node) => rec.state(node, now).role === role);
  const isUnreachable = (node: number) =>
    rec.peers(node, now).length > 0 && rec.peers(node, now).every((peer) => !rec.canReceive(peer, node, now));
  const partitioned = nodes.filter((node) => rec.isPartitioned(node, now)),
    unresponsive = nodes.filter(
      (node) => withRole("paused").includes(node) || (isUnreachable(node) && !partitioned.includes(node)),
    );
  const problems = (
    [
      [withRole("down"), "down"],
      [unresponsive, "unresponsive"],
      [partitioned, "partitioned"],
      [withRole("fenced"), "fenced"],
      [withRole("diverged"), "out of service"],
    ] as const
  )
    .filter(([ids]) => ids.length)
    .map(([ids, status]) => `${formatSubject(ids)} ${status}.`);
  if (problems.length) return problems.join(" ");
  const formatNodes = (ids: number[]) => `node${ids.length > 1 ? "s" : ""} ${formatList(ids)}`;
  for (const node of nodes) {
    const unreachablePeers = rec.peers(node, now).filter((peer) => !rec.canReceive(node, peer, now));
    if (unreachablePeers.length) return `Node ${node} receives nothing from ${formatNodes(unreachablePeers)}.`;
  }
  return withRole("unknown").length ? `There is no data for ${formatNodes(withRole("unknown"))}.` : "All nodes are up.";
}

export function Headline() {
  const rec = recording.value!,
    now = t.value,
    leader = rec.leader(now);
  const thresholdMs = rec.data.held ? 0 : rec.slowThresholdMs; // With manual delivery, every request waits for the player.
  const slowWaits = Array.from({ length: rec.data.clients }, (_, client) => rec.waitTime(client, now)).filter(
    (ms) => ms > thresholdMs,
  );
  if (rec.data.rule)
    return (
      <header>
        <h1>
          <span>Why this rule is needed: </span>
          {rec.data.rule}
        </h1>
        <StepCounter />
      </header>
    );
  const isViolated = rec.data.events.some((event) => event.kind === "violation" && event.t <= now);
  if (isViolated)
    return (
      <header>
        <h1>
          <b class="fault">A safety invariant is violated.</b>
        </h1>
        <p class="clock">
          {Math.round(now - rec.data.start)}
          <small> ms</small>
        </p>
      </header>
    );
  return (
    <header>
      <h1>
        {rec.data.leaderless && leader ? (
          describeServingNodes(rec, now)
        ) : leader ? (
          <>
            Node <b class={`n${leader}`}>{leader}</b> leads.
          </>
        ) : (
          <b class="fault">There is no leader.</b>
        )}{" "}
        <span>
          {describeHealth(rec, now)}{" "}
          {slowWaits.length
            ? `${slowWaits.length === 1 ? "One client waits" : `${COUNT_WORDS[slowWaits.length - 2] ?? slowWaits.length} clients wait`}, ${Math.round(Math.max(...slowWaits))} ms so far.`
            : leader
              ? describeClientActivity(rec, now)
              : ""}
        </span>
      </h1>
      <p class="clock">
        {rec.data.live ? (
          formatClockTime(rec, now, 1000)
        ) : (
          <>
            {Math.round(now - rec.data.start)}
            <small> ms</small>
          </>
        )}
      </p>
    </header>
  );
}
