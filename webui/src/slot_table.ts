// The slot table, which replaces the log in counterexamples and in lessons with manual delivery. It has one column for
// each proposal, with the value in the row of each node that voted for it.
import { palette } from "./colors";
import { drawNodeNames } from "./log";
import type { Recording } from "./recording";
import { getViolation } from "./violation";

const FONT = "'Inter Variable', system-ui, sans-serif";

interface Column {
  slot: number;
  rnd: number;
  value: string;
  voters: number[];
  /** Whether a quorum has voted for it, or in primary-backup, whether all members of its view have stored it. */
  isComplete: boolean;
}

const isBackup = (recording: Recording) => recording.data.engine === "primary-backup";
const nameRound = (recording: Recording) => (isBackup(recording) ? "view" : "round");
const nameCompletion = (recording: Recording) => (isBackup(recording) ? "replicated" : "chosen");

function makeColumn(recording: Recording, t: number, [slot, rnd, value]: [number, number, string]): Column {
  const votes = recording.data.nodes.flatMap((node) => {
    const vote = [...recording.votesFor(node, slot, t)].find((other) => other.rnd === rnd);
    return vote ? [{ node, votedAt: vote.t }] : [];
  });
  const voters = votes.map(({ node }) => node);
  // The members can change, so the quorum or view that counts is the one that a voter had when it voted.
  const isComplete = votes.some(({ node, votedAt }) => {
    if (!isBackup(recording))
      return voters.length >= (recording.protocolState("paxos", node, votedAt)?.quorum ?? recording.data.quorum);
    const state = recording.protocolState("backup", node, votedAt);
    return state?.view === rnd && state.members.every((member) => voters.includes(member));
  });
  return { slot, rnd, value, voters, isComplete };
}

/** Return the proposals in the slots of the violation, or in all slots, in order. */
function listColumns(recording: Recording, t: number): Column[] {
  const { slot, proposals = [], rule } = recording.data;
  return proposals
    .filter(([proposalSlot]) => rule || slot === undefined || proposalSlot === slot)
    .sort((a, b) => a[0] - b[0] || a[1] - b[1])
    .map((proposal) => makeColumn(recording, t, proposal));
}

/** Return the columns that fit: those of the violation's rounds, then each violated slot's last, then the latest. */
function selectColumns(recording: Recording, columns: Column[], capacity: number): Column[] {
  const { rounds, slots } = getViolation(recording);
  const isLastOfSlot = (column: Column) => columns.findLast(({ slot }) => slot === column.slot) === column;
  const rank = (column: Column) => (rounds.includes(column.rnd) ? 2 : slots.length && isLastOfSlot(column) ? 1 : 0);
  const selected = columns.toSorted((a, b) => rank(a) - rank(b)).slice(-capacity);
  return columns.filter((column) => selected.includes(column));
}

/** Return the proposal that violates agreement, once the violation has happened. */
function findConflict(recording: Recording, t: number, columns: Column[]): Column | undefined {
  const last = recording.data.events.at(-1);
  if (last?.kind !== "violation" || t < last.t) return undefined;
  if (!recording.data.rule) return columns.at(-1); // A game ends with the proposal that wins it.
  const [chosen, conflicting] = getViolation(recording).rounds.map((rnd) => columns.find((other) => other.rnd === rnd));
  return chosen?.isComplete && chosen.value !== conflicting?.value ? conflicting : undefined;
}

/** Describe each column in a sentence, for screen readers. */
export const describeSlotTable = (recording: Recording, t: number) =>
  listColumns(recording, t).map(
    ({ slot, rnd, value, voters, isComplete }) =>
      `Slot ${slot}, ${nameRound(recording)} ${rnd}, “${value}”. Voters: ${voters.join(", ") || "none"}.` +
      (isComplete ? ` It is ${nameCompletion(recording)}.` : ""),
  );

export function drawSlotTable(
  ctx: CanvasRenderingContext2D,
  recording: Recording,
  t: number,
  w: number,
  h: number,
): void {
  const colors = palette();
  const { nodes } = recording.data;
  ctx.clearRect(0, 0, w, h);
  const left = 76;
  const rows = (h - 22) / nodes.length;
  const visible = selectColumns(recording, listColumns(recording, t), Math.max(2, Math.floor((w - left) / 175)));
  // An empty column stands in until the first proposal.
  if (!visible.length)
    visible.push({ slot: recording.data.slot ?? 0, rnd: -1, value: "", voters: [], isComplete: false });
  const conflict = findConflict(recording, t, visible);
  const width = Math.min(280, (w - left) / Math.max(visible.length, 2) - 10);
  ctx.textBaseline = "middle";
  visible.forEach((column, i) => {
    const { slot, rnd, value, voters, isComplete } = column;
    const x = left + i * (width + 10);
    const proposer = recording.proposer(rnd);
    ctx.font = `500 12px ${FONT}`;
    ctx.textAlign = "left";
    ctx.fillStyle = colors.mutedText;
    const round = width > 160 ? `${nameRound(recording)} ${rnd}` : rnd;
    ctx.fillText(rnd < 0 ? `slot ${slot}` : `slot ${slot}, ${round}`, x, 8);
    if (isComplete) {
      ctx.textAlign = "right";
      ctx.fillStyle = colors.text;
      ctx.fillText(nameCompletion(recording), x + width, 8);
    }
    nodes.forEach((node, row) => {
      const y = 20 + row * rows + 3;
      const height = rows - 6;
      const voted = voters.includes(node);
      const isConflict = column === conflict && !voted && node === proposer;
      const color = isConflict ? colors.fault : (isComplete ? colors.nodeText : colors.nodes)[proposer]!; // A solid background needs more contrast for its text.
      ctx.beginPath();
      ctx.roundRect(x + 0.5, y + 0.5, width - 1, height - 1, 6);
      if (!voted && !isConflict) {
        ctx.strokeStyle = colors.line;
        ctx.lineWidth = 1;
        ctx.stroke();
        return;
      }
      if (!isConflict) {
        ctx.fillStyle = color;
        ctx.globalAlpha = isComplete ? 1 : 0.18;
        ctx.fill();
        ctx.globalAlpha = 1;
      }
      ctx.strokeStyle = color;
      ctx.lineWidth = isConflict ? 1.5 : 1.25;
      ctx.setLineDash(isConflict ? [4, 4] : []);
      ctx.stroke();
      ctx.setLineDash([]);
      ctx.fillStyle = isConflict ? colors.fault : isComplete ? colors.card : colors.text;
      ctx.textAlign = "left";
      ctx.font = `${isConflict ? 600 : 500} 13px ${FONT}`;
      ctx.fillText(value, x + 10, y + height / 2 + 1, width - 20);
    });
  });
  drawNodeNames(ctx, recording, t, rows);
}
