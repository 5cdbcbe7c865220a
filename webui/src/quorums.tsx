// The quorum panel: promises, votes and acknowledgments as they accumulate, and what they require of the leader.
import "./protocol.css";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { Views } from "./backup_views";
import type { Phase1State } from "./protocol";
import type { Recording } from "./recording";
import { inspectedNode, recording, t } from "./state";
import { Tally } from "./tally";
import { isIntroduced } from "./terms";
import { getViolatedSlot, getViolation } from "./violation";

const formatCount = (count: number, noun: string, quorum: number) =>
  `${count} ${noun}${count === 1 ? "" : "s"}, ${count >= quorum ? "a quorum" : `${quorum} needed`}`;

/** What one promise says about a slot. A vrnd of -1 stands for no vote. */
interface Report {
  acceptor: number;
  vrnd: number;
  value: string;
}

function listReports(rec: Recording, phase1: Phase1State, slot: number): Report[] {
  return Object.entries(phase1.promises).map(([acceptor, votes]) => {
    const [, vrnd, value] = votes.find((vote) => vote[0] === slot) ?? [slot, -1, -1];
    return { acceptor: Number(acceptor), vrnd, value: value < 0 ? "" : `“${rec.data.values[value]}”` };
  });
}

const findHighest = (reports: Report[]) => reports.reduce((a, b) => (b.vrnd > a.vrnd ? b : a));

/** Explain what the reports require of the proposer. It knows nothing else, even where a disabled rule makes them false. */
function explainReports(node: number, phase1: Phase1State, slot: number, reports: Report[]): ComponentChildren {
  if (reports.length < phase1.quorum)
    return phase1.is_done
      ? `Node ${node} ended phase 1 without a quorum, so it can miss a value that is already chosen.`
      : `Node ${node} cannot propose yet: the other acceptors may have chosen a value that it has not seen.`;
  if (slot >= phase1.stop)
    return `No promise reported a vote from slot ${slot} on, so node ${node} may propose any value.`;
  const highest = findHighest(reports);
  if (highest.vrnd < 0)
    return (
      <>
        <b>
          Node {node} must fill slot {slot} with {isIntroduced("no-op") ? "a no-op" : "an empty command"}.
        </b>{" "}
        No promise reported a vote there, and the gap would block later slots.
      </>
    );
  return (
    <>
      <b>
        Node {node} must propose {highest.value || `the value of round ${highest.vrnd}`} in slot {slot}.
      </b>{" "}
      Node {highest.acceptor} voted for it in round {highest.vrnd}, the highest vrnd reported. A quorum may already have
      chosen it, and a chosen value must never change.
    </>
  );
}

/** Point out a vote in an earlier round that the slot table shows and the acceptor's promise does not. */
function UnreportedVote({ report, slot, crnd }: { report: Report; slot: number; crnd: number }) {
  const rec = recording.value!;
  if (!rec.data.proposals) return null;
  const vote = [...rec.votesFor(report.acceptor, slot, t.value)].find(({ rnd }) => report.vrnd < rnd && rnd < crnd);
  return vote ? <span class="fault">, but has voted in round {vote.rnd}</span> : null;
}

/** The votes that the promises report for one slot, and the value that the proposer must therefore pick. */
function ReportedVotes({ node, phase1 }: { node: number; phase1: Phase1State }) {
  const rec = recording.value!;
  const [pickedSlot, pickSlot] = useState<number>();
  const sampled = Array.from({ length: phase1.sampled_stop - phase1.first }, (_, i) => phase1.first + i);
  const slots = [...new Set([...sampled, rec.data.slot ?? phase1.first])].sort((a, b) => a - b);
  const slot = slots.find((other) => other === pickedSlot) ?? rec.data.slot ?? phase1.first;
  const reports = listReports(rec, phase1, slot);
  const highest = reports.length >= phase1.quorum ? findHighest(reports) : undefined;
  let omission = "";
  if (slot < phase1.first)
    omission = `Node ${node} had decided slot ${slot}, so the promises start at slot ${phase1.first}.`;
  else if (slot >= phase1.sampled_stop && slot < phase1.stop)
    omission = `The reports for slot ${slot} are not recorded.`;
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
      {!omission && (
        <ol>
          {reports.map((report) => (
            <li>
              <b class={`n${report.acceptor}`}>Node {report.acceptor}</b> reported{" "}
              {report.vrnd < 0 ? (
                "no vote"
              ) : (
                <span class={report.vrnd === highest?.vrnd ? "highest" : ""}>
                  vrnd {report.vrnd}
                  {report.value && `, vval ${report.value}`}
                </span>
              )}
              <UnreportedVote report={report} slot={slot} crnd={phase1.crnd} />
            </li>
          ))}
        </ol>
      )}
      <p class="conclusion">{omission || explainReports(node, phase1, slot, reports)}</p>
    </div>
  );
}

