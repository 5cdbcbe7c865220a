// Live recordings. The browser polls every node's flight recorder and merges the results, so the view keeps working
// when the node that served the page fails.
import { signal } from "@preact/signals";
import {
  Recording,
  isUnavailable,
  CLIENT_IDLE_MS,
  type Call,
  type Event,
  type NodeHealth,
  type RecordingData,
  type RecordingSegment,
  type RecordingUpdate,
  type Message,
} from "./recording";

/** Fetch a node's new data. Resolves to null on an error response; rejects if unreachable or on timeout. */
export type Poll = (url: string, after: number) => Promise<RecordingUpdate | null>;

const httpPoll: Poll = async (url, after) => {
  const response = await fetch(`${url}/segments?after=${after}`, { signal: AbortSignal.timeout(POLL_TIMEOUT_MS) });
  return response.ok ? response.json() : null;
};

/** A pending request, with the time its client was last seen and the first node that received it. */
interface PendingCall extends Call {
  lastSeenAt: number;
  node: number;
}
const CONNECT_SEQ = -1; // The seq that marks a new connection.

/** The polling state of one node. */
interface Source {
  node: number;
  url: string;
  after: number; // The end of its last segment, in Unix µs on its own clock.
  completeUntil: number; // The recording time up to which its data is complete.
  since: number; // The recording time of its first segment. Earlier state is inferred from its peers.
  hasEvents: boolean; // Whether any of its events, which may predate its segments, have been merged.
  polledAt: number | null; // The start time of the poll in flight, if any.
  isDown: boolean;
  isUnresponsive: boolean; // Whether it refuses connections, or accepts them without replying.
  offset: number | null;
  uncertainty: number; // Its clock minus the local clock, and the error bound.
  replies: number;
  clients: number;
  waiting: Set<string>;
  adu: number; // As of the end of its last segment.
}

const POLL_INTERVAL_MS = 100,
  DOWN_POLL_INTERVAL_MS = 400;
export const POLL_TIMEOUT_MS = 5000;
const MERGE_TIMEOUT_MS = 700; // Merging proceeds without a node whose poll takes longer.
const DELAY_MS = 300; // The live view lags by this much, so that all nodes have reported.
const RETENTION_MS = 180_000,
  MESSAGES_MAX = 60_000;
const LOSS_TIMEOUT_MS = 500; // A message that has not arrived by then is considered lost.
const GAP_MARGIN_MS = 50; // A message sent this shortly before a sampling gap may have arrived within it.
const LINK_IDLE_MS = 250; // After this long without traffic on a link, older unmatched messages are presumed lost.
const DEFAULT_LATENCY_MS = 0.2; // Assumed when only one end reported a message.
const VISIBLE_CLIENTS_MAX = 12;

const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

export class LiveRecorder {
  readonly recording: Recording;
  /** The injected message fault of each node. */
  readonly faults = signal<Record<string, string>>({});
  /** The latest health report of each node. */
  readonly health = new Map<number, NodeHealth>();
  private readonly sources: Source[];
  private readonly startedAt = performance.now();
  private rows: { t: number; order: number; apply: (t: number) => void }[] = [];
  private mergedUntil = -Infinity; // All data up to this time is in the recording.
  private readonly unmatchedSends = new Map<string, Message[]>(); // Sent messages without a matching arrival, oldest first.
  private readonly unmatchedArrivals = new Map<string, Message[]>(); // Arrivals without a matching send.
  private inFlight: [message: Message, key: string][] = []; // All sent messages, in order, until they arrive or expire.
  private readonly lastReceived = new Map<string, Message>(); // The latest message received, keyed by "node kind slot".
  private readonly lastArrival = new Map<string, number>(); // The latest arrival time, keyed by "src dst".
  private readonly trackedClients = new Map<string, { position: number; calls: Map<number, PendingCall> }>(); // Each client's pending requests, by seq.
  private readonly positions: { client: string; lastUsedAt: number }[] = []; // The client at each display position.
  private readonly faultStatus = new Map<number, string>(); // The status of each faulty node.
  private readonly disconnectedAt = new Map<number, number>(); // The last time that a peer lost its connection to each node.
  private rnd = -1; // The highest round known to have had a leader.
  private lastPrunedAt = 0;
  private isClosed = false;

