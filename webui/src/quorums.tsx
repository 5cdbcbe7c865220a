// The quorum panel: promises, votes and acknowledgments as they accumulate, and what they require of the leader.
import "./protocol.css";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { BackupState, Phase1State } from "./protocol";
import { inspectedNode, recording, t } from "./state";
import { isIntroduced } from "./terms";

/** One circle per node, filled if the node is counted. */
function Tally(props: { title: string; nodes: number[]; counted: number[]; children: ComponentChildren }) {
  return (
    <p class="tally">
      <b>{props.title}</b>
      <span role="img" aria-label={`Counted nodes: ${props.counted.join(", ") || "none"}`}>
        {props.nodes.map((node) => (
          <i class={props.counted.includes(node) ? `counted n${node}` : ""} data-node={node} />
        ))}
      </span>
      <span>{props.children}</span>
    </p>
  );
}

const formatCount = (count: number, noun: string, quorum: number) =>
  `${count} ${noun}${count === 1 ? "" : "s"}, ${count >= quorum ? "a quorum" : `${quorum} needed`}`;

/** The votes that the promises report for one slot, and the value that the proposer must therefore pick. */
function ReportedVotes({ node, phase1 }: { node: number; phase1: Phase1State }) {
  const { data } = recording.value!,
    [pickedSlot, pickSlot] = useState(data.slot),
    slots = Array.from({ length: phase1.sampled_stop - phase1.first }, (_, i) => phase1.first + i);
  const reportsFor = (slot: number) =>
    Object.entries(phase1.promises).map(([acceptor, votes]) => {
      const [, vrnd, value] = votes.find((vote) => vote[0] === slot) ?? [slot, -1, -1];
      return { acceptor, vrnd, value: value < 0 ? "" : `“${data.values[value]}”` };
    });
  const slot = slots.find((other) => other === pickedSlot) ?? phase1.first,
    reports = reportsFor(slot),
    highest = reports.reduce((a, b) => (b.vrnd > a.vrnd ? b : a)),
    hasQuorum = reports.length >= phase1.quorum;
  let conclusion: ComponentChildren;
  if (!hasQuorum)
    conclusion = phase1.is_done
      ? `Node ${node} ended phase 1 without a quorum, so it can miss a value that is already chosen.`
      : `Node ${node} cannot propose yet: the other acceptors may have chosen a value that it has not seen.`;
  else if (!slots.length)
    conclusion = `No promise reported a vote from slot ${slot} on, so node ${node} may propose any value.`;
  else if (highest.vrnd < 0)
    conclusion = (
      <>
        <b>
          Node {node} must fill slot {slot} with {isIntroduced("no-op") ? "a no-op" : "an empty command"}.
        </b>{" "}
        No acceptor in this quorum voted there, so no value was chosen, and the gap would block later slots.
      </>
    );
  else
    conclusion = (
      <>
        <b>
          Node {node} must propose {highest.value || `the value of round ${highest.vrnd}`} in slot {slot}.
        </b>{" "}
        Node {highest.acceptor} voted for it in round {highest.vrnd}, the highest vrnd reported. A quorum may already
        have chosen it, and a chosen value must never change.
      </>
    );
  return (
    <div class="reports">
      {slots.length > 1 && (
        <select
          aria-label="Slot reported in phase 1"
          value={slot}
          onChange={(event) => pickSlot(Number(event.currentTarget.value))}
        >
          {slots.map((other) => (
            <option value={other}>slot {other}</option>
          ))}
          {phase1.stop > phase1.sampled_stop && <option disabled>{phase1.stop - phase1.sampled_stop} more</option>}
        </select>
      )}
      <ol>
        {reports.map(({ acceptor, vrnd, value }) => (
          <li>
            <b class={`n${acceptor}`}>Node {acceptor}</b> reported{" "}
            {vrnd < 0 ? (
              "no vote"
            ) : (
              <span class={hasQuorum && vrnd === highest.vrnd ? "highest" : ""}>
                vrnd {vrnd}
                {value && `, vval ${value}`}
              </span>
            )}
          </li>
        ))}
      </ol>
      <p class="conclusion">{conclusion}</p>
    </div>
  );
}

