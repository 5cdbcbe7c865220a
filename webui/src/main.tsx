import "./style.css";
import { computed, effect, signal, untracked } from "@preact/signals";
import { render, type JSX } from "preact";
import { useEffect, useRef } from "preact/hooks";
import { dark } from "./colors";
import { CLIENT, Film, quoted, says, type Call, type Event, type FilmFile, type Message } from "./recording";
import { ENGINES, Gallery, type Entry } from "./gallery";
import { Help, isHelp, toggleHelp } from "./help";
import { drawLanes, moment } from "./lanes";
import { Live } from "./live";
import { drawLog, drawProof, drawSlot } from "./log";
import { OwnOrders } from "./actions";
import { PARTS } from "./parts";
import { link, place } from "./server";
import { doing, drawStage } from "./stage";
import { backwards, calm, chosen, film, follow, follows, go, hidden, linked, live, playing, query, speed, t, watch } from "./state";
import { drawTimeline } from "./timeline";

const shade = signal(0);
dark.addEventListener("change", () => shade.value++);

let entries: Entry[] | null = null; // if this is the gallery
let parts: string[] = []; // of the server, if this is its page

function open(): void {
  const begun = performance.now();
  let file = JSON.parse(document.getElementById("film")!.textContent!) as FilmFile & { parts?: string[]; gallery?: Entry[] };
  if (file.gallery) {
    entries = file.gallery;
    addEventListener("hashchange", () => location.reload());
    const named = entries.find((entry) => entry.name === place.value[0])?.film;
    if (!named) return;
    file = named;
  }
  if (file.parts) { parts = file.parts; return visit(); }
  if (file.live && !file.told) return watch(new Live(file));
  const one = file.told ? Live.recorded(file) : new Film(file);
  const faults = one.file.events.filter((event) => event.kind === "fault" && event.t >= one.file.start), fault = file.told ? faults.at(-1) : faults[0];
  if (one.file.rule) { speed.value = 2; playing.value = true; } // one has to read along
  t.value = query.has("t") ? Math.min(one.file.end, one.file.start + Number(query.get("t"))) : one.file.proof?.length ? one.file.end : fault && !one.file.rule ? fault.t - 12 : one.file.start;
  film.value = one;
  requestAnimationFrame(() => { (window as any).opened = performance.now() - begun; });
}

/** The page of `paxoscluster page`: whatever part of it the address names. */
function visit(): void {
  effect(() => {
    const [, name, ...rest] = place.value, part = PARTS[name ?? parts[0]!]!;
    return untracked(() => {
      film.value = live.value = chosen.value = null;
      playing.value = follows.value = false;
      return part.open(rest);
    });
  });
}

type Draw = (ctx: CanvasRenderingContext2D, w: number, h: number) => void;

/** A canvas that draws itself again whenever a signal that it has read changes. */
function Picture(props: { name: string; label: string; draw: Draw; more?: JSX.IntrinsicElements["canvas"]; onPoint?: (x: number, y: number, w: number, drag: boolean) => void }) {
  const ref = useRef<HTMLCanvasElement>(null);
  useEffect(() => {
    const canvas = ref.current!, ctx = canvas.getContext("2d")!, size = signal([0, 0]);
    const watch = new ResizeObserver(([entry]) => { size.value = [entry!.contentRect.width, entry!.contentRect.height]; });
    watch.observe(canvas);
    const stop = effect(() => {
      const [w, h] = size.value as [number, number], ratio = devicePixelRatio;
      shade.value;
      if (!w || !film.value) return; // the film goes a moment before its pictures do
      if (canvas.width !== Math.round(w * ratio)) canvas.width = Math.round(w * ratio);
      if (canvas.height !== Math.round(h * ratio)) canvas.height = Math.round(h * ratio);
      ctx.setTransform(ratio, 0, 0, ratio, 0, 0);
      props.draw(ctx, w, h);
    });
    return () => { stop(); watch.disconnect(); };
  }, []);
  const point = (event: PointerEvent, drag: boolean) => {
    if (drag && !event.buttons) return;
    const box = ref.current!.getBoundingClientRect();
    props.onPoint?.(event.clientX - box.left, event.clientY - box.top, box.width, drag);
  };
  return <canvas ref={ref} class={props.name} role="img" aria-label={props.label} {...props.more} onPointerDown={(e) => { ref.current!.setPointerCapture(e.pointerId); point(e, false); }} onPointerMove={(e) => point(e, true)} />;
}