/** A leader or candidate. Its round is -1 if it is not recorded. */
interface Proposer {
  node: number;
  rnd: number;
  isLeader: boolean;
}

/** The votes for the slot of the violation, else for the leader's first undecided slot, else for its last decided one. */
function Phase2({ proposer: { node, rnd, isLeader } }: { proposer: Proposer }) {
  const rec = recording.value!;
  const now = t.value;
  const { nodes } = rec.data;
  const state = rec.protocolState("paxos", node, now);
  const quorum = state?.quorum ?? rec.data.quorum;
  const adu = Math.max(rec.adu(node, now), state?.adu ?? -1);
  const votersFor = (slot: number) =>
    nodes.filter((voter) => [...rec.votesFor(voter, slot, now)].some((vote) => vote.rnd === rnd));
  const violatedSlot = getViolatedSlot(rec);
  const slot = violatedSlot ?? (votersFor(adu + 1).length ? adu + 1 : adu);
  const voters = votersFor(slot);
  if (!voters.length && !(isLeader && violatedSlot !== undefined)) return null;
  let outcome = formatCount(voters.length, "vote", quorum);
  if (slot > adu) {
    if (voters.length >= quorum) outcome += `: chosen, but node ${node} does not know yet`;
  } else if (voters.length >= quorum || violatedSlot === undefined) outcome = "decided";
  else outcome += `; node ${node} treats the slot as decided`;
  return (
    <Tally title={`Phase 2, slot ${slot}`} nodes={nodes} counted={voters}>
      {outcome}
    </Tally>
  );
}

/** Return the round in which a leader or candidate proposes, or -1 if it is not recorded. */
function findOwnRound(rec: Recording, node: number, now: number): number {
  const state = rec.state(node, now);
  const sample = rec.protocolState("paxos", node, now);
  if (state.rnd >= 0 && rec.proposer(state.rnd) === node) return Math.max(state.rnd, sample?.crnd ?? -1);
  // A real node is sampled only when it sends, so its latest sample may still hold the round of an earlier attempt.
  const earlier = rec.protocolState("paxos", node, state.t);
  return sample && sample.crnd === sample.rnd && sample.crnd !== earlier?.crnd ? sample.crnd : -1;
}

/** Return the inspected proposer, else one whose round the violation names, else the one with the highest round. */
function chooseProposer(rec: Recording, now: number): Proposer | undefined {
  const proposers = rec.data.nodes
    .map((node) => ({ node, role: rec.state(node, now).role }))
    .filter(({ role }) => role === "leader" || role === "candidate")
    .map(({ node, role }) => ({ node, rnd: findOwnRound(rec, node, now), isLeader: role === "leader" }))
    .sort((a, b) => b.rnd - a.rnd);
  return (
    proposers.find(({ node }) => node === inspectedNode.value) ??
    proposers.find(({ rnd }) => getViolation(rec).rounds.includes(rnd)) ??
    proposers[0]
  );
}

function PaxosQuorums() {
  const rec = recording.value!;
  const now = t.value;
  const proposer = chooseProposer(rec, now);
  if (!proposer) {
    const unknown = rec.data.nodes.filter((node) => rec.state(node, now).role === "unknown");
    return unknown.length ? (
      <p>
        No proposer is known, but there is no data for node{unknown.length > 1 && "s"} {unknown.join(", ")}.
      </p>
    ) : (
      <p>No proposer is active. The next one needs promises from a quorum.</p>
    );
  }
  const { node, rnd, isLeader } = proposer;
  if (rnd < 0)
    return (
      <p>
        Node {node} {isLeader ? "leads" : "is a candidate"}. Its round and its promises are not recorded at this time.
      </p>
    );
  const phase1 = rec.protocolState("phase1", node, now);
  const promised = Object.keys(phase1?.promises ?? {}).map(Number);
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
            : `Node ${node} ${isLeader ? "leads" : "runs phase 1"} in round ${rnd}. No promises are recorded for it.`}
        </p>
      )}
      <Phase2 proposer={proposer} />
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
