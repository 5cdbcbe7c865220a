import "./style.css";
import { computed, effect, signal, untracked } from "@preact/signals";
import { render, type JSX } from "preact";
import { useEffect, useRef } from "preact/hooks";
import { EPaxosPanel, instanceMessages, selectedInstance } from "./epaxos/panel";
import { dark } from "./colors";
import {
  FIRST_CLIENT_ID,
  REPLICATION_FAMILIES,
  Recording,
  curlQuotes,
  describeMessage,
  type Call,
  type Event,
  type RecordingData,
  type Message,
} from "./recording";
import { ENGINES, Gallery, type GalleryEntry } from "./gallery";
import { Help, isHelpOpen, toggleHelp } from "./help";
import { drawSequenceDiagram, formatClockTime } from "./sequence";
import { InspectButtons, Inspector, toggleInspector } from "./inspector";
import { Quorums } from "./quorums";
import { LiveRecorder } from "./live";
import { drawLog, drawSlot } from "./log";
import { NodeActions } from "./actions";
import { NodeTable, PlaybackNotice } from "./status";
import { VIEWS } from "./views";
import { link, route } from "./server";
import { describeRole, drawTopology } from "./topology";
import {
  backwards,
  reducedMotion,
  selected,
  recording,
  followLive,
  isFollowingLive,
  seek,
  hiddenFamilies,
  inspectedNode,
  causallyRelated,
  live,
  playing,
  query,
  speed,
  t,
  showCounterexample,
  showLive,
} from "./state";
import { isIntroduced, simplify } from "./terms";
import { drawTimeline } from "./timeline";

const themeVersion = signal(0);
dark.addEventListener("change", () => themeVersion.value++);

let entries: GalleryEntry[] | null = null; // Set if this page is the gallery.
let views: string[] = []; // Set if this page is served by `paxoscluster ui`.
let homeView = ""; // The view to open if the URL names none.

function open(): void {
  const startedAt = performance.now();
  let data = JSON.parse(document.getElementById("recording")!.textContent!) as RecordingData & {
    views?: string[];
    home?: string;
    gallery?: GalleryEntry[];
  };
  if (data.gallery) {
    entries = data.gallery;
    addEventListener("hashchange", () => location.reload());
    const entryData = entries.find((entry) => entry.name === route.value[0])?.recording;
    if (!entryData) return;
    data = entryData;
  }
  if (data.views) {
    views = data.views;
    homeView = data.home!;
    return routeViews();
  }
  if (data.live && !data.updates) return showLive(new LiveRecorder(data));
  const loaded = data.updates ? LiveRecorder.fromCapture(data) : new Recording(data);
  const faults = loaded.data.events.filter((event) => event.kind === "fault" && event.t >= loaded.data.start),
    fault = data.updates ? faults.at(-1) : faults[0];
  if (loaded.data.rule) showCounterexample(loaded);
  t.value = query.has("t")
    ? Math.min(loaded.data.end, loaded.data.start + Number(query.get("t")))
    : fault && !loaded.data.rule
      ? fault.t - 12
      : loaded.data.start;
  recording.value = loaded;
  requestAnimationFrame(() => {
    (window as any).opened = performance.now() - startedAt;
  });
}

const currentView = () => views.find((name) => name === route.value[1]) ?? homeView;

/** Open the view that the URL names, and switch views when it changes. */
function routeViews(): void {
  effect(() => {
    const rest = route.value.slice(2),
      view = VIEWS[currentView()]!;
    return untracked(() => {
      recording.value = live.value = selected.value = inspectedNode.value = null;
      playing.value = isFollowingLive.value = false;
      return view.open(rest);
    });
  });
}

type Draw = (ctx: CanvasRenderingContext2D, w: number, h: number) => void;

/** Return the factor by which the style sheet enlarges the page. The canvases draw in unscaled pixels. */
const getScale = () => parseFloat(getComputedStyle(document.documentElement).fontSize) / 16;