/** When it was: a fault by the clock, and what follows by the time since then. */
const since = (f: Film, { t: time, kind }: Event) => {
  if (f.file.from !== undefined) return `${Math.round(time - f.file.start)} ms`;
  if (kind === "fault") return f.file.live ? moment(f, time, 1000) : `${Math.round(time - f.file.start)} ms`;
  const isFault = (event: Event) => event.kind === "fault";
  const fault = f.file.events.findLast((event) => isFault(event) && event.t <= time + 40) ?? (f.file.live ? undefined : f.file.events.find(isFault));
  const ms = Math.round(time - (fault ? fault.t : f.file.start));
  if (f.file.live && (!fault || ms > 10_000)) return moment(f, time, 1000);
  return `${ms < 0 ? "−" : "+"}${Math.abs(ms) < 1000 ? `${Math.abs(ms)} ms` : `${Math.abs(ms / 1000).toFixed(1)} s`}`;
};

const listed = (nodes: number[]) => new Intl.ListFormat("en-GB").format(nodes.map(String));
const named = (nodes: number[]) => `Node${nodes.length > 1 ? "s" : ""} ${listed(nodes)} ${nodes.length > 1 ? "are" : "is"}`;

function serving(f: Film, now: number): string {
  const nodes = f.file.nodes.filter((node) => f.state(node, now).role === "leader");
  return nodes.length === f.file.nodes.length ? "Every node serves." : `Node${nodes.length > 1 ? "s" : ""} ${listed(nodes)} serve${nodes.length > 1 ? "" : "s"}.`;
}

/** What clients notice, when nobody waits. */
function served(f: Film, now: number): string {
  if (f.file.kept && f.file.calls.some((call) => call.t <= now && (call.to ?? Infinity) > now)) return "A client waits."; // until the player moves
  if (!f.file.live) return f.file.calls.length ? "Every client is served." : "";
  if (f.file.told) return Array.from({ length: f.file.clients }, (_, client) => f.isHere(client, now)).some(Boolean) ? "Every client is served." : "";
  const answers = f.answers.reduce((sum, told) => sum + (told.t > now - 1000 && told.t <= now ? told.count : 0), 0);
  return answers ? `${answers.toLocaleString("en")} answer${answers > 1 ? "s" : ""} a second.` : f.answers.some((told) => told.count && Math.abs(told.t - now) < 10_000) ? "" : "No client asks for anything."; // a slow page hears of answers late
}

const COUNTS = ["Two", "Three", "Four", "Five", "Six", "Seven", "Eight", "Nine"]; // a digit would be taken for a node

/** What is wrong with the nodes, and between them. */
function health(f: Film, now: number): string {
  const { nodes } = f.file, are = (role: string) => nodes.filter((node) => f.state(node, now).role === role);
  const isUnheard = (node: number) => f.peers(node, now).length > 0 && f.peers(node, now).every((peer) => !f.hears(peer, node, now));
  const cut = nodes.filter((node) => f.isCut(node, now)), silent = nodes.filter((node) => are("frozen").includes(node) || (isUnheard(node) && !cut.includes(node)));
  const said = ([[are("down"), "down"], [silent, "silent"], [cut, "cut off"], [are("shut out"), "shut out"]] as const).filter(([some]) => some.length).map(([some, how]) => `${named(some)} ${how}.`);
  if (said.length) return said.join(" ");
  const some = (those: number[]) => `node${those.length > 1 ? "s" : ""} ${listed(those)}`;
  for (const node of nodes) {
    const missed = f.peers(node, now).filter((peer) => !f.hears(node, peer, now));
    if (missed.length) return `Node ${node} does not hear ${some(missed)}.`;
  }
  return are("unknown").length ? `Nothing is known of ${some(are("unknown"))}.` : "All nodes are up.";
}

