// Live recordings. The browser polls every node's flight recorder and merges the results, so the view keeps working
// when the node that served the page fails.
import { signal } from "@preact/signals";
import { CallTracker } from "./calls";
import { ClusterHistory, type Silence } from "./history";
import { MessageMatcher, type Coverage } from "./matching";
import {
  Recording,
  type Event,
  type Message,
  type NodeHealth,
  type RecordingData,
  type RecordingSegment,
  type RecordingUpdate,
} from "./recording";

/** Fetch a node's new data, or say why there is none. */
export type Poll = (url: string, after: number) => Promise<RecordingUpdate | Silence>;

const httpPoll: Poll = async (url, after) => {
  try {
    const response = await fetch(`${url}/segments?after=${after}`, { signal: AbortSignal.timeout(POLL_TIMEOUT_MS) });
    return response.ok ? await response.json() : "unknown";
  } catch {
    return "unknown"; // A browser cannot tell a dead node from a stopped proxy or a failed network.
  }
};

/** The polling state of one node. */
interface Source extends Coverage {
  node: number;
  url: string;
  /** The end of its last segment, in Unix µs on its own clock. */
  after: number;
  /** The start time of the poll in flight, if any. */
  polledAt: number | null;
  /** Why the last poll brought no data, or null if it did. */
  silence: Silence | null;
  /** Its clock minus the recording time. */
  offset: number | null;
  /** The error bound of `offset`. */
  uncertainty: number;
  /** Its totals at the end of its last segment. */
  replies: number;
  adu: number;
}

/** The order in which rows with the same time are applied. */
const Order = { PROGRESS: 0, SEND: 1, ARRIVAL: 2, CALL: 3, SAMPLE: 4, SEGMENT_END: 5 };

/** A change to the recording that waits until all nodes have reported its time. */
interface Row {
  t: number;
  order: number;
  apply: (t: number) => void;
}

const POLL_INTERVAL_MS = 100;
const SILENT_POLL_INTERVAL_MS = 400;
export const POLL_TIMEOUT_MS = 5000;
const MERGE_TIMEOUT_MS = 700; // Merging proceeds without a node whose poll takes longer.
const UNRESPONSIVE_MS = 2000; // A node whose poll takes longer is unresponsive, unless its peers say otherwise.
const DELAY_MS = 300; // The live view lags by this much, so that all nodes have reported.
const PRUNE_INTERVAL_MS = 5000;
const RETENTION_MS = 180_000;
const MESSAGES_MAX = 60_000;

const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

export class LiveRecorder {
  readonly recording: Recording;
  /** A counter that increases when the recording's roles, faults or events change. */
  readonly version = signal(0);
  /** The latest health report of each node. */
  readonly health = new Map<number, NodeHealth>();
  private readonly sources: Source[];
  private readonly history: ClusterHistory;
  private readonly messages: MessageMatcher;
  private readonly calls: CallTracker;
  private readonly startedAt = performance.now();
  private readonly closing = new AbortController();
  private rows: Row[] = [];
  private mergedUntil = -Infinity; // All data up to this time is in the recording.
  private lastPrunedAt = -Infinity;

  /** Start polling the nodes, unless `poll` is null. */
  constructor(data: RecordingData, poll: Poll | null = httpPoll) {
    this.recording = new Recording(data);
    this.history = new ClusterHistory(this.recording);
    this.messages = new MessageMatcher(this.recording, (node) => this.source(node));
    this.calls = new CallTracker(this.recording);
    this.sources = data.nodes.map((node) => ({
      node,
      url: data.live![node] ?? "",
      after: 0,
      since: Infinity,
      completeUntil: -Infinity,
      isGone: !data.live![node],
      polledAt: null,
      silence: data.live![node] ? null : "unknown",
      offset: null,
      uncertainty: 0,
      replies: -1,
      adu: -1,
    }));
    if (!poll) return;
    this.recording.date = Date.now();
    this.restoreEvents();
    addEventListener("pagehide", () => this.saveEvents(), { signal: this.closing.signal });
    for (const source of this.sources) if (source.url) void this.pollLoop(source, poll);
    void this.mergeLoop();
  }