/** A canvas that redraws whenever a signal read by its draw function changes. */
function Canvas(props: {
  name: string;
  label: string;
  draw: Draw;
  attributes?: JSX.IntrinsicElements["canvas"];
  onPoint?: (x: number, y: number, w: number, drag: boolean) => void;
}) {
  const ref = useRef<HTMLCanvasElement>(null);
  useEffect(() => {
    const canvas = ref.current!,
      ctx = canvas.getContext("2d")!,
      size = signal([0, 0]);
    const observer = new ResizeObserver(([entry]) => {
      size.value = [entry!.contentRect.width, entry!.contentRect.height];
    });
    observer.observe(canvas);
    const stop = effect(() => {
      const [w, h] = size.value as [number, number],
        ratio = devicePixelRatio;
      themeVersion.value;
      if (!w || !recording.value) return; // The recording is cleared just before the canvases unmount.
      if (canvas.width !== Math.round(w * ratio)) canvas.width = Math.round(w * ratio);
      if (canvas.height !== Math.round(h * ratio)) canvas.height = Math.round(h * ratio);
      const scale = getScale();
      ctx.setTransform(ratio * scale, 0, 0, ratio * scale, 0, 0);
      props.draw(ctx, w / scale, h / scale);
    });
    return () => {
      stop();
      observer.disconnect();
    };
  }, []);
  const onPointer = (event: PointerEvent, drag: boolean) => {
    if (drag && !event.buttons) return;
    const box = ref.current!.getBoundingClientRect(),
      scale = getScale();
    props.onPoint?.((event.clientX - box.left) / scale, (event.clientY - box.top) / scale, box.width / scale, drag);
  };
  return (
    <canvas
      ref={ref}
      class={props.name}
      role="img"
      aria-label={props.label}
      {...props.attributes}
      onPointerDown={(e) => {
        ref.current!.setPointerCapture(e.pointerId);
        onPointer(e, false);
      }}
      onPointerMove={(e) => onPointer(e, true)}
    />
  );
}

/** Format an event's time: absolute for a fault, and relative to the last fault otherwise. */
const formatEventTime = (rec: Recording, { t: time, kind }: Event) => {
  if (rec.data.from !== undefined) return `${Math.round(time - rec.data.start)} ms`;
  if (kind === "fault")
    return rec.data.live ? formatClockTime(rec, time, 1000) : `${Math.round(time - rec.data.start)} ms`;
  const isFault = (event: Event) => event.kind === "fault";
  const fault =
    rec.data.events.findLast((event) => isFault(event) && event.t <= time + 40) ??
    (rec.data.live ? undefined : rec.data.events.find(isFault));
  const ms = Math.round(time - (fault ? fault.t : rec.data.start));
  if (rec.data.live && (!fault || ms > 10_000)) return formatClockTime(rec, time, 1000);
  return `${ms < 0 ? "−" : "+"}${Math.abs(ms) < 1000 ? `${Math.abs(ms)} ms` : `${Math.abs(ms / 1000).toFixed(1)} s`}`;
};

const formatList = (nodes: number[]) => new Intl.ListFormat("en-GB").format(nodes.map(String));
const formatSubject = (nodes: number[]) =>
  `Node${nodes.length > 1 ? "s" : ""} ${formatList(nodes)} ${nodes.length > 1 ? "are" : "is"}`;

function describeServingNodes(rec: Recording, now: number): string {
  const nodes = rec.data.nodes.filter((node) => rec.state(node, now).role === "leader");
  return nodes.length === rec.data.nodes.length
    ? "Every node serves."
    : `Node${nodes.length > 1 ? "s" : ""} ${formatList(nodes)} serve${nodes.length > 1 ? "" : "s"}.`;
}