function Headline() {
  const f = film.value!, now = t.value, lead = f.leader(now);
  const waits = Array.from({ length: f.file.clients }, (_, client) => f.waits(client, now)).filter((ms) => ms > f.patience);
  if (f.file.rule) return <header><h1><span>Why this rule is needed: </span>{f.file.rule}</h1><p class="clock"><small>step&nbsp;</small>{f.file.events.filter((event) => event.t <= now).length}<small>&nbsp;of {f.file.events.length}</small></p></header>;
  const isBroken = f.file.events.some((event) => event.kind === "broken" && event.t <= now);
  if (f.file.claim || isBroken) return <header><h1>{f.file.claim || <b class="fault">The cluster has broken its word.</b>}</h1><p class="clock">{Math.round(now - f.file.start)}<small> ms</small></p></header>;
  return (
    <header>
      <h1>{f.file.leaderless && lead ? serving(f, now) : lead ? <>Node <b class={`n${lead}`}>{lead}</b> leads.</> : <b class="fault">Nobody leads.</b>}{" "}
        <span>{health(f, now)}{" "}
          {waits.length ? `${waits.length === 1 ? "One client waits" : `${COUNTS[waits.length - 2] ?? waits.length} clients wait`}, ${Math.round(Math.max(...waits))} ms so far.` : lead ? served(f, now) : ""}</span></h1>
      <p class="clock">{f.file.live ? moment(f, now, 1000) : <>{Math.round(now - f.file.start)}<small> ms</small></>}</p>
    </header>
  );
}

/** What was said last, in words: elections and phase 1 always, everyday messages only when time stands still. */
function Subtitle() {
  const f = film.value!, now = t.value, still = !playing.value || speed.value <= 5;
  let best: Message | null = null;
  for (const message of f.between(now - 1, now)) {
    const family = message.kind[1];
    if (message.isLost || family === "heartbeat" || hidden.value.has(family) || (family === "phase 2" && !still)) continue;
    if (!best || message.t >= best.t) best = message;
  }
  if (!best) return <p class="subtitle">&nbsp;</p>;
  return <p class="subtitle"><button onClick={() => choose(best)}><b class={`n${best.src}`}>{f.file.names?.[best.src] ?? `Node ${best.src}`}</b> to {f.name(best.dst)}: “{says(best)}”</button></p>;
}

function choose(message: Message | null | undefined): void {
  if (!message) return;
  isHelp.value = false; chosen.value = message; go(message.came);
}

/** For the keyboard: as a click on the bar of the call that was answered last. */
function chooseCall(): void {
  const f = film.value!, now = t.value;
  const calls = Array.from({ length: f.file.clients }, (_, client) => [...f.under(client, f.file.start, now)]).flat().filter((call) => call.to !== null && call.to <= now && call.slot >= 0);
  const call = calls.sort((a, b) => b.to! - a.to!).find((one) => f.carrier(one));
  choose(call && f.carrier(call));
}

const FAMILIES = ["election", "phase 1", "phase 2", "heartbeat"];
const KINDS_SHOWN = 8; // of messages of programs that are judged
const shown = (family: string) => !!film.value!.file.live || film.value!.file.kinds.some((kind) => kind[1] === family);

/** What the pictures show, for those who do not see them. */
function InWords() {
  const f = film.value!, now = t.value;
  return <ul class="unseen">{f.file.nodes.map((node) => <li>{f.name(node)} {doing(f, node, now)}.</li>)}</ul>;
}

const spoken = signal(""); // the newest event, for screen readers: one in two seconds is enough. A game speaks for itself
setInterval(() => { if (film.value?.file.from === undefined) spoken.value = film.value?.file.events.findLast((event) => event.t <= t.value)?.text ?? ""; }, 2000);

