// The log view. A slot is empty, accepted (pale) or decided (solid), in the color of its proposer.
import type { Recording } from "./recording";
import { palette } from "./colors";

const FONT = "'Inter Variable', system-ui, sans-serif";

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
  for (let i = 0; i < 12; i++) top += Math.max(...nodes.map((node) => recording.adu(node, t - i * 3))) / 12;
  const start = Math.max(0, top - capacity + 9),
    first = Math.floor(start),
    shift = (start - first) * (size + gap);
  ctx.save();
  ctx.beginPath();
  ctx.rect(left - 2, 0, w - left + 2, h);
  ctx.clip();
  const states = nodes.map((node) => recording.state(node, t)),
    adus = nodes.map((node) => recording.adu(node, t));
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
        const down = state.role === "down"; // Its votes are durable but unavailable.
        ctx.fillStyle = down ? colors.faintText : colors.nodes[proposer]!;
        ctx.globalAlpha = down ? 0.3 : isDecided ? 1 : 0.2;
        ctx.fill();
        ctx.globalAlpha = 1;
        if (!isDecided && !down) {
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
  ctx.textAlign = "left";
  ctx.textBaseline = "middle";
  ctx.font = `600 13px ${FONT}`;
  nodes.forEach((node, row) => {
    ctx.fillStyle = colors.nodeText[node]!;
    ctx.fillText(recording.name(node), 0, 20 + row * rows + rows / 2);
  });
}

/** Draw the failing slot or the latest slots, with one column per round showing its value and voters. */
export function drawSlot(ctx: CanvasRenderingContext2D, recording: Recording, t: number, w: number, h: number): void {
  const colors = palette(),
    { nodes, slot, proposals = [], quorum, events } = recording.data;
  ctx.clearRect(0, 0, w, h);
  const left = 76,
    rows = (h - 22) / nodes.length,
    isViolated = events.at(-1)?.kind === "violation" && t >= events.at(-1)!.t;
  const capacity = Math.max(2, Math.floor((w - left) / 175)),
    visible = proposals
      .filter(([proposalSlot]) => slot === undefined || proposalSlot === slot)
      .sort((a, b) => a[0] - b[0] || a[1] - b[1])
      .slice(-capacity);
  if (!visible.length) visible.push([0, -1, ""]); // Placeholder until the first proposal.
  const hasVoted = (node: number, proposalSlot: number, rnd: number) =>
    [...recording.votesFor(node, proposalSlot, t)].some((vote) => vote.rnd === rnd);
  const width = Math.min(280, (w - left) / Math.max(visible.length, 2) - 10);
  ctx.textBaseline = "middle";
  visible.forEach(([proposalSlot, rnd, value], i) => {
    const x = left + i * (width + 10),
      votes = nodes.filter((node) => hasVoted(node, proposalSlot, rnd)).length,
      hasQuorum = votes >= quorum;
    ctx.font = `500 12px ${FONT}`;
    ctx.textAlign = "left";
    ctx.fillStyle = colors.mutedText;
    ctx.fillText(
      rnd < 0 ? "slot 0" : width > 160 ? `slot ${proposalSlot}, round ${rnd}` : `slot ${proposalSlot}, ${rnd}`,
      x,
      8,
    );
    if (hasQuorum) {
      ctx.textAlign = "right";
      ctx.fillStyle = colors.text;
      ctx.fillText("chosen", x + width, 8);
    }
    nodes.forEach((node, row) => {
      const y = 20 + row * rows + 3,
        height = rows - 6,
        voted = hasVoted(node, proposalSlot, rnd),
        isConflict = isViolated && !voted && i === visible.length - 1 && node === recording.proposer(rnd);
      const color = isConflict ? colors.fault : (hasQuorum ? colors.nodeText : colors.nodes)[recording.proposer(rnd)]!; // A solid background needs more contrast for its text.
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
        ctx.globalAlpha = hasQuorum ? 1 : 0.18;
        ctx.fill();
        ctx.globalAlpha = 1;
      }
      ctx.strokeStyle = color;
      ctx.lineWidth = isConflict ? 1.5 : 1.25;
      ctx.setLineDash(isConflict ? [4, 4] : []);
      ctx.stroke();
      ctx.setLineDash([]);
      ctx.fillStyle = isConflict ? colors.fault : hasQuorum ? colors.card : colors.text;
      ctx.textAlign = "left";
      ctx.font = `${isConflict ? 600 : 500} 13px ${FONT}`;
      ctx.fillText(value, x + 10, y + height / 2 + 1, width - 20);
    });
  });
  ctx.textAlign = "left";
  ctx.font = `600 13px ${FONT}`;
  nodes.forEach((node, row) => {
    ctx.fillStyle = recording.state(node, t).role === "down" ? colors.fault : colors.nodeText[node]!;
    ctx.fillText(recording.name(node), 0, 20 + row * rows + rows / 2);
  });
}