/** Describe client activity when no request is slow. */
function describeClientActivity(rec: Recording, now: number): string {
  // In a lesson, the explanations refer to the balance that the player's client was told.
  const reply = rec.data.events.findLast((event) => event.kind === "reply" && event.t <= now),
    balance = reply?.text.match(/the balance is (\d+)/)?.[1];
  if (balance) return `The last reply had a balance of ${balance}.`;
  if (!rec.data.live) return rec.data.calls.length ? "Every client is served." : "";
  if (rec.data.updates)
    return Array.from({ length: rec.data.clients }, (_, client) => rec.isClientActive(client, now)).some(Boolean)
      ? "Every client is served."
      : "";
  const replies = rec.replies.reduce(
    (sum, sample) => sum + (sample.t > now - 1000 && sample.t <= now ? sample.count : 0),
    0,
  );
  return replies
    ? `${replies.toLocaleString("en")} ${replies > 1 ? "replies" : "reply"} per second.`
    : rec.replies.some((sample) => sample.count && Math.abs(sample.t - now) < 10_000)
      ? ""
      : "No client traffic."; // Reply counts can arrive late in a slow browser.
}

const COUNT_WORDS = ["Two", "Three", "Four", "Five", "Six", "Seven", "Eight", "Nine"]; // Spelled out, because a digit would read as a node ID.

/** Summarize the current node and link faults. */
function describeHealth(rec: Recording, now: number): string {
  const { nodes } = rec.data,
    withRole = (role: string) => nodes.filter((node) => rec.state(node, now).role === role);
  const isUnreachable = (node: number) =>
    rec.peers(node, now).length > 0 && rec.peers(node, now).every((peer) => !rec.canReceive(peer, node, now));
  const partitioned = nodes.filter((node) => rec.isPartitioned(node, now)),
    unresponsive = nodes.filter(
      (node) => withRole("paused").includes(node) || (isUnreachable(node) && !partitioned.includes(node)),
    );
  const problems = (
    [
      [withRole("down"), "down"],
      [unresponsive, "unresponsive"],
      [partitioned, "partitioned"],
      [withRole("fenced"), "fenced"],
      [withRole("diverged"), "out of service"],
    ] as const
  )
    .filter(([ids]) => ids.length)
    .map(([ids, status]) => `${formatSubject(ids)} ${status}.`);
  if (problems.length) return problems.join(" ");
  const formatNodes = (ids: number[]) => `node${ids.length > 1 ? "s" : ""} ${formatList(ids)}`;
  for (const node of nodes) {
    const unreachablePeers = rec.peers(node, now).filter((peer) => !rec.canReceive(node, peer, now));
    if (unreachablePeers.length) return `Node ${node} receives nothing from ${formatNodes(unreachablePeers)}.`;
  }
  return withRole("unknown").length ? `There is no data for ${formatNodes(withRole("unknown"))}.` : "All nodes are up.";
}

function Headline() {
  const rec = recording.value!,
    now = t.value,
    leader = rec.leader(now);
  const thresholdMs = rec.data.held ? 0 : rec.slowThresholdMs; // With manual delivery, every request waits for the player.
  const slowWaits = Array.from({ length: rec.data.clients }, (_, client) => rec.waitTime(client, now)).filter(
    (ms) => ms > thresholdMs,
  );
  if (rec.data.rule)
    return (
      <header>
        <h1>
          <span>Why this rule is needed: </span>
          {rec.data.rule}
        </h1>
        <p class="clock">
          <small>step&nbsp;</small>
          {rec.data.events.filter((event) => event.t <= now).length}
          <small>&nbsp;of {rec.data.events.length}</small>
        </p>
      </header>
    );
  const isViolated = rec.data.events.some((event) => event.kind === "violation" && event.t <= now);
  if (isViolated)
    return (
      <header>
        <h1>
          <b class="fault">A safety invariant is violated.</b>
        </h1>
        <p class="clock">
          {Math.round(now - rec.data.start)}
          <small> ms</small>
        </p>
      </header>
    );
  return (
    <header>
      <h1>
        {rec.data.leaderless && leader ? (
          describeServingNodes(rec, now)
        ) : leader ? (
          <>
            Node <b class={`n${leader}`}>{leader}</b> leads.
          </>
        ) : (
          <b class="fault">There is no leader.</b>
        )}{" "}
        <span>
          {describeHealth(rec, now)}{" "}
          {slowWaits.length
            ? `${slowWaits.length === 1 ? "One client waits" : `${COUNT_WORDS[slowWaits.length - 2] ?? slowWaits.length} clients wait`}, ${Math.round(Math.max(...slowWaits))} ms so far.`
            : leader
              ? describeClientActivity(rec, now)
              : ""}
        </span>
      </h1>
      <p class="clock">
        {rec.data.live ? (
          formatClockTime(rec, now, 1000)
        ) : (
          <>
            {Math.round(now - rec.data.start)}
            <small> ms</small>
          </>
        )}
      </p>
    </header>
  );
}