function Filters() {
  const flip = (family: string) => { const next = new Set(hidden.value); next.delete(family) || next.add(family); hidden.value = next; };
  const { claim, kinds } = film.value!.file, families = claim ? kinds.slice(0, KINDS_SHOWN).map(([kind]) => kind) : FAMILIES.filter(shown);
  return <div class="filters" role="group" aria-label="Messages that are shown"><span>Show</span>{families.map((family) => <button aria-pressed={!hidden.value.has(family)} onClick={() => flip(family)}>{claim ? family : family[0]!.toUpperCase() + family.slice(1) + (family === "heartbeat" ? "s" : "")}</button>)}</div>;
}

/** Where the story is: it changes with each event, not with each frame. */
const reached = computed(() => {
  const events = film.value?.file.events ?? [], at = events.findLastIndex((event) => event.t <= t.value);
  return `${at} of ${events.length} ${events[at]?.t}`;
});

function Story() {
  reached.value;
  const f = film.value!, now = t.peek(), events = f.file.events.filter((event) => f.file.live || event.t >= (f.file.from ?? f.file.start));
  const current = events.findLastIndex((event) => event.t <= now);
  const list = useRef<HTMLOListElement>(null);
  useEffect(() => {
    const side = list.current?.closest("aside"); // on a telephone the whole page scrolls, and that is up to whoever reads it
    if (f.file.from === undefined && side && side.scrollHeight > side.clientHeight) list.current!.children[current]?.scrollIntoView({ block: "nearest" });
  }, [current]);
  if (!events.length) return f.file.from === undefined ? <p class="quiet">Here stands what happens to the nodes. Nothing has happened yet.</p> : null;
  return (
    <>{f.file.from !== undefined && <h3>What has just happened</h3>}
    <ol class="story" ref={list}>
      {events.map((event, i) => (
        <li key={i} class={`${event.kind} ${i === current ? "current" : i > current ? "later" : ""}`}>
          <button onClick={() => { go(within(event.t)); chosen.value = null; }}><time>{f.file.rule ? i + 1 : since(f, event)}</time><span>{quoted(event.text)}</span></button>
        </li>
      ))}
    </ol></>
  );
}

function Chosen() {
  const message = chosen.value!, all = [...linked.value!].sort((a, b) => a.t - b.t), first = all[0]!.t;
  return (
    <div class="message">
      <button class="close" onClick={() => (chosen.value = null)}>Back to the story</button>
      <h2>{message.kind[0]}</h2>
      <blockquote>{says(message)}</blockquote>
      <h3>What led to it, and what came of it</h3>
      <ol>
        {all.slice(0, 24).map((one) => (
          <li class={one === message ? "current" : ""}>
            <button onClick={() => choose(one)}>
              <time>{Math.round(10 * (one.t - first)) / 10} ms</time>
              <span><b class={one.src >= CLIENT ? "" : `n${one.src}`}>{film.value!.name(one.src)}</b> to {film.value!.name(one.dst)}<br />{says(one)}</span>
            </button>
          </li>
        ))}
      </ol>
    </div>
  );
}

const SPEEDS: [number, string][] = [[5, "Very slow"], [20, "Slow"], [100, "Quick"], [1000, "Real time"]];

/** When the next event is, or the one before. */
function beside(way: 1 | -1): number {
  const f = film.value!, times = f.file.events.map((event) => event.t).filter((time) => time >= f.file.start);
  const next = way > 0 ? times.find((time) => time > t.value) : times.findLast((time) => time < t.value);
  return next ?? (way > 0 ? f.file.end : f.file.start);
}

const step = (way: 1 | -1) => go(beside(way));

function turn(): void {
  const { start, end } = film.value!.file;
  playing.value ? go(t.value) : go(t.value < end || live.value ? t.value : start, true);
}

function rewind(): void {
  go(t.value, !backwards.value);
  backwards.value = playing.value;
}

