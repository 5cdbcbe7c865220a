// The topology view: nodes in a ring, clients in the center, and messages in flight between them.
import { FIRST_CLIENT_ID, isUnavailable, type Recording, type Message, type Timer } from "./recording";
import { palette } from "./colors";
import { describeRole } from "./roles";
import { isIntroduced, simplify } from "./terms";

/** A clickable message or node. */
interface Hit {
  target: Message | number;
  x: number;
  y: number;
  radius: number;
}

type Point = [x: number, y: number];
const FONT = "'Inter Variable', system-ui, sans-serif";

const OVERDUE_FRACTION = 0.4; // Heartbeats restart a timer before it gets this far.

/** Draw a node's failure detector as a ring that closes at the timeout, and return a caption if it is overdue. */
function drawTimer(ctx: CanvasRenderingContext2D, timer: Timer, [x, y]: Point, radius: number): string {
  const colors = palette(),
    fraction = timer.silenceMs / timer.timeoutMs,
    isOverdue = fraction > OVERDUE_FRACTION;
  ctx.lineWidth = 3;
  ctx.strokeStyle = colors.line;
  ctx.beginPath();
  ctx.arc(x, y, radius, 0, 2 * Math.PI);
  ctx.stroke();
  ctx.strokeStyle = isOverdue ? colors.fault : colors.faintText;
  ctx.beginPath();
  ctx.arc(x, y, radius, -Math.PI / 2, (fraction - 0.25) * 2 * Math.PI);
  ctx.stroke();
  return isOverdue ? `${Math.round(timer.silenceMs)} ms without node ${timer.peer}` : "";
}

const CAPTION_HEIGHT = 25; // The room for a caption above or below its node.
const STRETCH_MAX = 2.2; // The greatest ratio of the ring's width to its height.

/** Place nodes of radius r on a ring. In a low canvas the ring is an ellipse, which keeps the captions apart. */
function placeNodes(nodes: number[], w: number, h: number, r: number) {
  const angles = nodes.map((_, i) => -Math.PI / 2 + (i * 2 * Math.PI) / nodes.length);
  const right = Math.max(...angles.map(Math.cos), 0.5); // The extent of the nodes on a ring of radius 1.
  const bottom = Math.max(...angles.map(Math.sin), 0.5);
  const widest = (w / 2 - Math.max(r + 6, 54)) / right;
  const ry = Math.min(widest, (h - 2 * (r + CAPTION_HEIGHT)) / (1 + bottom));
  const rx = Math.min(widest, ry * STRETCH_MAX, Math.max(ry, 130));
  const cx = w / 2;
  const cy = h / 2 + (ry * (1 - bottom)) / 2;
  const positions = new Map<number, Point>(
    nodes.map((node, i) => [node, [cx + rx * Math.cos(angles[i]!), cy + ry * Math.sin(angles[i]!)]]),
  );
  return { positions, cx, cy };
}

/** The center and half width of a caption or label. */
interface TextBox {
  x: number;
  y: number;
  half: number;
}

const overlaps = (a: TextBox, b: TextBox) => Math.abs(a.x - b.x) < a.half + b.half + 4 && Math.abs(a.y - b.y) < 13;