/** Return whether a message may be named and described. In a lesson, that needs its terms to be introduced. */
const canDescribe = (message: Message) => isIntroduced(message.kind[0]) && !!simplify(describeMessage(message));

/** A caption for the latest message. Phase 2 messages are shown only when playback is paused or very slow. */
function Subtitle() {
  const rec = recording.value!,
    now = t.value,
    isSlow = !playing.value || speed.value <= 5;
  let latest: Message | null = null;
  for (const message of rec.between(now - 1, now)) {
    const family = message.kind[1];
    if (
      message.isLost ||
      family === "heartbeat" ||
      !canDescribe(message) ||
      hiddenFamilies.value.has(family) ||
      (REPLICATION_FAMILIES.includes(family) && !isSlow)
    )
      continue;
    if (!latest || message.t >= latest.t) latest = message;
  }
  if (!latest) return <p class="subtitle">&nbsp;</p>;
  return (
    <p class="subtitle">
      <button onClick={() => selectMessage(latest)}>
        <b class={`n${latest.src}`}>Node {latest.src}</b> to {rec.name(latest.dst)}: {latest.kind[0]} (
        {simplify(describeMessage(latest))})
      </button>
    </p>
  );
}

function selectMessage(message: Message | null | undefined): void {
  if (!message) return;
  isHelpOpen.value = false;
  selected.value = message;
  seek(message.arrivedAt);
}

/** Select the most recently completed request. This is the keyboard equivalent of clicking its bar. */
function selectLastCall(): void {
  const rec = recording.value!,
    now = t.value;
  const calls = Array.from({ length: rec.data.clients }, (_, client) => [
    ...rec.callsBetween(client, rec.data.start, now),
  ])
    .flat()
    .filter((call) => call.to !== null && call.to <= now && call.slot >= 0);
  const call = calls.sort((a, b) => b.to! - a.to!).find((other) => rec.findProposal(other));
  selectMessage(call && rec.findProposal(call));
}

const FAMILIES = ["election", "phase 1", "phase 2", "heartbeat"];
const EPAXOS_FAMILIES = ["pre-accept", "slow path", "commit", "recovery", "heartbeat"];
const hasFamily = (family: string) =>
  !!recording.value!.data.live || recording.value!.data.kinds.some((kind) => kind[1] === family);

/** A text alternative to the topology view, for screen readers. */
function TextSummary() {
  const rec = recording.value!,
    now = t.value;
  return (
    <ul class="visually-hidden">
      {rec.data.nodes.map((node) => (
        <li>
          {rec.name(node)} {describeRole(rec, node, now)}.
        </li>
      ))}
    </ul>
  );
}

const announcement = signal(""); // The latest event for screen readers, updated every two seconds. Games announce their own.
setInterval(() => {
  if (recording.value?.data.from === undefined)
    announcement.value = recording.value?.data.events.findLast((event) => event.t <= t.value)?.text ?? "";
}, 2000);

function formatFamily(family: string): string {
  if (family === "phase 2" && recording.value!.data.engine === "primary-backup") return "Replication";
  return family === "heartbeat" ? "Heartbeats" : family[0]!.toUpperCase() + family.slice(1);
}