/** The votes for the leader's first undecided slot, or for its last decided one if it is idle. */
function Phase2({ node, rnd }: { node: number; rnd: number }) {
  const rec = recording.value!,
    now = t.value,
    { nodes } = rec.data,
    state = rec.protocolState("paxos", node, now),
    quorum = state?.quorum ?? rec.data.quorum,
    adu = Math.max(rec.adu(node, now), state?.adu ?? -1);
  const votersFor = (slot: number) =>
    nodes.filter((voter) => [...rec.votesFor(voter, slot, now)].some((vote) => vote.rnd === rnd));
  const slot = votersFor(adu + 1).length ? adu + 1 : adu,
    voters = votersFor(slot);
  if (!voters.length) return null;
  return (
    <Tally title={`Phase 2, slot ${slot}`} nodes={nodes} counted={voters}>
      {slot <= adu ? "decided" : formatCount(voters.length, "vote", quorum)}
      {slot > adu && voters.length >= quorum && `: chosen, but node ${node} does not know yet`}
    </Tally>
  );
}

/** Both phases of the inspected proposer, or else of the one with the highest round. */
function PaxosQuorums() {
  const rec = recording.value!,
    now = t.value;
  const proposers = rec.data.nodes
    .flatMap((node) => {
      const { role, rnd: shownRnd } = rec.state(node, now),
        rnd = Math.max(shownRnd, rec.protocolState("paxos", node, now)?.rnd ?? -1);
      return role === "leader" || (role === "candidate" && rec.proposer(rnd) === node) ? [{ node, rnd }] : [];
    })
    .sort((a, b) => b.rnd - a.rnd);
  const proposer = proposers.find(({ node }) => node === inspectedNode.value) ?? proposers[0];
  if (!proposer) return <p>No proposer is active. The next one needs promises from a quorum.</p>;
  const { node, rnd } = proposer,
    phase1 = rec.protocolState("phase1", node, now),
    promised = Object.keys(phase1?.promises ?? {}).map(Number);
  return (
    <>
      {phase1?.crnd === rnd ? (
        <>
          <Tally title={`Phase 1, round ${rnd}`} nodes={rec.data.nodes} counted={promised}>
            node {node} has {formatCount(promised.length, "promise", phase1.quorum)}
          </Tally>
          <ReportedVotes key={rnd} node={node} phase1={phase1} />
        </>
      ) : (
        <p>
          {rnd === node
            ? `Round ${rnd} is the first of its epoch. Nobody can have voted before it, so it needs no phase 1.`
            : `No promises are recorded for round ${rnd}.`}
        </p>
      )}
      <Phase2 node={node} rnd={rnd} />
    </>
  );
}

function Acknowledgments({ primary: { adu, entries, acked } }: { primary: BackupState }) {
  const slot = entries.some((entry) => entry[0] > adu) ? adu + 1 : adu,
    required = Object.keys(acked).map(Number),
    counted = required.filter((node) => slot <= adu || acked[node]! >= slot);
  if (slot < 0) return null;
  return (
    <Tally title={`Slot ${slot}`} nodes={required} counted={counted}>
      {slot <= adu ? "committed" : `${counted.length} of ${required.length} acknowledgments; a commit needs all`}
    </Tally>
  );
}

/** Each view that a running node considers current, newest first. */
function Views() {
  const rec = recording.value!,
    views = new Map<string, { state: BackupState; nodes: number[] }>();
  for (const node of rec.data.nodes) {
    const state = rec.protocolState("backup", node, t.value);
    if (!state || ["down", "diverged"].includes(rec.state(node, t.value).role)) continue;
    const key = `${state.view} ${state.members}`,
      view = views.get(key) ?? views.set(key, { state, nodes: [] }).get(key)!;
    view.nodes.push(node);
    if (state.role === "primary") view.state = state;
  }
  if (!views.size) return <p>No views are recorded at this time.</p>;
  const sorted = [...views.values()].sort((a, b) => b.state.view - a.state.view);
  return (
    <>
      {sorted.map(({ state, nodes }) => (
        <div class="view">
          <p>
            <b>View {state.view}:</b> <b class={`n${state.members[0]}`}>primary {state.members[0]}</b>, backups{" "}
            {state.members.slice(1).join(", ") || "none"}. Current on node{nodes.length > 1 && "s"} {nodes.join(", ")}.
          </p>
          {state.role === "primary" && <Acknowledgments primary={state} />}
        </div>
      ))}
      {sorted.filter(({ state }) => state.role === "primary").length > 1 && (
        <p class="fault">More than one node acts as primary.</p>
      )}
    </>
  );
}

export function Quorums() {
  const rec = recording.value!;
  if (!rec.hasProtocolState || !isIntroduced("phase 1")) return null;
  const isPaxos = rec.data.engine === "multipaxos";
  return (
    <section class="quorums" aria-label={isPaxos ? "Quorums" : "Views"}>
      {isPaxos ? <PaxosQuorums /> : <Views />}
    </section>
  );
}