export function drawTopology(
  ctx: CanvasRenderingContext2D,
  recording: Recording,
  t: number,
  w: number,
  h: number,
  selected: Set<Message> | null,
  hiddenFamilies: Set<string>,
  minTransitMs: number,
  inspectedNode: number | null,
): Hit[] {
  const colors = palette(),
    { nodes, clients } = recording.data;
  ctx.clearRect(0, 0, w, h);
  const r = Math.min(w, h) * 0.06 + 12;
  const { positions, cx, cy } = placeNodes(nodes, w, h, r);
  const columns = clients === 4 ? 2 : Math.ceil(Math.sqrt(clients * 1.6)),
    rows = Math.ceil(clients / columns);
  for (let i = 0; i < clients; i++)
    positions.set(FIRST_CLIENT_ID + i, [
      cx + ((i % columns) - (Math.min(columns, clients - i + (i % columns)) - 1) / 2) * 22,
      cy + (Math.floor(i / columns) - (rows - 1) / 2) * 22,
    ]);

  // Links are solid if healthy, dashed if an endpoint is unavailable, and red if partitioned.
  ctx.lineWidth = 1;
  for (const a of nodes)
    for (const b of nodes)
      if (a < b) {
        const up = !isUnavailable(recording.state(a, t).role) && !isUnavailable(recording.state(b, t).role);
        const isLinkCut = up && !(recording.canReceive(a, b, t) && recording.canReceive(b, a, t));
        ctx.strokeStyle = isLinkCut ? colors.fault : colors.line;
        ctx.setLineDash(up && !isLinkCut ? [] : [2, 5]);
        ctx.beginPath();
        ctx.moveTo(...positions.get(a)!);
        ctx.lineTo(...positions.get(b)!);
        ctx.stroke();
      }
  ctx.setLineDash([]);

  const hits: Hit[] = [],
    labels = new Map<string, Point & { n?: number }>();
  const newest = new Map<string, number>();
  for (const message of recording.between(t - minTransitMs, t)) {
    const {
      src,
      dst,
      isLost,
      kind: [kind, family],
    } = message;
    if (hiddenFamilies.has(family) && !selected?.has(message)) continue;
    const end = Math.max(message.arrivedAt, message.t + minTransitMs),
      stream = `${src} ${dst} ${kind}`;
    if (end < t || message.t < (newest.get(stream) ?? -Infinity) + minTransitMs / 5) continue; // Thin out dense streams.
    newest.set(stream, message.t);
    const from = positions.get(src)!,
      to = positions.get(dst)!,
      progress = (t - message.t) / (end - message.t),
      isHeartbeat = family === "heartbeat";
    // Offset the two directions of a link from each other.
    const dx = to[0] - from[0],
      dy = to[1] - from[1],
      length = Math.hypot(dx, dy),
      nx = -dy / length,
      ny = dx / length;
    const e = (r + 4) / length,
      span = 1 - 2 * e;
    const pointAt = (s: number): Point => {
      const p = e + s * span;
      return [from[0] + dx * p + nx * 5, from[1] + dy * p + ny * 5];
    };
    const [x, y] = pointAt(progress),
      [bx, by] = pointAt(Math.max(0, progress - 0.22));
    const color = colors.nodes[src]!;
    ctx.globalAlpha =
      selected && !selected.has(message)
        ? 0.12
        : isHeartbeat
          ? 0.35
          : isLost && progress > 0.6
            ? 1 - (progress - 0.6) * 2.4
            : 1;
    if (!isHeartbeat) {
      const tail = ctx.createLinearGradient(bx, by, x, y);
      tail.addColorStop(0, color + "00");
      tail.addColorStop(1, color + "aa");
      ctx.strokeStyle = tail;
      ctx.lineWidth = 2.5;
      ctx.lineCap = "round";
      ctx.beginPath();
      ctx.moveTo(bx, by);
      ctx.lineTo(x, y);
      ctx.stroke();
    }
    ctx.fillStyle = isLost ? colors.fault : color;
    ctx.beginPath();
    ctx.arc(x, y, isHeartbeat ? 1.8 : 4.5, 0, 7);
    ctx.fill();
    hits.push({ target: message, x, y, radius: 16 });
    if (!isHeartbeat && progress > 0.15 && progress < 0.85) labels.set(stream, [x, y]);
  }
  ctx.globalAlpha = 1;
  const queueLengths = new Map<string, number>(); // Draw held messages as a queue on each link, with the oldest in front.
  if (t >= recording.data.end)
    for (const [, src, dst, kind] of recording.data.held ?? []) {
      const stream = `${src} ${dst}`,
        queueIndex = queueLengths.get(stream) ?? 0,
        from = positions.get(src)!,
        to = positions.get(dst)!;
      queueLengths.set(stream, queueIndex + 1);
      const dx = to[0] - from[0],
        dy = to[1] - from[1],
        length = Math.hypot(dx, dy),
        progress = Math.max(r / length + 0.05, 0.45 - queueIndex * 0.09);
      const x = from[0] + dx * progress - (dy / length) * 5,
        y = from[1] + dy * progress + (dx / length) * 5;
      ctx.fillStyle = colors.nodes[src]!;
      ctx.beginPath();
      ctx.arc(x, y, 4.5, 0, 7);
      ctx.fill();
      if (!queueIndex) labels.set(`${src} ${dst} ${kind}`, [x, y]);
    }

  const texts: TextBox[] = [];
  const coversNode = (text: TextBox) =>
    nodes.some((node) => {
      const [x, y] = positions.get(node)!;
      return Math.hypot(Math.max(0, Math.abs(x - text.x) - text.half), y - text.y) < r + 4;
    });
  const { leaderless } = recording.data,
    leader = recording.leader(t);
  for (const node of nodes) {
    const [x, y] = positions.get(node)!,
      state = recording.state(node, t),
      color = colors.nodes[node]!,
      down = isUnavailable(state.role),
      isFilled = leaderless ? state.role === "leader" : node === leader;
    ctx.beginPath();
    ctx.arc(x, y, r, 0, 7);
    ctx.fillStyle = isFilled ? color : colors.card;
    ctx.fill();
    ctx.lineWidth = 2.5;
    ctx.strokeStyle = down ? colors.fault : color;
    ctx.setLineDash(down ? [3, 5] : []);
    ctx.stroke();
    ctx.setLineDash([]);
    hits.push({ target: node, x, y, radius: r });
    const timer = isIntroduced("failure detector") ? recording.timer(node, t) : undefined,
      timerCaption = timer ? drawTimer(ctx, timer, [x, y], r + 5) : "";
    if (node === inspectedNode) {
      ctx.lineWidth = 1;
      ctx.strokeStyle = color;
      ctx.beginPath();
      ctx.arc(x, y, r + 9, 0, 7);
      ctx.stroke();
    }
    ctx.fillStyle = isFilled ? colors.card : down ? colors.fault : color;
    ctx.font = `600 ${Math.round(r * 0.8)}px ${FONT}`;
    ctx.textAlign = "center";
    ctx.textBaseline = "middle";
    const isBackup = recording.data.engine === "primary-backup",
      promised = isIntroduced("rnd") ? recording.protocolState("paxos", node, t)?.rnd : undefined,
      rnd = (isBackup ? state.rnd : promised) ?? -1;
    ctx.fillText(`${node}`, x, rnd < 0 ? y + 1 : y - r * 0.2);
    if (rnd >= 0) {
      ctx.font = `500 10px ${FONT}`;
      if (!isFilled) ctx.fillStyle = colors.mutedText;
      ctx.fillText(`${isBackup ? "view" : "rnd"} ${rnd}`, x, y + r * 0.36, r * 1.6);
    }
    ctx.font = `500 12px ${FONT}`;
    ctx.fillStyle = down || timerCaption || recording.isPartitioned(node, t) ? colors.fault : colors.mutedText;
    const activity = describeRole(recording, node, t);
    const period = activity === "leads" ? ` in ${isBackup ? "view" : "round"} ${state.rnd}` : "";
    const captions = timerCaption
      ? [timerCaption, `${Math.round(timer!.silenceMs)} ms`]
      : [simplify(activity + period), simplify(activity)];
    // A caption stays on its node's side of the center, because the node opposite has one at the same height.
    const side = Math.abs(x - cx) < 1 ? 0 : Math.sign(x - cx);
    const left = side > 0 ? cx + 4 : 1;
    const right = side < 0 ? cx - 4 : w - 1;
    const boxes = captions.map((caption) => {
      const half = ctx.measureText(caption).width / 2;
      const center = Math.max(left + half, Math.min(right - half, x));
      return { caption, x: center, y: y < cy ? y - r - 16 : y + r + 18, half };
    });
    const fits = (box: TextBox) =>
      2 * box.half <= right - left && !coversNode(box) && !texts.some((text) => overlaps(text, box));
    const box = boxes.find(fits) ?? boxes.at(-1)!;
    texts.push(box);
    ctx.fillText(box.caption, box.x, box.y);
  }
  // Label the messages that are clear of nodes and other text.
  if (labels.size <= 8 && minTransitMs < 100) {
    ctx.font = `500 11px ${FONT}`;
    ctx.textAlign = "center";
    ctx.textBaseline = "middle";
    ctx.fillStyle = colors.mutedText;
    for (const [key, [x, y]] of labels) {
      const [src, dst, kind] = key.split(" "),
        [from, to] = [positions.get(Number(src))!, positions.get(Number(dst))!],
        right = x >= cx;
      if (!isIntroduced(kind!)) continue;
      const isFlat = Math.abs(from[1] - to[1]) < 20; // On horizontal links, put the label above or below.
      const half = ctx.measureText(kind!).width / 2,
        label = {
          x: x + (isFlat ? 0 : (right ? 1 : -1) * (10 + half)),
          y: y + (isFlat ? (from[0] < to[0] ? 15 : -14) : 0),
          half,
        };
      const isClipped = label.x < half || label.x > w - half;
      if (isClipped || coversNode(label) || texts.some((text) => overlaps(text, label))) continue;
      texts.push(label);
      ctx.fillText(kind!, label.x, label.y);
    }
  }
  // A client is filled while idle, hollow while waiting, and red when its request is slow.
  for (let i = 0; i < clients; i++) {
    if (!recording.isClientActive(i, t)) continue;
    const [x, y] = positions.get(FIRST_CLIENT_ID + i)!,
      waitTime = recording.waitTime(i, t);
    ctx.beginPath();
    ctx.roundRect(x - 5.5, y - 5.5, 11, 11, 3.5);
    ctx.lineWidth = 1.75;
    ctx.strokeStyle = ctx.fillStyle = waitTime > recording.slowThresholdMs ? colors.fault : colors.faintText;
    if (waitTime < 0) ctx.fill();
    else {
      ctx.stroke();
    }
  }
  return hits;
}