function Filters() {
  const toggle = (family: string) => {
    const next = new Set(hiddenFamilies.value);
    next.delete(family) || next.add(family);
    hiddenFamilies.value = next;
  };
  const families = (recording.value!.data.leaderless ? EPAXOS_FAMILIES : FAMILIES)
    .filter(hasFamily)
    .filter(isIntroduced);
  if (!families.length) return <div />; // Keeps its row of the grid.
  return (
    <div class="filters" role="group" aria-label="Message filters">
      <span>Show</span>
      {families.map((family) => (
        <button aria-pressed={!hiddenFamilies.value.has(family)} onClick={() => toggle(family)}>
          {formatFamily(family)}
        </button>
      ))}
    </div>
  );
}

/** A key that changes once per event, so that the event list is not rendered on every frame. */
const currentEventKey = computed(() => {
  const events = recording.value?.data.events ?? [],
    index = events.findLastIndex((event) => event.t <= t.value);
  return `${index} of ${events.length} ${events[index]?.t}`;
});

function EventList() {
  currentEventKey.value;
  const rec = recording.value!,
    now = t.peek(),
    events = rec.data.events.filter(
      (event) => (rec.data.live || event.t >= (rec.data.from ?? rec.data.start)) && simplify(event.text),
    );
  const current = events.findLastIndex((event) => event.t <= now);
  const list = useRef<HTMLOListElement>(null);
  useEffect(() => {
    if (inspectedNode.peek() !== null) return; // Keep the inspector in view.
    const side = list.current?.closest(live.value || rec.data.growing ? ".events" : "aside"); // On narrow screens the whole page scrolls, so do not autoscroll there.
    if (rec.data.from === undefined && side && side.scrollHeight > side.clientHeight)
      list.current!.children[current]?.scrollIntoView({ block: "nearest" });
  }, [current]);
  if (!events.length) return rec.data.from === undefined ? <p class="muted">No events yet.</p> : null;
  return (
    <>
      {rec.data.from !== undefined && <h3>Recent events</h3>}
      <ol class="events" ref={list}>
        {events.map((event, i) => (
          <li key={i} class={`${event.kind} ${i === current ? "current" : i > current ? "later" : ""}`}>
            <button
              onClick={() => {
                seek(clampTime(event.t));
                selected.value = null;
              }}
            >
              <time>{rec.data.rule ? i + 1 : formatEventTime(rec, event)}</time>
              <span>{curlQuotes(simplify(event.text))}</span>
            </button>
          </li>
        ))}
      </ol>
    </>
  );
}

function MessageDetails() {
  const message = selected.value!,
    all = [...causallyRelated.value!].filter(canDescribe).sort((a, b) => a.t - b.t),
    first = all[0]?.t ?? 0;
  return (
    <div class="message">
      <button class="close" onClick={() => (selected.value = null)}>
        Back to events
      </button>
      <h2>{canDescribe(message) ? message.kind[0] : "A message"}</h2>
      <blockquote>
        {canDescribe(message) ? simplify(describeMessage(message)) : "A later lesson explains it."}
      </blockquote>
      {all.length > 0 && <h3>Causes and effects</h3>}
      <ol>
        {all.slice(0, 24).map((other) => (
          <li class={other === message ? "current" : ""}>
            <button onClick={() => selectMessage(other)}>
              <time>{Math.round(10 * (other.t - first)) / 10} ms</time>
              <span>
                <b class={other.src >= FIRST_CLIENT_ID ? "" : `n${other.src}`}>{recording.value!.name(other.src)}</b> to{" "}
                {recording.value!.name(other.dst)}
                <br />
                {simplify(describeMessage(other))}
              </span>
            </button>
          </li>
        ))}
      </ol>
    </div>
  );
}

const SPEEDS: [number, string][] = [
  [5, "Very slow"],
  [20, "Slow"],
  [100, "Fast"],
  [1000, "Real time"],
];

