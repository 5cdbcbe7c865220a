// The quorum panel of primary-backup: the views that the nodes are in, and the acknowledgments of each primary.
import type { BackupState } from "./protocol";
import { isUnavailable, type Recording } from "./recording";
import { recording, t } from "./state";
import { Tally } from "./tally";
import { getViolatedSlot } from "./violation";

interface View {
  /** The primary's state if it is in this view, and otherwise that of any node in it. */
  state: BackupState;
  nodes: number[];
}

const identify = ({ view, members }: BackupState) => `${view} ${members}`;

/** The acknowledgments that the primary has for its first uncommitted slot, or for its last one if it is idle. */
function Acknowledgments({ primary: { adu, entries, acked, start = 0 } }: { primary: BackupState }) {
  const slot = getViolatedSlot(recording.value!) ?? (entries.some((entry) => entry[0] > adu) ? adu + 1 : adu);
  if (slot < 0) return null;
  if (slot < start)
    return (
      <p class="tally">
        <b>Slot {slot}</b> committed in an earlier view
      </p>
    );
  const required = Object.keys(acked).map(Number);
  const counted = required.filter((node) => acked[node]! >= slot);
  const count = `${counted.length} of ${required.length} acknowledgments`;
  const committed = counted.length === required.length ? "committed" : `committed, with ${count}`;
  return (
    <Tally title={`Slot ${slot}`} nodes={required} counted={counted}>
      {slot <= adu ? committed : `${count}; a commit needs all`}
    </Tally>
  );
}

/** Return each view that a running node considers current, newest first. */
function listViews(rec: Recording, now: number): View[] {
  const views = new Map<string, View>();
  for (const node of rec.data.nodes) {
    const state = rec.protocolState("backup", node, now);
    if (!state || ["down", "diverged"].includes(rec.state(node, now).role)) continue;
    const view = views.get(identify(state)) ?? { state, nodes: [] };
    views.set(identify(state), view);
    view.nodes.push(node);
    if (state.role === "primary") view.state = state;
  }
  return [...views.values()].sort((a, b) => b.state.view - a.state.view);
}

/**
 * Return whether a view has a running primary, and none of the nodes whose acknowledgments it needs has left it.
 *
 * A paused or partitioned primary may not know that it has been replaced. That is no split brain, because its successor
 * is one of its own backups, which no longer acknowledges its updates.
 */
function canCommit(rec: Recording, now: number, { state }: View): boolean {
  if (state.role !== "primary" || isUnavailable(rec.state(state.members[0]!, now).role)) return false;
  return Object.keys(state.acked).every((node) => {
    const other = rec.protocolState("backup", Number(node), now);
    return other && (other.view < state.view || identify(other) === identify(state));
  });
}

export function Views() {
  const rec = recording.value!;
  const now = t.value;
  const views = listViews(rec, now);
  if (!views.length) return <p>No views are recorded at this time.</p>;
  return (
    <>
      {views.map(({ state, nodes }) => (
        <div class="view">
          <p>
            <b>View {state.view}:</b> <b class={`n${state.members[0]}`}>primary {state.members[0]}</b>, backups{" "}
            {state.members.slice(1).join(", ") || "none"}. Current on node{nodes.length > 1 && "s"} {nodes.join(", ")}.
          </p>
          {state.role === "primary" && <Acknowledgments primary={state} />}
        </div>
      ))}
      {views.filter((view) => canCommit(rec, now, view)).length > 1 && (
        <p class="fault">More than one node acts as primary.</p>
      )}
    </>
  );
}
