// The log view. A slot is empty, accepted (pale) or decided (solid), in the color of its proposer.
import type { Recording } from "./recording";
import { palette } from "./colors";

const FONT = "'Inter Variable', system-ui, sans-serif";

/** Return a node's last decided slot. A node that is down reports none, so its log stays as it was at the crash. */
function getLastDecided(recording: Recording, node: number, t: number): number {
  const state = recording.state(node, t);
  return Math.max(recording.adu(node, t), state.role === "down" ? recording.adu(node, state.t - 0.001) : -1);
}

export function drawLog(ctx: CanvasRenderingContext2D, recording: Recording, t: number, w: number, h: number): void {
  const colors = palette(),
    { nodes } = recording.data;
  t = recording.gaps.find((gap) => gap.t < t && t < gap.to)?.t ?? t; // Hold all logs at the start of a sampling gap.
  ctx.clearRect(0, 0, w, h);
  const left = 76,
    size = 17,
    gap = 4,
    capacity = Math.floor((w - left) / (size + gap)),
    rows = (h - 22) / nodes.length;
  // Scroll by a moving average, which is smooth and depends only on t.
  let top = 0;
  for (let i = 0; i < 12; i++) top += Math.max(...nodes.map((node) => getLastDecided(recording, node, t - i * 3))) / 12;
  const start = Math.max(0, top - capacity + 9),
    first = Math.floor(start),
    shift = (start - first) * (size + gap);
  ctx.save();
  ctx.beginPath();
  ctx.rect(left - 2, 0, w - left + 2, h);
  ctx.clip();
  const states = nodes.map((node) => recording.state(node, t)),
    adus = nodes.map((node) => getLastDecided(recording, node, t));
  for (let i = 0; i <= capacity + 1; i++) {
    const slot = first + i,
      x = left + i * (size + gap) - shift,
      decided = recording.decidedIn(slot, t);
    if (slot % 10 === 0 && x >= left - 2 && x + 7 * `${slot}`.length < w) {
      ctx.fillStyle = colors.mutedText;
      ctx.font = `400 11px ${FONT}`;
      ctx.textAlign = "left";
      ctx.textBaseline = "alphabetic";
      ctx.fillText(`${slot}`, x, 11);
    }
    nodes.forEach((node, row) => {
      if (recording.lacksProgress(node, t)) return; // Its messages show votes, but not which slots it had decided.
      const y = 20 + row * rows + (rows - size) / 2,
        state = states[row]!,
        rnd = state.role === "fenced" ? -1 : (recording.votesFor(node, slot, t).next().value?.rnd ?? -1);
      const isDecided = slot <= adus[row]!;
      ctx.beginPath();
      ctx.roundRect(x + 0.5, y + 0.5, size - 1, size - 1, 4);
      const isOwnView = recording.data.engine === "primary-backup" && rnd >= 0; // Logs differ in a split brain.
      const proposer = recording.proposer(
        !isDecided || isOwnView ? rnd : decided < 0 && recording.gaps.length ? state.rnd : decided,
      ); // Downsampling omits most votes.
      if (isDecided || rnd >= 0) {
        ctx.fillStyle = colors.nodes[proposer]!;
        ctx.globalAlpha = isDecided ? 1 : 0.2;
        ctx.fill();
        ctx.globalAlpha = 1;
        if (!isDecided) {
          ctx.strokeStyle = colors.nodes[proposer]!;
          ctx.lineWidth = 1.25;
          ctx.stroke();
        }
      } else {
        ctx.strokeStyle = colors.line;
        ctx.lineWidth = 1;
        ctx.stroke();
      }
    });
  }
  ctx.restore();
  drawNodeNames(ctx, recording, t, rows);
  ctx.fillStyle = colors.mutedText;
  ctx.font = `400 12px ${FONT}`;
  nodes.forEach((node, row) => {
    if (recording.lacksProgress(node, t)) ctx.fillText("no data", left, 20 + row * rows + rows / 2);
  });
}

/** Label rows of the given height with their nodes, in red for a node that is down. */
export function drawNodeNames(ctx: CanvasRenderingContext2D, recording: Recording, t: number, height: number): void {
  const colors = palette();
  ctx.textAlign = "left";
  ctx.textBaseline = "middle";
  ctx.font = `600 13px ${FONT}`;
  recording.data.nodes.forEach((node, row) => {
    ctx.fillStyle = recording.state(node, t).role === "down" ? colors.fault : colors.nodeText[node]!;
    ctx.fillText(recording.name(node), 0, 20 + row * height + height / 2);
  });
}