/** Return the time of the next or previous event. */
function adjacentEventTime(direction: 1 | -1): number {
  const rec = recording.value!,
    times = rec.data.events.map((event) => event.t).filter((time) => time >= rec.data.start);
  const next = direction > 0 ? times.find((time) => time > t.value) : times.findLast((time) => time < t.value);
  return next ?? (direction > 0 ? rec.data.end : rec.data.start);
}

const step = (direction: 1 | -1) => seek(adjacentEventTime(direction));

function togglePlayback(): void {
  const { start, end, growing } = recording.value!.data;
  playing.value ? seek(t.value) : seek(t.value < end || live.value || growing ? t.value : start, true);
}

function toggleReverse(): void {
  seek(t.value, !backwards.value);
  backwards.value = playing.value;
}

function Controls() {
  return (
    <div class="controls">
      <button aria-label="Previous event" onClick={() => step(-1)}>
        <svg viewBox="0 0 16 16">
          <path d="M4 3v10M13 3 6.5 8l6.5 5z" />
        </svg>
      </button>
      <button aria-label="Play backwards" aria-pressed={backwards.value} onClick={toggleReverse}>
        <svg viewBox="0 0 16 16">
          <path d="M11.5 3 4 8l7.5 5z" />
        </svg>
      </button>
      <button class="play" aria-label={playing.value ? "Pause" : "Play"} onClick={togglePlayback}>
        <svg viewBox="0 0 16 16">{playing.value ? <path d="M5 3v10M11 3v10" /> : <path d="M5 2.5 13 8l-8 5.5z" />}</svg>
      </button>
      <button aria-label="Next event" onClick={() => step(1)}>
        <svg viewBox="0 0 16 16">
          <path d="M12 3v10M3 3l6.5 5L3 13z" />
        </svg>
      </button>
      <div class="speeds" role="group" aria-label="Speed">
        {SPEEDS.map(([ms, name]) => (
          <button
            aria-pressed={!isFollowingLive.value && speed.value === ms}
            onClick={() => {
              isFollowingLive.value = false;
              speed.value = ms;
            }}
          >
            {name}
          </button>
        ))}
        {live.value && (
          <button aria-pressed={isFollowingLive.value} onClick={followLive}>
            Live
          </button>
        )}
      </div>
    </div>
  );
}

const ViewLinks = () => (
  <>
    {views.map((name) => (
      <a href={link(name)} aria-current={name === currentView() ? "page" : undefined}>
        {VIEWS[name]!.title}
      </a>
    ))}
  </>
);

const progressPercent = computed(() => {
  const now = t.value,
    data = recording.value?.data;
  return (data && Math.round((100 * (now - data.start)) / (data.end - data.start))) || 0;
});

let dots: ReturnType<typeof drawTopology> = [],
  arrows: ReturnType<typeof drawSequenceDiagram> = []; // Click targets from the last draw.

const describeCluster = ({ nodes, engine, application }: RecordingData) =>
  [`${nodes.length} nodes`, ENGINES[engine] ?? engine, application].filter(isIntroduced).join(", ");