  /** Start polling the nodes, unless `poll` is null. */
  constructor(data: RecordingData, poll: Poll | null = httpPoll) {
    this.recording = new Recording(data);
    this.sources = Object.entries(data.live!).map(([node, url]) => ({
      node: Number(node),
      url,
      after: 0,
      completeUntil: -Infinity,
      since: Infinity,
      hasEvents: false,
      polledAt: null,
      isDown: false,
      isUnresponsive: false,
      offset: null,
      uncertainty: 0,
      replies: -1,
      adu: -1,
      clients: 0,
      waiting: new Set(),
    }));
    if (poll) for (const source of this.sources) void this.pollLoop(source, poll);
  }

  /** Stop polling. */
  close(): void {
    this.isClosed = true;
  }

  /** Build a complete recording from exported flight recorder data. */
  static fromCapture(data: RecordingData): Recording {
    const live = new LiveRecorder(data, null),
      { recording } = live,
      all = Object.values(data.updates!);
    recording.date = Math.min(
      ...all.map(([clockOffset, update]) => ((update.segments[0]?.start ?? Infinity) - clockOffset) / 1000),
    );
    for (const source of live.sources) {
      const [clockOffset, update] = data.updates![source.node] ?? [0, null];
      source.offset = recording.date + clockOffset / 1000;
      source.isDown = !update || !!data.down?.includes(source.node);
      source.since = (update?.segments[0]?.start ?? Infinity) / 1000 - source.offset;
    }
    for (const source of live.sources)
      if (data.updates![source.node]) live.onUpdate(source, data.updates![source.node]![1]);
    live.merge(Math.max(...live.sources.map((source) => source.completeUntil)));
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

  /** Return the number of connected clients, of which only a sample is displayed. */
  clients(): number {
    return this.sources.reduce((sum, source) => sum + (source.isDown ? 0 : source.clients), 0);
  }

  private async pollLoop(source: Source, poll: Poll): Promise<void> {
    source.isDown = !source.url; // Without a URL, the node's state is inferred from its peers.
    while (source.url && !this.isClosed) {
      const polledAt = (source.polledAt = this.time);
      let update: RecordingUpdate | null = null;
      try {
        update = await poll(source.url, source.after);
        source.isDown = false;
        source.isUnresponsive = !update;
      } catch (error) {
        source.isUnresponsive = (error as Error).name === "TimeoutError";
        source.isDown = !source.isUnresponsive;
      }
      if (update) {
        this.estimateOffset(source, update.now / 1000, polledAt, this.time);
        this.onUpdate(source, update);
      }
      source.polledAt = null;
      this.merge();
      await sleep(source.isDown ? DOWN_POLL_INTERVAL_MS : POLL_INTERVAL_MS);
      while (document.hidden) await sleep(POLL_INTERVAL_MS); // Suspend polling in background tabs.
    }
  }

  private onUpdate(source: Source, update: RecordingUpdate): void {
    if (update.health) this.health.set(source.node, update.health);
    if (update.fault !== this.faults.peek()[source.node])
      this.faults.value = { ...this.faults.peek(), [source.node]: update.fault };
    const toLocalTime = (date: number) => date / 1000 - source.offset!,
      before = update.segments[0]?.start ?? Infinity;
    if (source.since === Infinity) source.since = toLocalTime(before);
    for (const event of update.event_history)
      if (event.t < before)
        this.rows.push({ t: toLocalTime(event.t), order: 4, apply: (t) => this.onEvent(source, { ...event, t }) });
    for (const segment of update.segments) this.addSegment(source, segment);
    source.completeUntil = toLocalTime(update.complete_until);
  }

  /** Estimate a node's clock offset to within half the round-trip time. Indistinguishable clocks share one offset. */
  private estimateOffset(source: Source, remoteTime: number, polledAt: number, arrivedAt: number): void {
    const offset = remoteTime - (polledAt + arrivedAt) / 2,
      uncertainty = (arrivedAt - polledAt) / 2;
    const isNew = source.offset === null || Math.abs(offset - source.offset) > uncertainty + source.uncertainty + 20; // The clock was stepped.
    if (!isNew) return;
    const matching = this.sources.find(
      (other) =>
        other !== source && other.offset !== null && Math.abs(other.offset - offset) <= uncertainty + other.uncertainty,
    );
    source.offset = matching?.offset ?? offset;
    this.recording.date ||= offset;
    source.uncertainty = uncertainty;
  }

  private addSegment(source: Source, segment: RecordingSegment): void {
    const start = segment.start / 1000 - source.offset!,
      { recording } = this,
      { node } = source;
    const add = (t: number, order: number, apply: (t: number) => void) =>
      this.rows.push({ t: start + t / 1000, order, apply });
    for (const [t, role, leader, rnd] of segment.roles)
      add(t, 0, (t) => {
        recording.setState(node, { t, role, leader, rnd });
        if (leader > 0 && !recording.data.leaderless) this.inferLeader(t, leader, rnd);
      });
    for (const [t, state] of segment.protocol ?? []) add(t, 4, (t) => recording.setProtocolState(node, t, state));
    for (const [t, adu] of segment.decided) add(t, 0, (t) => recording.setAdu(node, t, adu));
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
          if (isSent) add(t, 1, (t) => this.onSend(t, message, key));
          else add(t, 2, (t) => this.onArrival(t, message, key));
        }
    }
    for (const [t, client, seq, slot] of segment.calls) add(t, 3, (t) => this.onCall(t, node, client, seq, slot));
    for (const change of segment.instances ?? [])
      add(change.t, 4, (t) => recording.addInstanceChange({ ...change, t }));
    for (const event of segment.events) add(event.t, 4, (t) => this.onEvent(source, { ...event, t }));
    for (const [from, to] of segment.gaps ?? []) recording.addGap(node, start + from / 1000, start + to / 1000);
    const adu = segment.decided.at(-1)![1],
      { updates } = recording.data,
      leader = segment.roles[0]![2];
    const isUnreported = updates && this.isUnreported(leader, start) && !recording.data.leaderless; // Infer a failed leader's decisions and replies from its followers.
    if (isUnreported)
      for (const [t, adu] of segment.decided)
        add(t, 0, (t) => {
          if (this.isUnreported(leader, t) && adu > recording.adu(leader, t)) recording.setAdu(leader, t, adu);
        });
    const count =
      segment.replies - source.replies ||
      (isUnreported ? Math.max(0, adu - source.adu) / this.sources.filter((entry) => entry.since <= start).length : 0);
    if (source.replies >= 0 && count)
      add(segment.end - segment.start, 5, (t) =>
        recording.replies.push({ t, since: start, count: count > 0 ? count : segment.replies }),
      );
    source.replies = segment.replies;
    source.adu = adu;
    source.clients = segment.clients;
    source.waiting = new Set(segment.waiting);
    source.after = segment.end;
  }

  /** Use a peer's report of the leader to infer the roles of nodes that have no data of their own. */
  private inferLeader(t: number, leader: number, rnd: number): void {
    if (rnd < this.rnd) return;
    for (const node of this.recording.data.nodes)
      if (this.isUnreported(node, t)) {
        const { role } = this.recording.state(node, t);
        if (node === leader ? rnd > this.rnd || !isUnavailable(role) : role === "leader")
          this.recording.setState(node, { t, role: node === leader ? "leader" : "follower", leader, rnd });
      }
    this.rnd = rnd;
  }

  /** Mark a node without data of its own as running, because a peer is in contact with it. */
  private inferRunning(t: number, node: number): void {
    const { recording } = this,
      { role } = recording.state(node, t);
    if (this.isUnreported(node, t) && (role === "unknown" || isUnavailable(role)))
      recording.setState(node, { t, role: recording.data.leaderless ? "leader" : "follower", leader: 0, rnd: -1 });
  }

  /** Merge the data up to the time that all responsive nodes have reported. Late data is inserted in time order. */
  private merge(end?: number): void {
    const { time, recording } = this,
      isFirst = this.mergedUntil === -Infinity;
    const responsive = this.sources.filter(
      (source) =>
        !source.isDown &&
        !source.isUnresponsive &&
        time - (source.polledAt ?? time) < (isFirst ? 10 : 1) * MERGE_TIMEOUT_MS,
    );
    const until = end ?? Math.min(time, ...responsive.map((source) => source.completeUntil));
    if (until <= this.mergedUntil) return;
    const ready = this.rows.filter((row) => row.t <= until).sort((a, b) => a.t - b.t || a.order - b.order);
    if (isFirst) recording.data.start = ready.find((row) => row.order < 4)?.t ?? until; // Ignore events that predate the segments.
    this.rows = this.rows.filter((row) => row.t > until);
    for (const row of ready) row.apply(row.t);
    this.mergedUntil = recording.data.end = until;
    for (const { node, isDown, completeUntil } of this.sources) {
      if (!isDown || !recording.data.nodes.includes(node) || recording.state(node, until).role === "down") continue;
      if (recording.state(node, until).role === "unknown")
        recording.setState(node, { t: recording.data.start, role: "down", leader: 0, rnd: -1 }); // No peer has reported contact with it.
      const disconnectedAt = this.disconnectedAt.get(node) ?? -Infinity; // Peers may have lost the connection without yet reporting a crash.
      const isConfirmedDown =
        (disconnectedAt > -Infinity && disconnectedAt >= completeUntil) ||
        this.sources.every((source) => source.isDown);
      if (isConfirmedDown)
        this.recordEvent({
          t: Math.max(disconnectedAt, completeUntil, recording.data.start),
          node,
          kind: "fault",
          status: "down",
          text: `Node ${node} is down.`,
        });
    }
    this.expireMessages(until);
    if (time - this.lastPrunedAt > 5000) this.prune(until);
  }

  private onSend(t: number, message: Message, key: string): void {
    const existing = this.unmatchedArrivals.get(key);
    if (existing) {
      // The arrival was reported first.
      if (existing.shift() && !existing.length) this.unmatchedArrivals.delete(key);
      return;
    }
    this.addMessage(t, message);
    const matching = this.unmatchedSends.get(key);
    if (matching) matching.push(message);
    else this.unmatchedSends.set(key, [message]);
    this.inFlight.push([message, key]);
  }

  private onArrival(t: number, message: Message, key: string): void {
    const matching = this.unmatchedSends.get(key),
      { src, dst } = message,
      link = `${src} ${dst}`;
    if (t - (this.lastArrival.get(link) ?? -Infinity) > LINK_IDLE_MS) matching?.splice(0, matching.length - 1); // Match an unstamped heartbeat to the latest send.
    this.lastArrival.set(link, t);
    if (!this.faultStatus.has(src)) this.inferRunning(t, src);
    if (matching) {
      message = matching.shift()!;
      if (!matching.length) this.unmatchedSends.delete(key);
    } else {
      this.addMessage(t - DEFAULT_LATENCY_MS, message);
      const { since } = this.source(src); // The sender will never report sends before this time.
      if (since <= t || since === Infinity)
        (this.unmatchedArrivals.get(key) ?? this.unmatchedArrivals.set(key, []).get(key)!).push(message);
    }
    this.finishMessage(message, t, false);
    for (const causeKey of [`${message.dst} ${message.kind[0]}`, `${message.dst} ${message.kind[0]} ${message.slot}`]) {
      this.lastReceived.delete(causeKey);
      this.lastReceived.set(causeKey, message);
    }
  }

  private addMessage(t: number, message: Message): void {
    const { recording } = this,
      {
        src,
        slot,
        count,
        rnd,
        kind: [, , , causes, isVote],
      } = message;
    message.t = t;
    for (const causeKind of causes ?? [])
      message.cause ??=
        this.lastReceived.get(`${src} ${causeKind} ${slot}`) ?? this.lastReceived.get(`${src} ${causeKind}`) ?? null;
    recording.send(message);
    if (isVote && recording.votesFor(src, slot, t).next().value?.rnd !== rnd) recording.vote(src, t, slot, count, rnd);
  }

  private finishMessage(message: Message, t: number, isLost: boolean): void {
    message.arrivedAt = Math.max(t, message.t + 0.05);
    message.isLost = isLost;
    this.recording.maxLatencyMs = Math.min(
      Math.max(this.recording.maxLatencyMs, message.arrivedAt - message.t),
      LOSS_TIMEOUT_MS,
    );
  }

  /** Mark overdue messages as lost, unless the receiver's data for that time is missing. */
  private expireMessages(until: number): void {
    const { recording } = this;
    let settled = 0;
    for (const [message, key] of this.inFlight) {
      if (message.arrivedAt === Infinity) {
        const receiver = this.source(message.dst);
        if (message.t > until - LOSS_TIMEOUT_MS || (!receiver.isDown && message.t > receiver.completeUntil)) break;
        const { role } = recording.state(message.dst, message.t),
          hasDied = recording.state(message.dst, until).role === "down" && role !== "down";
        const isUnreported =
          this.isUnreported(message.dst, message.t) &&
          !isUnavailable(role) &&
          recording.canReceive(message.src, message.dst, message.t);
        const isDeliveryUnknown =
          hasDied ||
          isUnreported ||
          recording.gaps.some(
            (gap) => gap.node === message.dst && gap.t < message.t + GAP_MARGIN_MS && message.t < gap.to,
          );
        this.finishMessage(message, message.t + DEFAULT_LATENCY_MS, !isDeliveryUnknown);
        const waiting = this.unmatchedSends.get(key)?.filter((other) => other !== message);
        if (waiting?.length) this.unmatchedSends.set(key, waiting);
        else this.unmatchedSends.delete(key);
      }
      settled++;
    }
    this.inFlight.splice(0, settled);
  }

  private onCall(t: number, node: number, client: string, seq: number, slot: number | null): void {
    const existing = this.trackedClients.get(client),
      calls = existing?.calls;
    const call = calls?.get(seq) ?? calls?.get(CONNECT_SEQ);
    if (slot !== null) {
      if (call) {
        call.to = t;
        call.slot = slot;
        calls!.delete(call.seq);
      }
      for (const old of calls?.values() ?? [])
        if (old.seq < seq) {
          old.to = old.node ? t : old.t;
          calls!.delete(old.seq);
        } // Abandoned, or completed without a recorded reply.
    } else if (call) {
      // The client is retrying on another node.
      call.lastSeenAt = t;
      call.node ||= node;
      if (call.seq !== seq && seq !== CONNECT_SEQ) {
        calls!.delete(call.seq);
        call.seq = seq;
        calls!.set(seq, call);
      }
    } else if (seq === CONNECT_SEQ) {
      // A known client that reconnects is assumed to have a request pending.
      if (calls && !calls.size)
        this.addCall({ t, client: existing.position, seq, to: null, slot: -1, lastSeenAt: t, node }, calls);
      for (const inFlight of calls?.values() ?? []) inFlight.lastSeenAt = t;
    } else {
      const position = this.assignPosition(client, t);
      if (position < 0) return;
      const pending = calls ?? new Map<number, PendingCall>();
      this.trackedClients.set(client, { position, calls: pending });
      this.addCall({ t, client: position, seq, to: null, slot: -1, lastSeenAt: t, node }, pending);
    }
  }

  private addCall(call: PendingCall, calls: Map<number, PendingCall>): void {
    calls.set(call.seq, call);
    this.recording.call(call);
  }

  /** Restart the pending requests of a crashed node at the crash time, because its last replies went unreported. */
  private splitPendingCalls(node: number, t: number): void {
    const { completeUntil } = this.source(node);
    for (const { calls } of this.trackedClients.values())
      for (const call of [...calls.values()])
        if (call.node === node && call.t < t) {
          call.to = Math.max(call.t, Math.min(completeUntil, t));
          this.addCall({ ...call, t, to: null, node: 0 }, calls);
        }
  }

  private assignPosition(client: string, t: number): number {
    let position = this.positions.findIndex((entry) => entry.client === client);
    if (position < 0)
      position = this.positions.findIndex(
        (entry) => entry.lastUsedAt < t - CLIENT_IDLE_MS && !this.trackedClients.get(entry.client)?.calls.size,
      );
    if (position < 0 && this.positions.length < VISIBLE_CLIENTS_MAX) position = this.positions.length;
    if (position >= 0) {
      if (this.positions[position] && this.positions[position].client !== client)
        this.trackedClients.delete(this.positions[position].client);
      this.positions[position] = { client, lastUsedAt: t };
    }
    this.recording.data.clients = this.positions.length;
    return position;
  }

  /** Process a node's event. An unresponsive peer can mean a fault at either end of the link. */
  private onEvent(reporter: Source, event: Event): void {
    const { t, node, kind, status } = event,
      { recording } = this,
      isUnresponsive = status === "unresponsive";
    if (!recording.data.nodes.includes(node)) return;
    reporter.hasEvents = true;
    if (isUnresponsive || kind === "recovery") recording.link(reporter.node, node, t, !isUnresponsive);
    if (status === "started") for (const peer of recording.data.nodes) recording.link(node, peer, t, true);
    if (!isUnresponsive) this.recordEvent(event);
    if (kind === "fault") this.attributeFaults(t);
  }

  /** Mark nodes as partitioned, or as unresponsive if no reporting peer receives from them. */
  private attributeFaults(t: number): void {
    const { recording } = this;
    const reporters = this.sources
      .filter(
        (entry) =>
          (entry.hasEvents || entry.since <= t) &&
          t <= entry.completeUntil &&
          recording.data.nodes.includes(entry.node),
      )
      .map((entry) => entry.node);
    for (const node of recording.data.nodes) {
      const others = recording.peers(node, t).filter((peer) => reporters.includes(peer));
      if (recording.isPartitioned(node, t))
        this.recordEvent({ t, node, kind: "fault", status: "partitioned", text: `Node ${node} is partitioned.` });
      else if (others.length && others.every((peer) => !recording.canReceive(peer, node, t))) {
        if (!this.faultStatus.has(node))
          this.recordEvent({ t, node, kind: "fault", status: "unresponsive", text: `Node ${node} is unresponsive.` });
        if (!reporters.includes(node)) recording.setState(node, { t, role: "paused", leader: 0, rnd: -1 });
      }
    }
  }

  /** Add an event to the recording, merging duplicate reports from several nodes. */
  private recordEvent(event: Event): void {
    const { node, kind, text, status = "" } = event,
      { recording } = this;
    if (kind === "lost") return void this.disconnectedAt.set(node, event.t);
    if (kind === "fault") {
      if (this.faultStatus.get(node) === status) return;
      this.faultStatus.set(node, status);
      const before = recording.data.events.findLast(
        (entry) => entry.node === node && (entry.kind === "fault" || entry.kind === "recovery"),
      );
      if (status === "partitioned" && before?.status === "unresponsive")
        return void Object.assign(before, { status, text }); // The cause is now known.
      if (status === "down") {
        this.splitPendingCalls(node, event.t);
        recording.setState(node, { t: event.t, role: "down", leader: 0, rnd: -1 });
      }
    } else if (kind === "recovery") {
      this.disconnectedAt.delete(node);
      this.inferRunning(event.t, node);
      if (!this.faultStatus.delete(node) && status !== "started") return;
    }
    if (!recording.data.events.slice(-4).some((entry) => entry.text === text)) recording.addEvent(event); // Suppress repeats, such as a candidate's retries.
  }

  private prune(until: number): void {
    const { recording } = this;
    this.lastPrunedAt = this.time;
    for (const [client, { position, calls }] of this.trackedClients) {
      // A client that no node reports as waiting has given up.
      const isWaiting = this.sources.some((source) => source.waiting.has(client));
      for (const call of calls.values())
        if (!isWaiting && call.lastSeenAt < until - CLIENT_IDLE_MS) {
          call.to = call.lastSeenAt;
          calls.delete(call.seq);
        }
      if (!calls.size && this.positions[position]!.lastUsedAt < until - 10 * CLIENT_IDLE_MS)
        this.trackedClients.delete(client);
    }
    for (const seen of [this.lastReceived, this.unmatchedArrivals])
      while (seen.size > 5000) seen.delete(seen.keys().next().value!);
    recording.updateSlowThreshold();
    const excess = recording.messages.length - MESSAGES_MAX,
      oldest = until - RETENTION_MS;
    recording.prune(
      oldest,
      Math.max(oldest, excess > 0 ? recording.messages[excess + MESSAGES_MAX / 10]!.t : -Infinity),
    );
  }
}
