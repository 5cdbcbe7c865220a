// The sentence at the top of the page, which sums up the cluster at the playback position.
import { StepCounter } from "./events";
import { PROBLEMS, findLeader, getCondition, isQuorumLost, listMembers } from "./health";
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

const formatNodes = (nodes: number[]) => `node${nodes.length > 1 ? "s" : ""} ${formatList(nodes)}`;

/** Name the first broken link between nodes that are otherwise up, if there is one. */
function describeBrokenLink(rec: Recording, now: number, healthy: number[]): string {
  for (const node of healthy) {
    const unheard = healthy.filter((peer) => !rec.canReceive(node, peer, now));
    if (unheard.length) return `Node ${node} receives nothing from ${formatNodes(unheard)}.`;
  }
  return "";
}

/** Summarize the current node and link faults. */
function describeHealth(rec: Recording, now: number): string {
  const nodes = listMembers(rec, now);
  const byCondition = Object.groupBy(nodes, (node) => getCondition(rec, node, now));
  const sentences = PROBLEMS.filter((problem) => byCondition[problem]).map(
    (problem) => `${formatSubject(byCondition[problem]!)} ${problem}.`,
  );
  const brokenLink = describeBrokenLink(rec, now, byCondition.up ?? []);
  if (brokenLink) sentences.push(brokenLink);
  if (byCondition.unknown) sentences.push(`There is no data for ${formatNodes(byCondition.unknown)}.`);
  if (!sentences.length) sentences.push("All nodes are up.");
  if (nodes.join() !== rec.data.nodes.join()) sentences.push(`The members are ${formatNodes(nodes)}.`);
  const outdated = nodes.filter((node) => rec.outdatedNodes.has(node));
  if (outdated.length) sentences.push(`${formatSubject(outdated)} too old to report links and message faults.`);
  const faulty = nodes.filter((node) => !["", "partition"].includes(rec.fault(node, now)));
  if (faulty.length) sentences.push(`Message faults are set on ${formatNodes(faulty)}.`);
  return sentences.join(" ");
}

/** Say which nodes serve clients, or why none does. */
function Leadership({ rec, now }: { rec: Recording; now: number }) {
  const { nodes, leaderless } = rec.data;
  const leader = findLeader(rec, now);
  const hasQuorum = !isQuorumLost(rec, now);
  // A leader that has lost its quorum needs a timeout to notice, and in no-partitions mode it keeps serving.
  if (leader && !leaderless)
    return (
      <>
        Node <b class={`n${leader}`}>{leader}</b> leads{hasQuorum || <b class="fault"> without a quorum</b>}.
      </>
    );
  if (!hasQuorum) return <b class="fault">There is no quorum.</b>;
  if (leader) return <>{describeServingNodes(rec, now)}</>;
  if (nodes.some((node) => rec.state(node, now).role === "unknown"))
    return <>{leaderless ? "No node is known to serve." : "No leader is known."}</>;
  return <b class="fault">{leaderless ? "No node serves." : "There is no leader."}</b>;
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
        <Leadership rec={rec} now={now} />{" "}
        <span>
          {describeHealth(rec, now)}{" "}
          {slowWaits.length
            ? `${slowWaits.length === 1 ? "One client waits" : `${COUNT_WORDS[slowWaits.length - 2] ?? slowWaits.length} clients wait`}, ${Math.round(Math.max(...slowWaits))} ms so far.`
            : leader && !isQuorumLost(rec, now)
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
