// Space and time: one lane a node, time to the right, an arrow for each message.
import { CLIENT, isOut, type Call, type Film, type Message } from "./recording";
import { palette } from "./colors";

const FONT = "'Inter Variable', system-ui, sans-serif";

/** What can be pointed at. */
export interface Hit { what: Message | Call; x0: number; y0: number; x1: number; y1: number }

const OFTEN = new Set(["phase 2", "heartbeat"]);

/** The time of day: seconds with as many digits as the step needs. */
export function moment(film: Film, t: number, step: number): string {
  const date = new Date(Math.round(film.date + t)), two = (n: number) => `${n}`.padStart(2, "0");
  const seconds = two(date.getSeconds());
  if (step >= 1000) return `${two(date.getHours())}:${two(date.getMinutes())}:${seconds}`;
  return `${seconds}.${`${date.getMilliseconds()}`.padStart(3, "0").slice(0, step >= 100 ? 1 : step >= 10 ? 2 : 3)}`;
}

export function drawLanes(ctx: CanvasRenderingContext2D, film: Film, t: number, span: number, w: number, h: number, chosen: Set<Message> | null, hidden: Set<string>): Hit[] {
  const c = palette(), { nodes, clients, start } = film.file;
  ctx.clearRect(0, 0, w, h);
  const left = 76, top = 26, from = film.file.rule ? 0 : t - span * 0.94, to = from + span;
  const x = (time: number) => left + ((time - from) / span) * (w - left);
  const lane = (end: number) => {
    const rows = Math.min(clients, 8), room = 16 + rows * 9;
    if (end >= CLIENT) return top + 12 + ((end - CLIENT) % 8) * 9;
    return top + room + 34 + (nodes.indexOf(end) * (h - top - room - 62)) / Math.max(nodes.length - 1, 1);
  };
  const now = x(t);
  ctx.save();
  ctx.beginPath(); ctx.rect(left, 0, w - left, h); ctx.clip();

  // Grid: a mark every 10 ms, or so.
  const step = [1, 2, 5, 10, 20, 50, 100, 200, 500].find((s) => (s / span) * (w - left) > 56) ?? 1000;
  ctx.font = `400 11px ${FONT}`; ctx.textAlign = "center"; ctx.textBaseline = "alphabetic";
  const zero = film.file.live ? -film.date % 1000 : start; // marks stand at whole seconds, or milliseconds
  for (let time = zero + Math.ceil((from - zero) / step) * step; time < to; time += step) {
    ctx.strokeStyle = c.line; ctx.lineWidth = 1;
    ctx.beginPath(); ctx.moveTo(Math.round(x(time)) + 0.5, top); ctx.lineTo(Math.round(x(time)) + 0.5, h); ctx.stroke();
    ctx.fillStyle = c.soft; if (!film.file.rule && x(time) > left + 14 && x(time) < w - 14) ctx.fillText(film.file.live ? moment(film, time, step) : `${time - start}`, x(time), 14);
  }

  // Gaps of a sample: an empty diagram must not look like an idle cluster.
  const unknown = film.gaps.filter((gap) => gap.to > from && gap.t < t).map((gap) => [Math.max(x(gap.t), left), Math.min(x(gap.to), now)] as const);
  ctx.beginPath(); for (const [x0, x1] of unknown) ctx.rect(x0, top, x1 - x0, h - top);
  ctx.fillStyle = c.line; ctx.globalAlpha = 0.45; ctx.fill(); ctx.globalAlpha = 1;
  const [x0, x1] = unknown.reduce((a, b) => (b[1] - b[0] > a[1] - a[0] ? b : a), [0, 0]), words = "not all is kept";
  ctx.fillStyle = c.soft; ctx.font = `400 13px ${FONT}`;
  if (x1 - x0 > ctx.measureText(words).width + 16) ctx.fillText(words, (x0 + x1) / 2, lane(nodes[0]!) - 18);

  // Lanes: thick while a node leads, a hairline while it follows, dashed while it is down.
  for (const node of nodes) {
    const y = lane(node);
    let at = Math.max(from, start);
    while (at < Math.min(to, t)) {
      const state = film.state(node, at), next = Math.min(film.next(node, at), to, t);
      ctx.strokeStyle = isOut(state.role) ? c.fault : c.nodes[node]!;
      ctx.lineWidth = state.role === "leader" && !film.file.leaderless ? 6 : 1.5;
      ctx.setLineDash(isOut(state.role) ? [3, 5] : []);
      ctx.globalAlpha = state.role === "candidate" ? 0.55 : 1;
      ctx.beginPath(); ctx.moveTo(x(at), y); ctx.lineTo(x(next), y); ctx.stroke();
      at = next;
    }
  }
  ctx.globalAlpha = 1; ctx.setLineDash([]);
  const hits: Hit[] = [];
  // Clients: a bar from each call to its answer.
  for (let i = 0, free = Infinity; i < clients; i++, free = Infinity) for (const call of film.under(i, from, t)) {
    const until = Math.min(call.to ?? Infinity, t), y = lane(CLIENT + i), slow = until - call.t > film.patience;
    if (!slow && x(call.t) > free - 4) continue; // newest first: there is a bar already
    free = x(call.t);
    hits.push({ what: call, x0: free, y0: y, x1: x(until), y1: y });
    ctx.fillStyle = slow ? c.fault : c.soft; ctx.globalAlpha = chosen ? 0.15 : slow ? 0.9 : 0.75;
    ctx.beginPath(); ctx.roundRect(x(call.t), y - 2.5, Math.max(3, x(until) - x(call.t) - 2), 5, 2.5); ctx.fill();
  }
  ctx.globalAlpha = 1;

  const used = new Map<string, number>(); // what comes all the time is drawn as often as one can see
  for (const message of film.between(Math.max(from, start), t)) {
    const { src, dst, isLost, came } = message, family = message.kind[1];
    if (hidden.has(family) && !chosen?.has(message)) continue;
    const x0 = x(message.t), pair = message.stream!;
    if (!chosen && OFTEN.has(family) && x0 < (used.get(pair) ?? -Infinity) + (span > 500 ? 14 : 5)) continue; // in real time one sees a pattern at most
    used.set(pair, x0);
    const y0 = lane(src), y1 = lane(dst);
    const share = Math.min(1, (t - message.t) / (came - message.t));
    const x1 = x0 + (x(came) - x0) * share, yy = y0 + (y1 - y0) * share;
    const beat = family === "heartbeat";
    ctx.globalAlpha = chosen ? (chosen.has(message) ? 1 : 0.08) : beat ? 0.22 : 0.9;
    ctx.strokeStyle = ctx.fillStyle = isLost ? c.fault : c.nodes[src]!;
    ctx.lineWidth = chosen?.has(message) ? 2 : beat || span > 500 ? 1 : 1.25;
    ctx.setLineDash(isLost ? [3, 3] : []);
    ctx.beginPath(); ctx.moveTo(x0, y0); ctx.lineTo(x1, yy); ctx.stroke(); ctx.setLineDash([]);
    if (!beat && (isLost || span <= 500)) {
      if (isLost && share === 1) { ctx.lineWidth = 1.75; ctx.beginPath(); ctx.moveTo(x1 - 3, yy - 3); ctx.lineTo(x1 + 3, yy + 3); ctx.moveTo(x1 + 3, yy - 3); ctx.lineTo(x1 - 3, yy + 3); ctx.stroke(); }
      else { ctx.beginPath(); ctx.arc(x1, yy, 2.6, 0, 7); ctx.fill(); }
    }
    hits.push({ what: message, x0, y0, x1, y1: yy });
  }
  ctx.globalAlpha = 1;

  for (const event of film.file.events) if (event.kind === "fault" && event.node && event.t >= from && event.t <= t) {
    const fx = x(event.t), y = lane(event.node);
    ctx.strokeStyle = c.fault; ctx.lineWidth = 2.5; ctx.beginPath();
    ctx.moveTo(fx - 6, y - 6); ctx.lineTo(fx + 6, y + 6); ctx.moveTo(fx + 6, y - 6); ctx.lineTo(fx - 6, y + 6); ctx.stroke();
  }
  ctx.strokeStyle = c.ink; ctx.lineWidth = 1; ctx.beginPath(); ctx.moveTo(Math.round(now) + 0.5, top - 6); ctx.lineTo(Math.round(now) + 0.5, h); ctx.stroke();
  ctx.restore();

  ctx.textAlign = "left"; ctx.textBaseline = "middle"; ctx.font = `500 12px ${FONT}`;
  ctx.fillStyle = c.soft; if (clients) ctx.fillText("clients", 0, lane(CLIENT + (Math.min(clients, 8) - 1) / 2));
  for (const node of nodes) { ctx.fillStyle = c.words[node]!; ctx.font = `600 13px ${FONT}`; ctx.fillText(film.name(node), 0, lane(node)); }
  return hits;
}