  /** Stop polling. */
  close(): void {
    this.saveEvents();
    this.closing.abort();
  }

  /** Build a complete recording from exported flight recorder data. */
  static fromCapture(data: RecordingData): Recording {
    const live = new LiveRecorder(data, null);
    const { recording } = live;
    const captured = live.sources.filter((source) => data.updates![source.node]?.[1].segments.length);
    const getStart = ({ node }: Source) =>
      (data.updates![node]![1].segments[0]!.start - data.updates![node]![0]) / 1000;
    recording.date = Math.min(Date.now(), ...captured.map(getStart));
    for (const source of captured) {
      source.offset = recording.date + data.updates![source.node]![0] / 1000;
      source.since = getStart(source) - recording.date;
    }
    for (const source of captured) live.onUpdate(source, data.updates![source.node]![1]);
    // The nodes are asked at slightly different times. One that is behind by more was captured before it failed.
    const end = Math.max(0, ...captured.map((source) => source.completeUntil));
    for (const source of captured) {
      source.isGone = source.completeUntil < end - DELAY_MS;
      if (source.isGone) live.history.addSilence(source.node, "unknown", source.completeUntil);
    }
    live.merge(end);
    recording.updateSlowThreshold();
    return recording;
  }

  private get time(): number {
    return performance.now() - this.startedAt;
  }

  private source(node: number): Source {
    return this.sources.find((source) => source.node === node)!;
  }

  /** Return whether t precedes the node's own data, because it restarted, discarded that data or never replied. */
  private isUnreported(node: number, t: number): boolean {
    return this.recording.data.nodes.includes(node) && t < this.source(node).since;
  }

  /** Return the latest time that can be displayed. */
  now(): number {
    return Math.min(this.mergedUntil, this.time - DELAY_MS);
  }

  // Storage. Without it, as in a private window, a reload shows only the events that the nodes still have.

  private get storageKey(): string {
    return `events of ${this.recording.data.title}`;
  }

  private saveEvents(): void {
    try {
      sessionStorage.setItem(this.storageKey, JSON.stringify(this.history.save()));
    } catch {}
  }

  private restoreEvents(): void {
    try {
      this.history.restore(JSON.parse(sessionStorage.getItem(this.storageKey) ?? "{}"));
    } catch {}
  }

  // Polling

  private async pollLoop(source: Source, poll: Poll): Promise<void> {
    while (!this.closing.signal.aborted) {
      const polledAt = (source.polledAt = this.time);
      const result = await poll(source.url, source.after);
      source.polledAt = null;
      if (typeof result === "string") {
        const hasTimedOut = result === "unknown" && this.time - polledAt > UNRESPONSIVE_MS;
        if (hasTimedOut) this.onSilence(source, "paused", polledAt);
        else this.onSilence(source, result, this.time);
      } else if (!result.health && !result.segments.length) this.onSilence(source, "starting", this.time);
      else {
        this.estimateOffset(source, result.now / 1000, polledAt, this.time);
        this.onUpdate(source, result);
      }
      this.mergeReported();
      await sleep(source.silence ? SILENT_POLL_INTERVAL_MS : POLL_INTERVAL_MS);
      while (document.hidden) await sleep(POLL_INTERVAL_MS); // Suspend polling in background tabs.
    }
  }

