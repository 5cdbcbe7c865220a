// The explanation of an instance's path, with the replies that its command leader counted.
import { recording } from "../state";
import { COMMITTED, STATUSES, getPath, type Instance } from "./model";
import { nameDeps } from "./names";

const formatList = (items: unknown[]) => new Intl.ListFormat("en-GB").format(items.map(String));
const formatNodes = (nodes: number[]) => `node${nodes.length > 1 ? "s" : ""} ${formatList(nodes)}`;

function isUnchanged({ proposal }: Instance, node: number): boolean {
  const [deps, seq] = proposal!.replies[node]!;
  return seq === proposal!.seq && !nameDeps(deps, proposal!.deps).length;
}

/** Explain why a peer changed the proposed attributes. */
function explainReply({ proposal, minimumDeps }: Instance, node: number): string {
  const [deps, seq] = proposal!.replies[node]!,
    added = nameDeps(deps, proposal!.deps),
    interfering = nameDeps(deps, minimumDeps.get(node)).filter((name) => added.includes(name));
  if (interfering.length)
    return `Node ${node} had already seen ${formatList(interfering)}, which ${interfering.length > 1 ? "interfere" : "interferes"} with this command.`;
  if (added.length) return `Node ${node} added ${formatList(added)}, which all nodes had already executed.`;
  return `Node ${node} raised seq to ${seq}, above that of an interfering command.`;
}

function explainPath(instance: Instance): string {
  const { proposal, state, ballot } = instance;
  if (ballot)
    return (
      `Node ${recording.value!.proposer(ballot)} saw no commit in time, so it started recovery in ballot ${ballot}. ` +
      (state.is_noop
        ? "It concluded that the command had not committed, so a no-op replaces it."
        : "Recovery never uses the fast path.")
    );
  if (!proposal || (proposal.step === "wait" && state.status >= COMMITTED))
    return state.status < COMMITTED
      ? "No replies have been recorded yet."
      : "Its PreAccept phase is not available in this recording.";
  const { step, awaited, fast_quorum: quorum } = proposal,
    replied = Object.keys(proposal.replies).map(Number),
    changed = replied.filter((node) => !isUnchanged(instance, node)),
    matching = 1 + replied.length - changed.length;
  const count = `The fast path needs ${quorum} votes for the unchanged proposal`;
  if (step === "wait") return `${count} and has ${matching} so far.`;
  if (step === "fast" && matching < quorum) return `${count}, but the injected bug let it commit with ${matching}.`;
  if (step === "fast") return `${count} and got ${matching}, so one round trip is enough.`;
  const reasons = changed.map((node) => explainReply(instance, node)),
    responsive = 1 + replied.length + awaited.length;
  if (responsive < quorum) reasons.unshift(`Only ${responsive} nodes were responsive.`);
  else if (matching + awaited.length >= quorum) reasons.unshift(`The PreAccept to ${formatNodes(awaited)} timed out.`);
  return `${reasons.join(" ")} ${count} but got ${matching}, so an Accept round follows.`;
}

/** Table cells for `deps` and `seq`, with the differences from the proposal highlighted. */
function Attributes({ instance, deps, seq }: { instance: Instance; deps: number[]; seq: number }) {
  const base = instance.proposal ?? { deps, seq },
    names = nameDeps(deps),
    added = nameDeps(deps, base.deps);
  return (
    <>
      <td>{names.length ? names.map((name) => <>{added.includes(name) ? <mark>{name}</mark> : name} </>) : "none"}</td>
      <td>{seq > base.seq ? <mark>{seq}</mark> : seq}</td>
    </>
  );
}

function Votes({ instance }: { instance: Instance }) {
  const proposal = instance.proposal!,
    { leader } = instance.state,
    silent = proposal.recipients.filter((node) => !proposal.replies[node]),
    skipped = recording.value!.data.nodes.filter((node) => node !== leader && !proposal.recipients.includes(node));
  const notes = [
    silent.length && `No reply ${proposal.step === "wait" ? "yet" : "counted"}: ${formatNodes(silent)}.`,
    skipped.length && `Not asked: ${formatNodes(skipped)}.`,
  ].filter(Boolean);
  return (
    <>
      <tr>
        <th>
          <b class={`n${leader}`}>node {leader}</b> proposed
        </th>
        <Attributes instance={instance} deps={proposal.deps} seq={proposal.seq} />
      </tr>
      {Object.entries(proposal.replies).map(([node, [deps, seq]]) => (
        <tr>
          <th>
            <b class={`n${node}`}>node {node}</b> {isUnchanged(instance, Number(node)) ? "agreed" : "changed it"}
          </th>
          <Attributes instance={instance} deps={deps} seq={seq} />
        </tr>
      ))}
      {!!notes.length && (
        <tr>
          <td class="note" colSpan={3}>
            {notes.join(" ")}
          </td>
        </tr>
      )}
    </>
  );
}

export function PathDetails({ instance }: { instance: Instance }) {
  const { name, state, proposal } = instance,
    path = getPath(instance);
  return (
    <div class="path">
      <h2>
        <b class={`n${state.leader}`}>{name}</b>{" "}
        {path === "recovery" ? "needed recovery" : path ? `took the ${path} path` : `is ${STATUSES[state.status]}`}{" "}
        <small>{state.command}</small>
      </h2>
      <p>{explainPath(instance)}</p>
      <table>
        <tbody>
          <tr class="note">
            <th>{proposal && "PreAccept votes"}</th>
            <th>deps (latest per row)</th>
            <th>seq</th>
          </tr>
          {proposal && <Votes instance={instance} />}
          {state.status >= COMMITTED && (
            <tr class="outcome">
              <th>committed{path === "slow" && " (union)"}</th>
              <Attributes instance={instance} deps={state.deps} seq={state.seq} />
            </tr>
          )}
        </tbody>
      </table>
    </div>
  );
}