function Page() {
  const rec = recording.value;
  const view = views.length ? VIEWS[currentView()]! : null;
  if (!rec && (view || entries))
    return (
      <main class="start">
        <nav>
          <strong>Paxos-Twisted</strong>
          <ViewLinks />
        </nav>
        {view ? (
          <view.Landing />
        ) : (
          <Gallery entries={entries!} linkTo={(entry) => entry.recording && `#${entry.name}`} />
        )}
      </main>
    );
  if (!rec) return <p class="loading">{live.value ? "Connecting to the nodes …" : "Loading the replay …"}</p>;
  const selectTarget = (target: Message | Call | number | undefined) => {
    if (typeof target === "number") return toggleInspector(target);
    isHelpOpen.value = false;
    selected.value = (target && "client" in target ? rec.findProposal(target) : target) ?? null;
    if (target) seek(t.value);
  };
  return (
    <main
      class={rec.data.rule ? `rule ${rec.data.proposals ? "" : "bare"}` : ""}
      style={{ "--nodes": rec.data.nodes.length }}
    >
      <nav>
        <strong>Paxos-Twisted</strong>
        <ViewLinks />
        {entries && <a href="#">All rules</a>}
        <button class="key" aria-expanded={isHelpOpen.value} onClick={toggleHelp}>
          Help
        </button>
        <span>
          {rec.data.rule ? "Production engine with one rule disabled" : rec.data.title} · {describeCluster(rec.data)} ·{" "}
          {live.value ? (isFollowingLive.value ? "live" : "replay") : rec.data.live ? "recorded" : "simulated"}
        </span>
      </nav>
      <Headline />
      <section class="now">
        <Canvas
          name="topology"
          label="Cluster topology"
          draw={(ctx, w, h) => {
            dots = drawTopology(
              ctx,
              recording.value!,
              t.value,
              w,
              h,
              causallyRelated.value ?? instanceMessages.value,
              hiddenFamilies.value,
              speed.value * (rec.data.live ? 0.2 : 0.05),
              inspectedNode.value,
            );
          }}
          onPoint={(x, y, _, drag) =>
            !drag &&
            selectTarget(
              dots
                .map((dot) => [Math.hypot(dot.x - x, dot.y - y), dot] as const)
                .filter(([distance, dot]) => distance < dot.radius)
                .sort((a, b) => a[0] - b[0])[0]?.[1].target,
            )
          }
        />
        <InspectButtons />
        <TextSummary />
        <Subtitle />
      </section>
      {view?.CenterPanel ? (
        <section class="middle">
          <view.CenterPanel />
        </section>
      ) : (
        <section class="lanes">
          <Filters />
          {!rec.data.rule && (
            <button class="call" onClick={selectLastCall}>
              Show the previous request
            </button>
          )}
          <Canvas
            name="time"
            label="Message sequence diagram"
            draw={(ctx, w, h) => {
              arrows = drawSequenceDiagram(
                ctx,
                recording.value!,
                t.value,
                rec.data.rule ? rec.data.end * 1.06 : (w < 500 ? 36 : 64) * Math.max(1, speed.value / 20),
                w,
                h,
                causallyRelated.value ?? instanceMessages.value,
                hiddenFamilies.value,
              );
            }}
            onPoint={(x, y, _, drag) =>
              !drag &&
              selectTarget(
                arrows
                  .map((a) => [distanceToSegment(a, x, y), a.target] as const)
                  .filter(([d]) => d < 8)
                  .sort((a, b) => a[0] - b[0])[0]?.[1],
              )
            }
          />
          <Quorums />
        </section>
      )}
      {rec.data.leaderless &&
      !rec.data.updates &&
      (!rec.data.rule || rec.data.instances.some((change) => change.instance)) ? (
        <EPaxosPanel />
      ) : (
        <section class="logs">
          <Canvas
            name="log"
            label="The log of each node"
            draw={(ctx, w, h) => (rec.data.proposals ? drawSlot : drawLog)(ctx, recording.value!, t.value, w, h)}
          />
          {rec.data.leaderless ? (
            <p class="legend">
              <i class="decided" />
              applied. Replicas may order non-interfering commands differently.
            </p>
          ) : (
            <p class="legend" hidden={!!rec.data.proposals}>
              <i class="empty" />
              empty <i class="voted" />
              voted <i class="decided" />
              decided. A box has the color of the node that proposed it.
            </p>
          )}
        </section>
      )}
      <aside>
        <Inspector />
        {isHelpOpen.value ? (
          <Help data={rec.data} />
        ) : selected.value ? (
          <MessageDetails />
        ) : (
          <>
            {view ? <view.Sidebar /> : rec.data.buttons && <NodeActions />}
            <NodeTable />
            <EventList />
          </>
        )}
      </aside>
      <p class="visually-hidden" role="status">
        {announcement}
      </p>
      <footer>
        <PlaybackNotice />
        <Controls />
        <Canvas
          name="line"
          label="Timeline of replies, leaders and faults"
          attributes={{ role: "slider", tabIndex: 0, "aria-valuenow": progressPercent }}
          draw={(ctx, w, h) => drawTimeline(ctx, recording.value!, t.value, w, h)}
          onPoint={(x, _, w) => {
            const { start, end } = recording.value!.data;
            seek(start + Math.min(1, Math.max(0, (x - 8) / (w - 16))) * (end - start));
          }}
        />
      </footer>
    </main>
  );
}

