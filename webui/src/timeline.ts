// The whole film in one line: answers that clients got, who led, and each fault.
import type { Film } from "./recording";
import { palette } from "./colors";

const FONT = "'Inter Variable', system-ui, sans-serif";

let counted: { film: Film; w: number; counts: number[] } | null = null; // a film from disk does not change

export function drawTimeline(ctx: CanvasRenderingContext2D, film: Film, t: number, w: number, h: number): void {
  const c = palette(), { start, end, events, calls, nodes } = film.file;
  ctx.clearRect(0, 0, w, h);
  const x = (time: number) => 8 + ((time - start) / (end - start)) * (w - 16), base = h - 26;
  const bars = Math.floor(w / 6), isKnown = !film.file.live && counted?.film === film && counted.w === w;
  const counts = isKnown ? counted!.counts : new Array<number>(bars).fill(0);
  const bar = (t: number) => Math.max(0, Math.min(bars - 1, Math.floor((x(t) / w) * bars)));
  if (!isKnown) for (const call of calls) if (call.to !== null) counts[bar(call.to)]!++;
  for (const { t, since, count } of film.answers) {
    const from = (x(since) / w) * bars, to = (x(t) / w) * bars; // each bar gets the part that it covers
    for (let i = bar(since); i <= bar(t); i++) counts[i]! += (count * Math.max(0, Math.min(to, i + 1) - Math.max(from, i))) / (to - from || 1);
  }
  counted = { film, w, counts };
  const most = Math.max(...counts, 1);
  counts.forEach((count, i) => {
    const at = i * (w / bars), height = (count / most) * (base - 22);
    ctx.fillStyle = at <= x(t) ? c.soft : c.faint;
    ctx.fillRect(Math.round(at), base - height, 4, height);
  });
  // Who leads.
  ctx.fillStyle = c.line; ctx.beginPath(); ctx.roundRect(8, base + 5, w - 16, 5, 2.5); ctx.fill();
  if (!film.file.leaderless) for (const node of nodes) for (let at = start; at < end; ) {
    const next = Math.min(film.next(node, at), end);
    if (film.state(node, at).role === "leader") { ctx.fillStyle = c.nodes[node]!; ctx.fillRect(x(at), base + 5, Math.max(1, x(next) - x(at)), 5); }
    at = next;
  }
  ctx.font = `500 12px ${FONT}`; ctx.textBaseline = "alphabetic";
  let free = 0;
  for (const event of events) if (event.kind === "fault" || event.kind === "return") {
    const at = x(event.t), fault = event.kind === "fault";
    ctx.strokeStyle = ctx.fillStyle = fault ? c.fault : c.soft; ctx.lineWidth = 1.5;
    ctx.beginPath(); ctx.moveTo(at, 16); ctx.lineTo(at, base + 10); ctx.stroke();
    const text = event.text.replace(/\.$/, ""), width = ctx.measureText(text).width, start = Math.min(at, w - width);
    if (start < free) continue; // no room for these words: the mark must do
    ctx.textAlign = "left"; ctx.fillText(text, start, 11); free = start + width + 12;
  }
  ctx.fillStyle = c.ink; ctx.fillRect(x(t) - 1, 16, 2, base - 4);
  ctx.beginPath(); ctx.arc(x(t), base + 7.5, 7, 0, 7); ctx.fill();
  ctx.fillStyle = c.page; ctx.beginPath(); ctx.arc(x(t), base + 7.5, 2.5, 0, 7); ctx.fill();
}
