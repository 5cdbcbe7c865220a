// The log of each node: a slot is empty, voted for (pale) or decided (full), in the colour of who proposed it.
// Programs that are judged show no log; there stand the calls that prove what is wrong.
import type { Film } from "./recording";
import { palette } from "./colors";

const FONT = "'Inter Variable', system-ui, sans-serif";

export function drawLog(ctx: CanvasRenderingContext2D, film: Film, t: number, w: number, h: number): void {
  const c = palette(), { nodes } = film.file;
  t = film.gaps.find((gap) => gap.t < t && t < gap.to)?.t ?? t; // in a gap of a sample all logs stand still together
  ctx.clearRect(0, 0, w, h);
  const left = 76, size = 17, gap = 4, fits = Math.floor((w - left) / (size + gap)), rows = (h - 22) / nodes.length;
  // The window moves with the mean of the last moments: smoothly, and the same for the same moment.
  let top = 0;
  for (let i = 0; i < 12; i++) top += Math.max(...nodes.map((node) => film.adu(node, t - i * 3))) / 12;
  const start = Math.max(0, top - fits + 9), first = Math.floor(start), shift = (start - first) * (size + gap);
  ctx.save(); ctx.beginPath(); ctx.rect(left - 2, 0, w - left + 2, h); ctx.clip();
  const states = nodes.map((node) => film.state(node, t)), adus = nodes.map((node) => film.adu(node, t));
  for (let i = 0; i <= fits + 1; i++) {
    const slot = first + i, x = left + i * (size + gap) - shift, decided = film.decidedIn(slot, t);
    if (slot % 10 === 0 && x >= left - 2 && x + 7 * `${slot}`.length < w) {
      ctx.fillStyle = c.soft; ctx.font = `400 11px ${FONT}`; ctx.textAlign = "left"; ctx.textBaseline = "alphabetic";
      ctx.fillText(`${slot}`, x, 11);
    }
    nodes.forEach((node, row) => {
      const y = 20 + row * rows + (rows - size) / 2, state = states[row]!, rnd = state.role === "shut out" ? -1 : film.votesFor(node, slot, t).next().value?.rnd ?? -1;
      const known = slot <= adus[row]!;
      ctx.beginPath(); ctx.roundRect(x + 0.5, y + 0.5, size - 1, size - 1, 4);
      const owner = film.owner(!known ? rnd : decided < 0 && film.gaps.length ? state.rnd : decided); // a sample lacks most votes
      if (known || rnd >= 0) {
        const down = state.role === "down"; // what lies on its disk, out of reach
        ctx.fillStyle = down ? c.faint : c.nodes[owner]!;
        ctx.globalAlpha = down ? 0.3 : known ? 1 : 0.2; ctx.fill(); ctx.globalAlpha = 1;
        if (!known && !down) { ctx.strokeStyle = c.nodes[owner]!; ctx.lineWidth = 1.25; ctx.stroke(); }
      } else { ctx.strokeStyle = c.line; ctx.lineWidth = 1; ctx.stroke(); }
    });
  }
  ctx.restore();
  ctx.textAlign = "left"; ctx.textBaseline = "middle"; ctx.font = `600 13px ${FONT}`;
  nodes.forEach((node, row) => { ctx.fillStyle = c.words[node]!; ctx.fillText(film.name(node), 0, 20 + row * rows + rows / 2); });
}

