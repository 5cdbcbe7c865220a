// The node inspector, which shows the selected node's variables at the current point of the replay.
import "./protocol.css";
import { useEffect, useRef } from "preact/hooks";
import type { SlotValue } from "./protocol";
import type { Recording } from "./recording";
import { inspectedNode, recording, t } from "./state";
import { isIntroduced } from "./terms";
import { describeRole } from "./roles";

const RECENT_SLOTS = 4;

const canInspect = (rec: Recording) => rec.hasProtocolState && isIntroduced("crnd rnd vrnd vval adu");

export function toggleInspector(node: number): void {
  if (canInspect(recording.value!) || recording.value!.data.leaderless)
    inspectedNode.value = inspectedNode.value === node ? null : node;
}

/** The keyboard equivalent of clicking a node. */
export function InspectButtons() {
  const rec = recording.value!;
  if (!canInspect(rec)) return null;
  return (
    <div class="inspect" role="group" aria-label="Node inspector">
      Inspect
      {rec.data.nodes.map((node) => (
        <button
          class={`n${node}`}
          aria-label={`Inspect node ${node}`}
          aria-pressed={inspectedNode.value === node}
          onClick={() => toggleInspector(node)}
        >
          {node}
        </button>
      ))}
    </div>
  );
}

function Variable({ name, value, meaning }: { name: string; value?: number | string; meaning: string }) {
  return (
    <p class="variable">
      <var>{name}</var> <b data-variable={name}>{value === -1 || value === "" ? "none" : (value ?? "?")}</b>{" "}
      <span>{value === undefined ? "not recorded" : meaning}</span>
    </p>
  );
}

function SlotTable({ columns, rows, empty }: { columns: string[]; rows: SlotValue[]; empty: string }) {
  return (
    <table>
      <tr>
        {columns.map((column) => (
          <th>{column}</th>
        ))}
      </tr>
      {rows.map(([slot, rnd, value]) => (
        <tr>
          <td>{slot}</td>
          <td>{rnd}</td>
          <td>{recording.value!.data.values[value] ?? "(withheld)"}</td>
        </tr>
      ))}
      {!rows.length && (
        <tr>
          <td colSpan={3}>{empty}</td>
        </tr>
      )}
    </table>
  );
}

/** Update a real node's sampled votes from its messages, which are recorded more often. */
function mergeLiveVotes(rec: Recording, node: number, now: number, sampled: SlotValue[]): SlotValue[] {
  const adu = rec.adu(node, now),
    votes: SlotValue[] = [];
  for (let slot = adu - RECENT_SLOTS + 1; slot <= adu + RECENT_SLOTS; slot++) {
    const vrnd = Math.max(
      rec.votesFor(node, slot, now).next().value?.rnd ?? -1,
      sampled.find((vote) => vote[0] === slot)?.[1] ?? -1,
    );
    if (vrnd >= 0) votes.push([slot, vrnd, -1]);
  }
  return (votes.length ? votes : sampled).slice(-RECENT_SLOTS);
}

/** Return a node's adu from its reports of progress, unless there is no data for it. */
const getReportedAdu = (rec: Recording, node: number, now: number) =>
  rec.state(node, now).role === "unknown" ? undefined : rec.adu(node, now);

function PaxosVariables({ node }: { node: number }) {
  const rec = recording.value!,
    now = t.value,
    state = rec.protocolState("paxos", node, now),
    votes = state?.votes ?? [],
    isProposing = ["leader", "candidate"].includes(rec.state(node, now).role);
  return (
    <>
      <h3>Proposer</h3>
      <Variable name="crnd" value={state?.crnd} meaning={isProposing ? "its current round" : "it is not proposing"} />
      <h3>Acceptor</h3>
      <Variable name="rnd" value={state?.rnd} meaning="highest round promised" />
      <SlotTable
        columns={["slot", "vrnd", "vval (last vote)"]}
        rows={rec.data.live ? mergeLiveVotes(rec, node, now, votes) : votes}
        empty={state ? "No recent votes" : "No recorded votes"}
      />
      <h3>Learner</h3>
      <Variable
        name="adu"
        value={rec.data.live ? getReportedAdu(rec, node, now) : state?.adu}
        meaning="all decided up to here"
      />
    </>
  );
}

function BackupVariables({ node }: { node: number }) {
  const rec = recording.value!,
    state = rec.protocolState("backup", node, t.value);
  return (
    <>
      <h3>View</h3>
      <Variable name="view" value={state?.view} meaning="latest view it knows" />
      <Variable name="primary" value={state?.members[0]} meaning="orders the commands" />
      <Variable name="backups" value={state?.members.slice(1).join(", ")} meaning="in order of succession" />
      <h3>Log</h3>
      {state && <SlotTable columns={["slot", "view", "command"]} rows={state.entries} empty="No recent entries" />}
      <Variable
        name="adu"
        value={state?.adu ?? getReportedAdu(rec, node, t.value)}
        meaning="all committed up to here"
      />
    </>
  );
}

export function Inspector() {
  const rec = recording.value!,
    node = inspectedNode.value,
    section = useRef<HTMLElement>(null);
  useEffect(() => void section.current?.scrollIntoView({ block: "nearest" }), [node]);
  if (node === null || !rec.hasProtocolState || !rec.data.nodes.includes(node)) return null;
  return (
    <section class="inspector" aria-label={`State of node ${node}`} ref={section}>
      <button class="close" onClick={() => toggleInspector(node)}>
        Close
      </button>
      <h2>
        <span class={`n${node}`}>Node {node}</span> {describeRole(rec, node, t.value)}
      </h2>
      {rec.state(node, t.value).role === "down" && <small>This was its state before it stopped.</small>}
      {rec.data.engine === "multipaxos" ? <PaxosVariables node={node} /> : <BackupVariables node={node} />}
      {rec.data.live && <small>Real nodes withhold values, and sample their state only while a UI is open.</small>}
    </section>
  );
}
