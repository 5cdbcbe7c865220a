// The cluster now: nodes in a ring, clients in its middle, messages on their way between them.
import { CLIENT, isOut, type Film, type Message } from "./recording";
import { palette } from "./colors";

const ROLES: Record<string, string> = { down: "is down", frozen: "is silent", "shut out": "is shut out", unknown: "nothing is known", leader: "believes it leads", candidate: "wants to lead" };

/** What a node does at a moment. */
export function doing(film: Film, node: number, t: number): string {
  const { role } = film.state(node, t), { claim, leaderless } = film.file, leader = film.leader(t);
  if (film.isCut(node, t) && (role !== "leader" || leaderless || node === leader)) return "is cut off";
  if (role === "leader" && (leaderless || node === leader)) return leaderless ? "serves" : "leads";
  return ROLES[role] ?? (claim ? "runs" : leader && !leaderless ? "follows" : "waits");
}

type Point = [x: number, y: number];
const FONT = "'Inter Variable', system-ui, sans-serif";

export function drawStage(ctx: CanvasRenderingContext2D, film: Film, t: number, w: number, h: number, chosen: Set<Message> | null, hidden: Set<string>, least: number): { message: Message; x: number; y: number }[] {
  const c = palette(), { nodes, clients } = film.file;
  ctx.clearRect(0, 0, w, h);
  const r = Math.min(w, h) * 0.06 + 12, three = nodes.length === 3;
  const ring = Math.min((w / 2 - Math.max(r + 6, 54)) / (three ? 0.87 : 1), (h / 2 - r - 22) / (three ? 0.78 : 1)), cx = w / 2, cy = h / 2 + (three ? ring * 0.22 : 0);
  const places = new Map<number, Point>();
  nodes.forEach((node, i) => {
    const angle = -Math.PI / 2 + (i * 2 * Math.PI) / nodes.length;
    places.set(node, [cx + ring * Math.cos(angle), cy + ring * Math.sin(angle)]);
  });
  const across = clients === 4 ? 2 : Math.ceil(Math.sqrt(clients * 1.6)), rows = Math.ceil(clients / across);
  for (let i = 0; i < clients; i++) places.set(CLIENT + i, [cx + ((i % across) - (Math.min(across, clients - i + (i % across)) - 1) / 2) * 22, cy + (Math.floor(i / across) - (rows - 1) / 2) * 22]);

  // Connections: a hairline where both ends are up; red where they do not hear each other all the same.
  ctx.lineWidth = 1;
  for (const a of nodes) for (const b of nodes) if (a < b) {
    const up = !isOut(film.state(a, t).role) && !isOut(film.state(b, t).role);
    const isBroken = up && !(film.hears(a, b, t) && film.hears(b, a, t));
    ctx.strokeStyle = isBroken ? c.fault : c.line; ctx.setLineDash(up && !isBroken ? [] : [2, 5]);
    ctx.beginPath(); ctx.moveTo(...places.get(a)!); ctx.lineTo(...places.get(b)!); ctx.stroke();
  }
  ctx.setLineDash([]);

  const hits: { message: Message; x: number; y: number }[] = [], labels = new Map<string, Point & { n?: number }>();
  const newest = new Map<string, number>();
  for (const message of film.between(t - least, t)) {
    const { src, dst, isLost, kind: [kind, family] } = message;
    if (hidden.has(family) && !chosen?.has(message)) continue;
    const end = Math.max(message.came, message.t + least), stream = `${src} ${dst} ${kind}`;
    if (end < t || message.t < (newest.get(stream) ?? -Infinity) + least / 5) continue; // a few of many tell enough
    newest.set(stream, message.t);
    const from = places.get(src)!, to = places.get(dst)!, share = (t - message.t) / (end - message.t), beat = family === "heartbeat";
    // The two directions of a connection lie beside each other.
    const dx = to[0] - from[0], dy = to[1] - from[1], length = Math.hypot(dx, dy), nx = -dy / length, ny = dx / length;
    const e = (r + 4) / length, span = 1 - 2 * e;
    const at = (s: number): Point => { const p = e + s * span; return [from[0] + dx * p + nx * 5, from[1] + dy * p + ny * 5]; };
    const [x, y] = at(share), [bx, by] = at(Math.max(0, share - 0.22));
    const colour = c.nodes[src]!;
    ctx.globalAlpha = chosen && !chosen.has(message) ? 0.12 : beat ? 0.35 : isLost && share > 0.6 ? 1 - (share - 0.6) * 2.4 : 1;
    if (!beat) {
      const tail = ctx.createLinearGradient(bx, by, x, y);
      tail.addColorStop(0, colour + "00"); tail.addColorStop(1, colour + "aa");
      ctx.strokeStyle = tail; ctx.lineWidth = 2.5; ctx.lineCap = "round";
      ctx.beginPath(); ctx.moveTo(bx, by); ctx.lineTo(x, y); ctx.stroke();
    }
    ctx.fillStyle = isLost ? c.fault : colour;
    ctx.beginPath(); ctx.arc(x, y, beat ? 1.8 : 4.5, 0, 7); ctx.fill();
    hits.push({ message, x, y });
    if (!beat && share > 0.15 && share < 0.85) labels.set(stream, [x, y]);
  }
  ctx.globalAlpha = 1;
  const lined = new Map<string, number>(); // messages that wait stand in line, the first one in front
  if (t >= film.file.end) for (const [, src, dst, kind] of film.file.kept ?? []) {
    const stream = `${src} ${dst}`, place = lined.get(stream) ?? 0, from = places.get(src)!, to = places.get(dst)!;
    lined.set(stream, place + 1);
    const dx = to[0] - from[0], dy = to[1] - from[1], length = Math.hypot(dx, dy), share = Math.max(r / length + 0.05, 0.45 - place * 0.09);
    const x = from[0] + dx * share - (dy / length) * 5, y = from[1] + dy * share + (dx / length) * 5;
    ctx.fillStyle = c.nodes[src]!; ctx.beginPath(); ctx.arc(x, y, 4.5, 0, 7); ctx.fill();
    if (!place) labels.set(`${src} ${dst} ${kind}`, [x, y]);
  }
  if (labels.size <= 8 && least < 100) {
    ctx.font = `500 11px ${FONT}`; ctx.textBaseline = "middle"; ctx.fillStyle = c.soft;
    for (const [key, [x, y]] of labels) {
      const [src, dst, kind] = key.split(" "), [from, to] = [places.get(Number(src))!, places.get(Number(dst))!], right = x >= cx;
      const isFlat = Math.abs(from[1] - to[1]) < 20; // then the words stand above or below
      ctx.textAlign = isFlat ? "center" : right ? "left" : "right";
      ctx.fillText(kind!, x + (isFlat ? 0 : right ? 10 : -10), y + (isFlat ? (from[0] < to[0] ? 15 : -14) : 0));
    }
  }

  const { leaderless } = film.file, leader = film.leader(t);
  for (const node of nodes) {
    const [x, y] = places.get(node)!, state = film.state(node, t), colour = c.nodes[node]!, down = isOut(state.role), isFull = leaderless ? state.role === "leader" : node === leader;
    ctx.beginPath(); ctx.arc(x, y, r, 0, 7);
    ctx.fillStyle = isFull ? colour : c.card; ctx.fill();
    ctx.lineWidth = 2.5; ctx.strokeStyle = down ? c.fault : colour; ctx.setLineDash(down ? [3, 5] : []); ctx.stroke(); ctx.setLineDash([]);
    ctx.fillStyle = isFull ? c.card : down ? c.fault : colour;
    const label = film.file.names?.[node] ?? `${node}`;
    ctx.font = `600 ${Math.round(r * (label.length > 2 ? 0.45 : 0.8))}px ${FONT}`; ctx.textAlign = "center"; ctx.textBaseline = "middle";
    ctx.fillText(label, x, y + 1);
    ctx.font = `500 12px ${FONT}`; ctx.fillStyle = down || film.isCut(node, t) ? c.fault : c.soft;
    const does = doing(film, node, t), word = does === "leads" && w >= 320 ? `leads in round ${state.rnd}` : does;
    const half = ctx.measureText(word).width / 2;
    ctx.fillText(word, Math.max(half + 1, Math.min(w - half - 1, x)), y + (y < cy - (w < 320 ? ring / 2 : 10) ? -r - 14 : r + 16));
  }
  // A client is full while it thinks, and hollow while it waits; red when it waits much longer than usual.
  for (let i = 0; i < clients; i++) {
    if (!film.isHere(i, t)) continue;
    const [x, y] = places.get(CLIENT + i)!, waits = film.waits(i, t);
    ctx.beginPath(); ctx.roundRect(x - 5.5, y - 5.5, 11, 11, 3.5); ctx.lineWidth = 1.75;
    ctx.strokeStyle = ctx.fillStyle = waits > film.patience ? c.fault : c.faint;
    if (waits < 0) ctx.fill(); else { ctx.stroke(); }
  }
  return hits;
}