function Controls() {
  return (
    <div class="controls">
      <button aria-label="Event before" onClick={() => step(-1)}><svg viewBox="0 0 16 16"><path d="M4 3v10M13 3 6.5 8l6.5 5z" /></svg></button>
      <button aria-label="Play backwards" aria-pressed={backwards.value} onClick={rewind}><svg viewBox="0 0 16 16"><path d="M11.5 3 4 8l7.5 5z" /></svg></button>
      <button class="play" aria-label={playing.value ? "Pause" : "Play"} onClick={turn}>
        <svg viewBox="0 0 16 16">{playing.value ? <path d="M5 3v10M11 3v10" /> : <path d="M5 2.5 13 8l-8 5.5z" />}</svg>
      </button>
      <button aria-label="Next event" onClick={() => step(1)}><svg viewBox="0 0 16 16"><path d="M12 3v10M3 3l6.5 5L3 13z" /></svg></button>
      <div class="speeds" role="group" aria-label="Speed">
        {SPEEDS.map(([ms, name]) => <button aria-pressed={!follows.value && speed.value === ms} onClick={() => { follows.value = false; speed.value = ms; }}>{name}</button>)}
        {live.value && <button aria-pressed={follows.value} onClick={follow}>Live</button>}
      </div>
    </div>
  );
}

const Parts = () => <>{parts.map((name) => <a href={link(name)} aria-current={name === (place.value[1] ?? parts[0]) ? "page" : undefined}>{PARTS[name]!.title}</a>)}</>;

const percent = computed(() => { const now = t.value, file = film.value?.file; return (file && Math.round((100 * (now - file.start)) / (file.end - file.start))) || 0; });

let dots: ReturnType<typeof drawStage> = [], arrows: ReturnType<typeof drawLanes> = []; // what can be pointed at

function Page() {
  const f = film.value;
  const part = parts.length ? PARTS[place.value[1] ?? parts[0]!]! : null;
  if (entries && !f) return <Gallery entries={entries} />;
  if (!f && part) return <main class="start"><nav><strong>Paxos-Twisted</strong><Parts /></nav><part.Start /></main>;
  if (!f) return <p class="loading">{live.value ? "Asking the nodes …" : "Opening the film …"}</p>;
  const pick = (what: Message | Call | undefined) => { isHelp.value = false; chosen.value = (what && "client" in what ? f.carrier(what) : what) ?? null; if (what) go(t.value); };
  return (
    <main class={f.file.rule ? `rule ${f.file.proposals ? "" : "bare"}` : ""} style={{ "--nodes": f.file.nodes.length }}>
      <nav><strong>Paxos-Twisted</strong><Parts />{entries && <a href="#">All rules</a>}<button class="key" aria-expanded={isHelp.value} onClick={toggleHelp}>Help</button><span>{f.file.claim ? f.file.title : <>{f.file.rule ? "The shipped engine with one rule switched off" : f.file.title} · {f.file.nodes.length} nodes, {ENGINES[f.file.engine] ?? f.file.engine}, {f.file.application} · {live.value ? "live" : f.file.live ? "recorded" : "simulated"}</>}</span></nav>
      <Headline />
      <section class="now"><Picture name="stage" label="The cluster now" draw={(ctx, w, h) => { dots = drawStage(ctx, film.value!, t.value, w, h, linked.value, hidden.value, speed.value * (f.file.live ? 0.2 : 0.05)); }}
        onPoint={(x, y, _, drag) => !drag && pick(dots.map((dot) => [Math.hypot(dot.x - x, dot.y - y), dot.message] as const).filter(([far]) => far < 16).sort((a, b) => a[0] - b[0])[0]?.[1])} /><InWords /><Subtitle /></section>
      {part?.Middle ? <section class="middle"><part.Middle /></section> : <section class="lanes"><Filters />{!f.file.rule && !f.file.claim && <button class="call" onClick={chooseCall}>Show the call before</button>}<Picture name="time" label="Messages between the nodes, time to the right" draw={(ctx, w, h) => { arrows = drawLanes(ctx, film.value!, t.value, f.file.rule ? f.file.end * 1.06 : (w < 500 ? 36 : 64) * Math.max(1, speed.value / 20), w, h, linked.value, hidden.value); }}
        onPoint={(x, y, _, drag) => !drag && pick(arrows.map((a) => [far(a, x, y), a.what] as const).filter(([d]) => d < 8).sort((a, b) => a[0] - b[0])[0]?.[1])} /></section>}
      <section class="logs"><Picture name="log" label={f.file.claim ? "The calls that show it" : "The log of each node"} draw={(ctx, w, h) => (f.file.claim ? drawProof : f.file.proposals ? drawSlot : drawLog)(ctx, film.value!, t.value, w, h)} />
        {f.file.claim ? null : f.file.leaderless ? <p class="legend"><i class="decided" />applied. Each node has its own order, where that makes no difference.</p> : <p class="legend" hidden={!!f.file.proposals}><i class="empty" />empty <i class="voted" />voted for <i class="decided" />decided. A slot has the colour of the leader that asked for the votes.</p>}</section>
      <aside>{isHelp.value ? <Help file={f.file} /> : chosen.value ? <Chosen /> : <>{part ? <part.Side /> : f.file.buttons && <OwnOrders />}<Story /></>}</aside>
      <p class="unseen" role="status">{spoken}</p>
      <footer><Controls />
        <Picture name="line" label="The whole film: answers to clients, leaders and faults" more={{ role: "slider", tabIndex: 0, "aria-valuenow": percent }} draw={(ctx, w, h) => drawTimeline(ctx, film.value!, t.value, w, h)}
          onPoint={(x, _, w) => { const { start, end } = film.value!.file; go(start + Math.min(1, Math.max(0, (x - 8) / (w - 16))) * (end - start)); }} /></footer>
    </main>
  );
}

