// The sequence diagram: one lane per node and one line per message, with time running to the right.
import {
  FIRST_CLIENT_ID,
  REPLICATION_FAMILIES,
  isUnavailable,
  type Call,
  type Recording,
  type Message,
} from "./recording";
import { palette } from "./colors";
import { drawLabels, type MessageLine } from "./labels";

const FONT = "'Inter Variable', system-ui, sans-serif";

/** A clickable line segment. */
export interface Hit {
  target: Message | Call;
  x0: number;
  y0: number;
  x1: number;
  y1: number;
}

const HIGH_VOLUME_FAMILIES = new Set([...REPLICATION_FAMILIES, "heartbeat"]);

/** Format t as a time of day, with the precision that a grid step requires. */
export function formatClockTime(recording: Recording, t: number, step: number): string {
  const date = new Date(Math.round(recording.date + t)),
    pad = (n: number) => `${n}`.padStart(2, "0");
  const seconds = pad(date.getSeconds());
  if (step >= 1000) return `${pad(date.getHours())}:${pad(date.getMinutes())}:${seconds}`;
  return `${seconds}.${`${date.getMilliseconds()}`.padStart(3, "0").slice(0, step >= 100 ? 1 : step >= 10 ? 2 : 3)}`;
}

export function drawSequenceDiagram(
  ctx: CanvasRenderingContext2D,
  recording: Recording,
  t: number,
  span: number,
  w: number,
  h: number,
  selected: Set<Message> | null,
  hiddenFamilies: Set<string>,
): Hit[] {
  const colors = palette(),
    { nodes, clients, start } = recording.data;
  ctx.clearRect(0, 0, w, h);
  const left = 76,
    top = 26,
    from = recording.data.rule ? 0 : t - span * 0.94,
    to = from + span;
  const x = (time: number) => left + ((time - from) / span) * (w - left);
  const clientRows = Math.min(clients, 8);
  const pitch = Math.min(h < 320 ? 6 : 9, (h * 0.2) / Math.max(clientRows, 1)); // Leave most of the height to the nodes.
  const barHeight = Math.min(5, pitch - 1);
  const lane = (end: number) => {
    if (end >= FIRST_CLIENT_ID) return top + 12 + ((end - FIRST_CLIENT_ID) % 8) * pitch;
    const first = top + 16 + clientRows * pitch + (h < 320 ? 6 : 34);
    return first + (nodes.indexOf(end) * (h - first - 14)) / Math.max(nodes.length - 1, 1);
  };
  const now = x(t);
  ctx.save();
  ctx.beginPath();
  ctx.rect(left, 0, w - left, h);
  ctx.clip();

  // Choose a grid step that keeps the lines at least 56 pixels apart.
  const step = [1, 2, 5, 10, 20, 50, 100, 200, 500].find((s) => (s / span) * (w - left) > 56) ?? 1000;
  ctx.font = `400 11px ${FONT}`;
  ctx.textAlign = "center";
  ctx.textBaseline = "alphabetic";
  const zero = recording.data.live ? -recording.date % 1000 : start; // Align the grid with the wall clock in live recordings.
  for (let time = zero + Math.ceil((from - zero) / step) * step; time < to; time += step) {
    ctx.strokeStyle = colors.line;
    ctx.lineWidth = 1;
    ctx.beginPath();
    ctx.moveTo(Math.round(x(time)) + 0.5, top);
    ctx.lineTo(Math.round(x(time)) + 0.5, h);
    ctx.stroke();
    ctx.fillStyle = colors.mutedText;
    if (!recording.data.rule && x(time) > left + 14 && x(time) < w - 14)
      ctx.fillText(recording.data.live ? formatClockTime(recording, time, step) : `${time - start}`, x(time), 14);
  }

  // Shade the gaps of a downsampled recording, so that they do not look like idle time.
  const gapSpans = recording.gaps
    .filter((gap) => gap.to > from && gap.t < t)
    .map((gap) => [Math.max(x(gap.t), left), Math.min(x(gap.to), now)] as const);
  ctx.beginPath();
  for (const [x0, x1] of gapSpans) ctx.rect(x0, top, x1 - x0, h - top);
  ctx.fillStyle = colors.line;
  ctx.globalAlpha = 0.45;
  ctx.fill();
  ctx.globalAlpha = 1;
  const [x0, x1] = gapSpans.reduce((a, b) => (b[1] - b[0] > a[1] - a[0] ? b : a), [0, 0]),
    gapLabel = "messages omitted";
  ctx.fillStyle = colors.mutedText;
  ctx.font = `400 13px ${FONT}`;
  if (x1 - x0 > ctx.measureText(gapLabel).width + 16) ctx.fillText(gapLabel, (x0 + x1) / 2, lane(nodes[0]!) - 18);

  // A lane is thick for a leader, thin for a follower and dashed for an unavailable node.
  for (const node of nodes) {
    const y = lane(node);
    let cursor = Math.max(from, start);
    while (cursor < Math.min(to, t)) {
      const state = recording.state(node, cursor),
        next = Math.min(recording.next(node, cursor), to, t);
      ctx.strokeStyle = isUnavailable(state.role) ? colors.fault : colors.nodes[node]!;
      ctx.lineWidth = state.role === "leader" && !recording.data.leaderless ? 6 : 1.5;
      ctx.setLineDash(isUnavailable(state.role) ? [3, 5] : []);
      ctx.globalAlpha = state.role === "candidate" ? 0.55 : 1;
      ctx.beginPath();
      ctx.moveTo(x(cursor), y);
      ctx.lineTo(x(next), y);
      ctx.stroke();
      cursor = next;
    }
  }
  ctx.globalAlpha = 1;
  ctx.setLineDash([]);
  const hits: Hit[] = [];
  // Draw a bar from each request to its reply.
  for (let i = 0, barStart = Infinity; i < clients; i++, barStart = Infinity)
    for (const call of recording.callsBetween(i, from, t)) {
      const until = Math.min(call.to ?? Infinity, t),
        y = lane(FIRST_CLIENT_ID + i),
        slow = until - call.t > recording.slowThresholdMs;
      if (!slow && x(call.t) > barStart - 4) continue; // A newer bar already covers this position.
      barStart = x(call.t);
      hits.push({ target: call, x0: barStart, y0: y, x1: x(until), y1: y });
      ctx.fillStyle = slow ? colors.fault : colors.mutedText;
      ctx.globalAlpha = selected ? 0.15 : slow ? 0.9 : 0.75;
      ctx.beginPath();
      ctx.roundRect(x(call.t), y - barHeight / 2, Math.max(3, x(until) - x(call.t) - 2), barHeight, 2.5);
      ctx.fill();
    }
  ctx.globalAlpha = 1;

  const lines: MessageLine[] = [];
  const lastDrawnX = new Map<string, number>(); // Used to thin out high-volume streams.
  for (const message of recording.between(Math.max(from, start), t)) {
    const { src, dst, isLost, arrivedAt } = message,
      family = message.kind[1];
    if (hiddenFamilies.has(family) && !selected?.has(message)) continue;
    const x0 = x(message.t),
      pair = message.stream!;
    if (
      !selected &&
      HIGH_VOLUME_FAMILIES.has(family) &&
      x0 < (lastDrawnX.get(pair) ?? -Infinity) + (span > 500 ? 14 : 5)
    )
      continue; // Closer lines would be indistinguishable.
    lastDrawnX.set(pair, x0);
    const y0 = lane(src),
      y1 = lane(dst);
    const progress = Math.min(1, (t - message.t) / (arrivedAt - message.t));
    const x1 = x0 + (x(arrivedAt) - x0) * progress,
      yy = y0 + (y1 - y0) * progress;
    const isHeartbeat = family === "heartbeat";
    ctx.globalAlpha = selected ? (selected.has(message) ? 1 : 0.08) : isHeartbeat ? 0.22 : 0.9;
    ctx.strokeStyle = ctx.fillStyle = isLost ? colors.fault : colors.nodes[src]!;
    ctx.lineWidth = selected?.has(message) ? 2 : isHeartbeat || span > 500 ? 1 : 1.25;
    ctx.setLineDash(isLost ? [3, 3] : []);
    ctx.beginPath();
    ctx.moveTo(x0, y0);
    ctx.lineTo(x1, yy);
    ctx.stroke();
    ctx.setLineDash([]);
    if (!isHeartbeat && (isLost || span <= 500)) {
      if (isLost && progress === 1) {
        ctx.lineWidth = 1.75;
        ctx.beginPath();
        ctx.moveTo(x1 - 3, yy - 3);
        ctx.lineTo(x1 + 3, yy + 3);
        ctx.moveTo(x1 + 3, yy - 3);
        ctx.lineTo(x1 - 3, yy + 3);
        ctx.stroke();
      } else {
        ctx.beginPath();
        ctx.arc(x1, yy, 2.6, 0, 7);
        ctx.fill();
      }
    }
    hits.push({ target: message, x0, y0, x1, y1: yy });
    if (!selected || selected.has(message)) lines.push({ message, x0, y0, x1, y1: yy });
  }
  ctx.globalAlpha = 1;

  for (const event of recording.data.events)
    if (event.kind === "fault" && event.node && event.t >= from && event.t <= t) {
      const fx = x(event.t),
        y = lane(event.node);
      ctx.strokeStyle = colors.fault;
      ctx.lineWidth = 2.5;
      ctx.beginPath();
      ctx.moveTo(fx - 6, y - 6);
      ctx.lineTo(fx + 6, y + 6);
      ctx.moveTo(fx + 6, y - 6);
      ctx.lineTo(fx - 6, y + 6);
      ctx.stroke();
    }
  ctx.strokeStyle = colors.text;
  ctx.lineWidth = 1;
  ctx.beginPath();
  ctx.moveTo(Math.round(now) + 0.5, top - 6);
  ctx.lineTo(Math.round(now) + 0.5, h);
  ctx.stroke();
  drawLabels(ctx, lines, nodes.map(lane), left, w);
  ctx.restore();

  ctx.textAlign = "left";
  ctx.textBaseline = "middle";
  ctx.font = `500 12px ${FONT}`;
  ctx.fillStyle = colors.mutedText;
  if (clients) ctx.fillText("clients", 0, lane(FIRST_CLIENT_ID + (clientRows - 1) / 2));
  for (const node of nodes) {
    ctx.fillStyle = colors.nodeText[node]!;
    ctx.font = `600 13px ${FONT}`;
    ctx.fillText(recording.name(node), 0, lane(node));
  }
  return hits;
}