  /** Keep the view moving when no poll returns, as when all nodes are paused. */
  private async mergeLoop(): Promise<void> {
    while (!this.closing.signal.aborted) {
      await sleep(2 * POLL_INTERVAL_MS);
      for (const source of this.sources) {
        const { polledAt, silence } = source;
        if (polledAt === null || (silence && silence !== "unknown")) continue;
        const waitedMs = this.time - polledAt;
        if (waitedMs > UNRESPONSIVE_MS) this.onSilence(source, "paused", polledAt);
        // The first response is large, and the recording starts where the first merged data does.
        else if (waitedMs > MERGE_TIMEOUT_MS && source.after) this.onSilence(source, "unknown", polledAt);
      }
      this.mergeReported();
    }
  }

  private onSilence(source: Source, silence: Silence, since: number): void {
    source.silence = silence;
    this.history.addSilence(source.node, silence, since);
    source.isGone = silence === "down" || this.recording.state(source.node, Infinity).role === "down";
  }

  private onUpdate(source: Source, update: RecordingUpdate): void {
    const toLocalTime = (date: number) => date / 1000 - source.offset!;
    source.silence = null;
    source.isGone = false;
    if (update.health) this.health.set(source.node, update.health);
    if (source.since === Infinity) source.since = toLocalTime(update.segments[0]?.start ?? Infinity);
    this.addEvents(source, update.event_history, toLocalTime(0));
    for (const segment of update.segments) this.addSegment(source, segment);
    this.history.setIncarnation(source.node, update.health?.incarnation ?? "");
    source.completeUntil = toLocalTime(update.complete_until);
  }

  /**
   * Estimate a node's clock offset to within half the round-trip time.
   *
   * Indistinguishable clocks share one offset, so that errors of the estimate do not reorder their events.
   */
  private estimateOffset(source: Source, remoteTime: number, polledAt: number, arrivedAt: number): void {
    const offset = remoteTime - (polledAt + arrivedAt) / 2;
    const uncertainty = (arrivedAt - polledAt) / 2;
    const isNew = source.offset === null || Math.abs(offset - source.offset) > uncertainty + source.uncertainty + 20; // The clock was stepped.
    if (!isNew) return;
    const browser = { offset: this.recording.date, uncertainty: 2 };
    const matching = [browser, ...this.sources].find(
      (other) =>
        other !== source && other.offset !== null && Math.abs(other.offset - offset) <= uncertainty + other.uncertainty,
    );
    source.offset = matching?.offset ?? offset;
    source.uncertainty = uncertainty;
  }

  /** Add events whose times are in microseconds since the recording time `origin`. */
  private addEvents(source: Source, reported: Event[], origin: number): void {
    const events = reported.map((event) => ({ ...event, t: origin + event.t / 1000 }));
    this.history.addEvents(source.node, events);
    for (const { t, node, status } of events)
      if (status === "down" && t >= source.since && this.recording.data.nodes.includes(node))
        this.rows.push({
          t,
          order: Order.SAMPLE,
          apply: () => this.calls.onCrash(node, t, this.source(node).completeUntil),
        });
  }