function far(a: { x0: number; y0: number; x1: number; y1: number }, x: number, y: number): number {
  const dx = a.x1 - a.x0, dy = a.y1 - a.y0, s = Math.max(0, Math.min(1, ((x - a.x0) * dx + (y - a.y0) * dy) / (dx * dx + dy * dy || 1)));
  return Math.hypot(a.x0 + s * dx - x, a.y0 + s * dy - y);
}

const within = (time: number) => Math.max(film.value!.file.start, Math.min(film.value!.file.end, time));

const CALM_MS = 2000;
let before = 0, moved = 0;
function tick(now: number): void {
  const one = live.value;
  if (one && one.now() > -Infinity) {
    film.value ??= one.film;
    if (follows.value && (!calm.matches || now - moved > 500)) { // twice a second, then
      t.value = one.now(); moved = now; }
  }
  const f = film.value;
  if (f && playing.value && !follows.value && calm.matches && f.file.from === undefined) { // from event to event, then
    if (now - moved > CALM_MS) {
      t.value = beside(backwards.value ? -1 : 1); moved = now;
      if (t.value === (backwards.value ? f.file.start : f.file.end)) go(t.value);
    }
  } else if (f && playing.value && !follows.value) {
    t.value = within(t.value + ((now - before) / 1000) * (backwards.value ? -speed.value : speed.value));
    if (t.value === (backwards.value ? f.file.start : f.file.end)) go(t.value);
  }
  before = now;
  requestAnimationFrame(tick);
}
addEventListener("keydown", (event) => {
  if (!film.value || (event.target as Element).matches("input, select")) return;
  if (event.key === " " && (event.target as Element).matches("button:focus-visible")) return; // it means that button
  const isOnLine = (event.target as Element).matches(".line"), { start, end } = film.value.file;
  const stride = isOnLine ? (end - start) / 100 : 1;
  if (isOnLine && (event.key === "Home" || event.key === "End")) { event.preventDefault(); go(event.key === "Home" ? start : end); }
  if (event.key === "End" && live.value) follow();
  if (event.key === " ") { event.preventDefault(); event.shiftKey ? rewind() : turn(); }
  if (event.key === "ArrowRight") event.shiftKey ? step(1) : go(within(t.value + stride));
  if (event.key === "ArrowLeft") event.shiftKey ? step(-1) : go(within(t.value - stride));
  if (event.key === "ArrowUp" && chosen.value) { event.preventDefault(); choose(chosen.value.cause); } // what led to it
  if (event.key === "ArrowDown" && chosen.value) { event.preventDefault(); choose(chosen.value.effects[0]); }
  if (event.key === "Escape") { chosen.value = null; isHelp.value = false; }
});
(window as any).page = { t, playing, speed, chosen, film, go, follow };
open();
render(<Page />, document.getElementById("page")!);
requestAnimationFrame(tick);