function distanceToSegment(a: { x0: number; y0: number; x1: number; y1: number }, x: number, y: number): number {
  const dx = a.x1 - a.x0,
    dy = a.y1 - a.y0,
    s = Math.max(0, Math.min(1, ((x - a.x0) * dx + (y - a.y0) * dy) / (dx * dx + dy * dy || 1)));
  return Math.hypot(a.x0 + s * dx - x, a.y0 + s * dy - y);
}

const clampTime = (time: number) => Math.max(recording.value!.data.start, Math.min(recording.value!.data.end, time));

const hasPlaybackEnded = ({ data }: Recording) =>
  backwards.value ? t.value === data.start : t.value === data.end && !data.growing;

const REDUCED_MOTION_STEP_MS = 2000;
let lastFrameAt = 0,
  lastStepAt = 0;
function tick(now: number): void {
  const recorder = live.value;
  if (recorder && recorder.now() > -Infinity) {
    recording.value ??= recorder.recording;
    if (isFollowingLive.value && (!reducedMotion.matches || now - lastStepAt > 500)) {
      // With reduced motion, update only twice per second.
      t.value = recorder.now();
      lastStepAt = now;
    }
  }
  const rec = recording.value;
  if (rec && playing.value && !isFollowingLive.value && reducedMotion.matches && rec.data.from === undefined) {
    // With reduced motion, step from event to event.
    if (now - lastStepAt > REDUCED_MOTION_STEP_MS) {
      t.value = adjacentEventTime(backwards.value ? -1 : 1);
      lastStepAt = now;
      if (hasPlaybackEnded(rec)) seek(t.value);
    }
  } else if (rec && playing.value && !isFollowingLive.value) {
    t.value = clampTime(t.value + ((now - lastFrameAt) / 1000) * (backwards.value ? -speed.value : speed.value));
    if (hasPlaybackEnded(rec)) seek(t.value);
  }
  lastFrameAt = now;
  requestAnimationFrame(tick);
}
addEventListener("keydown", (event) => {
  if (!recording.value || (event.target as Element).matches("input, select")) return;
  if (event.key === " " && (event.target as Element).matches("button:focus-visible")) return; // Let Space activate the focused button.
  const isOnTimeline = (event.target as Element).matches(".line"),
    { start, end } = recording.value.data;
  const stride = isOnTimeline ? (end - start) / 100 : 1;
  if (isOnTimeline && (event.key === "Home" || event.key === "End")) {
    event.preventDefault();
    seek(event.key === "Home" ? start : end);
  }
  if (event.key === "End" && live.value) followLive();
  if (event.key === " ") {
    event.preventDefault();
    event.shiftKey ? toggleReverse() : togglePlayback();
  }
  if (event.key === "ArrowRight") event.shiftKey ? step(1) : seek(clampTime(t.value + stride));
  if (event.key === "ArrowLeft") event.shiftKey ? step(-1) : seek(clampTime(t.value - stride));
  if (event.key === "ArrowUp" && selected.value) {
    event.preventDefault();
    selectMessage(selected.value.cause);
  }
  if (event.key === "ArrowDown" && selected.value) {
    event.preventDefault();
    selectMessage(selected.value.effects[0]);
  }
  if (event.key === "Escape") {
    selectedInstance.value = "";
    selected.value = inspectedNode.value = null;
    isHelpOpen.value = false;
  }
});
(window as any).page = { t, playing, speed, selected, recording, seek, followLive };
open();
render(<Page />, document.getElementById("page")!);
requestAnimationFrame(tick);
