// The timeline: an overview of reply throughput, leadership and faults across the whole recording.
import type { Recording } from "./recording";
import { palette } from "./colors";
import { simplify } from "./terms";

const FONT = "'Inter Variable', system-ui, sans-serif";

let cached: { recording: Recording; w: number; counts: number[] } | null = null; // Saved recordings never change, so cache their histogram.

/** Label a leader's time without data, which would otherwise look like a time without replies. */
function labelMissingReplies(ctx: CanvasRenderingContext2D, node: number, from: number, to: number, y: number): void {
  ctx.font = `400 12px ${FONT}`;
  const text = [`No data on the replies of node ${node}`, "No data"].find(
    (label) => ctx.measureText(label).width < to - from,
  );
  if (!text) return;
  ctx.fillStyle = palette().mutedText;
  ctx.textAlign = "center";
  ctx.textBaseline = "bottom";
  ctx.fillText(text, (from + to) / 2, y);
}

export function drawTimeline(
  ctx: CanvasRenderingContext2D,
  recording: Recording,
  t: number,
  w: number,
  h: number,
): void {
  const colors = palette(),
    { start, end, events, calls, nodes } = recording.data;
  ctx.clearRect(0, 0, w, h);
  const x = (time: number) => 8 + ((time - start) / (end - start)) * (w - 16),
    base = h - 26;
  const bars = Math.floor(w / 6),
    isCached = !recording.data.live && cached?.recording === recording && cached.w === w;
  const counts = isCached ? cached!.counts : new Array<number>(bars).fill(0);
  const bar = (t: number) => Math.max(0, Math.min(bars - 1, Math.floor((x(t) / w) * bars)));
  if (!isCached) for (const call of calls) if (call.to !== null) counts[bar(call.to)]!++;
  for (const { t, since, count } of recording.replies) {
    const from = (x(since) / w) * bars,
      to = (x(t) / w) * bars; // Distribute the count over the bars that it overlaps.
    for (let i = bar(since); i <= bar(t); i++)
      counts[i]! += (count * Math.max(0, Math.min(to, i + 1) - Math.max(from, i))) / (to - from || 1);
  }
  cached = { recording, w, counts };
  const maxCount = Math.max(...counts, 1);
  counts.forEach((count, i) => {
    const position = i * (w / bars),
      height = (count / maxCount) * (base - 22);
    ctx.fillStyle = position <= x(t) ? colors.mutedText : colors.faintText;
    ctx.fillRect(Math.round(position), base - height, 4, height);
  });
  // Leadership.
  ctx.fillStyle = colors.line;
  ctx.beginPath();
  ctx.roundRect(8, base + 5, w - 16, 5, 2.5);
  ctx.fill();
  if (!recording.data.leaderless)
    for (const node of nodes)
      for (let position = start; position < end;) {
        const next = Math.min(recording.next(node, position), end);
        if (recording.state(node, position).role === "leader") {
          ctx.fillStyle = colors.nodes[node]!;
          ctx.fillRect(x(position), base + 5, Math.max(1, x(next) - x(position)), 5);
          if (recording.lacksProgress(node, next - 1)) labelMissingReplies(ctx, node, x(position), x(next), base);
        }
        position = next;
      }
  ctx.font = `500 12px ${FONT}`;
  ctx.textBaseline = "alphabetic";
  let labelEnd = 0;
  for (const event of events)
    if (event.kind === "fault" || event.kind === "recovery") {
      const position = x(event.t),
        fault = event.kind === "fault";
      ctx.strokeStyle = ctx.fillStyle = fault ? colors.fault : colors.mutedText;
      ctx.lineWidth = 1.5;
      ctx.beginPath();
      ctx.moveTo(position, 16);
      ctx.lineTo(position, base + 10);
      ctx.stroke();
      const text = simplify(event.text).replace(/\.$/, ""),
        width = ctx.measureText(text).width,
        start = Math.min(position, w - width);
      if (start < labelEnd) continue; // Skip a label that would overlap the previous one.
      ctx.textAlign = "left";
      ctx.fillText(text, start, 11);
      labelEnd = start + width + 12;
    }
  ctx.fillStyle = colors.text;
  ctx.fillRect(x(t) - 1, 16, 2, base - 4);
  ctx.beginPath();
  ctx.arc(x(t), base + 7.5, 7, 0, 7);
  ctx.fill();
  ctx.fillStyle = colors.page;
  ctx.beginPath();
  ctx.arc(x(t), base + 7.5, 2.5, 0, 7);
  ctx.fill();
}