/** One slot, or the newest ones: a column for each round, with the value that was proposed in it and who has voted for it. */
export function drawSlot(ctx: CanvasRenderingContext2D, film: Film, t: number, w: number, h: number): void {
  const c = palette(), { nodes, slot, proposals = [], quorum, events } = film.file;
  ctx.clearRect(0, 0, w, h);
  const left = 76, rows = (h - 22) / nodes.length, isBroken = events.at(-1)?.kind === "broken" && t >= events.at(-1)!.t;
  const fits = Math.max(2, Math.floor((w - left) / 175)), shown = proposals.filter(([at]) => slot === undefined || at === slot).sort((a, b) => a[0] - b[0] || a[1] - b[1]).slice(-fits);
  if (!shown.length) shown.push([0, -1, ""]); // nothing was proposed yet
  const hasVoted = (node: number, at: number, rnd: number) => [...film.votesFor(node, at, t)].some((vote) => vote.rnd === rnd);
  const width = Math.min(280, (w - left) / Math.max(shown.length, 2) - 10);
  ctx.textBaseline = "middle";
  shown.forEach(([at, rnd, value], i) => {
    const x = left + i * (width + 10), votes = nodes.filter((node) => hasVoted(node, at, rnd)).length, full = votes >= quorum;
    ctx.font = `500 12px ${FONT}`; ctx.textAlign = "left"; ctx.fillStyle = c.soft;
    ctx.fillText(rnd < 0 ? "slot 0" : width > 160 ? `slot ${at}, round ${rnd}` : `slot ${at}, ${rnd}`, x, 8);
    if (full) { ctx.textAlign = "right"; ctx.fillStyle = c.ink; ctx.fillText("decided", x + width, 8); }
    nodes.forEach((node, row) => {
      const y = 20 + row * rows + 3, height = rows - 6, voted = hasVoted(node, at, rnd), isHarm = isBroken && !voted && i === shown.length - 1 && node === film.owner(rnd);
      const colour = isHarm ? c.fault : (full ? c.words : c.nodes)[film.owner(rnd)]!; // words stand on it
      ctx.beginPath(); ctx.roundRect(x + 0.5, y + 0.5, width - 1, height - 1, 6);
      if (!voted && !isHarm) { ctx.strokeStyle = c.line; ctx.lineWidth = 1; ctx.stroke(); return; }
      if (!isHarm) { ctx.fillStyle = colour; ctx.globalAlpha = full ? 1 : 0.18; ctx.fill(); ctx.globalAlpha = 1; }
      ctx.strokeStyle = colour; ctx.lineWidth = isHarm ? 1.5 : 1.25; ctx.setLineDash(isHarm ? [4, 4] : []); ctx.stroke(); ctx.setLineDash([]);
      ctx.fillStyle = isHarm ? c.fault : full ? c.card : c.ink; ctx.textAlign = "left"; ctx.font = `${isHarm ? 600 : 500} 13px ${FONT}`;
      ctx.fillText(value, x + 10, y + height / 2 + 1, width - 20);
    });
  });
  ctx.textAlign = "left"; ctx.font = `600 13px ${FONT}`;
  nodes.forEach((node, row) => { ctx.fillStyle = film.state(node, t).role === "down" ? c.fault : c.words[node]!; ctx.fillText(film.name(node), 0, 20 + row * rows + rows / 2); });
}

/** The calls whose answers are the proof: a row for each, from its beginning to its answer. */
export function drawProof(ctx: CanvasRenderingContext2D, film: Film, t: number, w: number, h: number): void {
  const c = palette(), { proof = [], start, end } = film.file, row = Math.min(24, h / proof.length);
  ctx.clearRect(0, 0, w, h);
  ctx.font = `500 ${Math.min(13, row - 1)}px ${FONT}`; ctx.textAlign = "left"; ctx.textBaseline = "middle";
  const left = 16 + Math.max(...proof.map(({ what }) => ctx.measureText(what).width)), right = 16 + Math.max(...proof.map(({ answer }) => ctx.measureText(answer).width));
  const x = (time: number) => left + ((time - start) / (end - start)) * Math.max(w - left - right, 40);
  proof.forEach(({ t: begun, to, node, what, answer }, i) => {
    const y = (i + 0.5) * row, until = Math.min(to ?? end, t);
    ctx.globalAlpha = begun <= t ? 1 : 0.4;
    ctx.fillStyle = c.words[node]!; ctx.fillText(what, 0, y);
    if (begun > t) return;
    ctx.fillStyle = c.nodes[node]!; ctx.beginPath(); ctx.roundRect(x(begun), y - 3, Math.max(4, x(until) - x(begun)), 6, 3); ctx.fill();
    if (until === (to ?? end)) { ctx.fillStyle = c.ink; ctx.fillText(answer, Math.max(x(until), x(begun) + 4) + 8, y); }
  });
  ctx.globalAlpha = 1;
}