  private addSegment(source: Source, segment: RecordingSegment): void {
    const start = segment.start / 1000 - source.offset!;
    const duration = segment.end - segment.start;
    const { recording } = this;
    const { node } = source;
    const add = (t: number, order: number, apply: Row["apply"]) =>
      this.rows.push({ t: start + t / 1000, order, apply });
    this.history.addSegment(node, segment, start);
    this.addEvents(source, segment.events, start);
    // A request that is pending at the end of a long segment must not expire in the middle of it.
    const onWaiting = () => this.calls.onWaiting(segment.waiting, start + duration / 1000);
    add(0, Order.CALL, onWaiting);
    for (const [t, client, seq, slot] of segment.calls)
      add(t, Order.CALL, (t) => {
        this.calls.onCall(t, node, client, seq, slot);
        onWaiting();
      });
    add(duration, Order.SEGMENT_END, (t) => this.calls.expire(t));
    for (const [t, state] of segment.protocol ?? [])
      add(t, Order.SAMPLE, (t) => recording.setProtocolState(node, t, state));
    for (const [t, adu] of segment.decided) add(t, Order.PROGRESS, (t) => recording.setAdu(node, t, adu));
    for (const [t, others, kindIndex, ...fields] of segment.messages) {
      const kind = segment.kinds[kindIndex]!,
        isSent = typeof others !== "number";
      for (const other of isSent ? others : [others])
        if (recording.data.nodes.includes(other)) {
          // New members appear only after a page reload.
          const message: Message = {
            t: 0,
            arrivedAt: Infinity,
            src: isSent ? node : other,
            dst: isSent ? other : node,
            kind,
            slot: -1,
            count: 0,
            rnd: -1,
            a: -1,
            isLost: false,
            cause: null,
            effects: [],
          };
          kind[5]!.forEach((name, i) => {
            (message[name] as number | string) = fields[i]!;
          });
          const key = [message.src, message.dst, kind[0], ...fields].join(" ");
          if (isSent) add(t, Order.SEND, (t) => this.messages.onSend(t, message, key));
          else add(t, Order.ARRIVAL, (t) => this.messages.onArrival(t, message, key));
        }
    }
    for (const change of segment.instances ?? [])
      add(change.t, Order.SAMPLE, (t) => recording.addInstanceChange({ ...change, t }));
    for (const [from, to] of segment.gaps ?? []) recording.addGap(node, start + from / 1000, start + to / 1000);
    const adu = segment.decided.at(-1)![1],
      { updates } = recording.data,
      leader = segment.roles[0]![2];
    const isUnreported = updates && this.isUnreported(leader, start) && !recording.data.leaderless; // Infer a failed leader's decisions and replies from its followers.
    if (isUnreported)
      for (const [t, adu] of segment.decided)
        add(t, Order.PROGRESS, (t) => {
          if (this.isUnreported(leader, t) && adu > recording.adu(leader, t)) recording.setAdu(leader, t, adu);
        });
    const count =
      segment.replies - source.replies ||
      (isUnreported ? Math.max(0, adu - source.adu) / this.sources.filter((entry) => entry.since <= start).length : 0);
    if (source.replies >= 0 && count)
      add(duration, Order.SEGMENT_END, (t) =>
        recording.replies.push({ t, since: start, count: count > 0 ? count : segment.replies }),
      );
    source.replies = segment.replies;
    source.adu = adu;
    source.after = segment.end;
  }

  // Merging

  /** Merge the data up to the time that all responsive nodes have reported. */
  private mergeReported(): void {
    const responsive = this.sources.filter((source) => !source.silence);
    const until = Math.min(this.time, ...responsive.map((source) => source.completeUntil));
    if (until === -Infinity) return;
    this.merge(until);
    if (this.time - this.lastPrunedAt > PRUNE_INTERVAL_MS) this.prune(until);
  }

  /** Apply the rows up to a time. Late ones are inserted in time order. */
  private merge(until: number): void {
    const { data } = this.recording;
    if (this.history.publish()) this.version.value++;
    if (until <= this.mergedUntil) return;
    const ready = this.rows.filter((row) => row.t <= until).sort((a, b) => a.t - b.t || a.order - b.order);
    if (this.mergedUntil === -Infinity) data.start = ready[0]?.t ?? until;
    this.rows = this.rows.filter((row) => row.t > until);
    for (const row of ready) row.apply(row.t);
    this.mergedUntil = data.end = until;
    this.messages.expire(until);
    this.calls.expire(until);
  }

  private prune(until: number): void {
    const { recording } = this;
    const excess = recording.messages.length - MESSAGES_MAX;
    const oldest = until - RETENTION_MS;
    this.lastPrunedAt = this.time;
    this.messages.prune();
    this.history.prune(oldest);
    recording.updateSlowThreshold();
    recording.prune(
      oldest,
      Math.max(oldest, excess > 0 ? recording.messages[excess + MESSAGES_MAX / 10]!.t : -Infinity),
    );
  }
}
