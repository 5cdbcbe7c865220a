// The recording data model and point-in-time queries on it, independent of the engine and of rendering.
// Times are in milliseconds. A saved recording is immutable; a live one grows (see live.ts).
import type { InstanceChange } from "./epaxos/model";
import type { ProtocolState } from "./protocol";

/** See `paxos_twisted.observability.recording.recording_segment.RecordingSegment`. */
export interface RecordingSegment {
  node: number;
  start: number;
  end: number;
  kinds: MessageKind[];
  messages: [t: number, to: number[] | number, kind: number, ...fields: (number | string)[]][];
  roles: [t: number, role: string, leader: number, rnd: number][];
  decided: [t: number, adu: number][];
  events: Event[];
  calls: [t: number, client: string, seq: number, slot: number | null][];
  instances?: InstanceChange[];
  waiting: string[];
  replies: number;
  clients: number;
  protocol?: [t: number, state: ProtocolState][];
  gaps?: [from: number, to: number][];
  views?: [t: number, members: number[], suspected: number[], unseen: number[], fault: string][];
}

export interface NodeHealth {
  version: string;
  is_disk_full: boolean;
  disk_bytes: number;
  disk_free_bytes: number;
  incarnation?: string;
}

export interface RecordingUpdate {
  health?: NodeHealth | null;
  now: number;
  complete_until: number;
  event_history: Event[];
  segments: RecordingSegment[];
}

export type MessageKind = [
  name: string,
  family: string,
  template: string,
  causes?: string[],
  isVote?: boolean,
  fields?: ("slot" | "count" | "rnd" | "a")[],
];

export interface RecordingData {
  title: string;
  engine: string;
  application: string;
  start: number;
  end: number;
  nodes: number[];
  clients: number;
  quorum: number;
  kinds: MessageKind[];
  texts: string[];
  roles: string[];
  messages: Record<
    "sent" | "latency" | "src" | "dst" | "kind" | "slot" | "count" | "rnd" | "a" | "cause" | "lost",
    number[]
  >;
  votes: number[][];
  states: number[][];
  protocol: [t: number, node: number, state: ProtocolState][];
  timers: [t: number, node: number, peer: number, silenceMs: number, timeoutMs: number][];
  values: string[];
  events: Event[];
  instances: InstanceChange[];
  /** The number of the first replica in instance names. The default is 0. */
  first_replica?: number;
  calls: Call[];
  links: [t: number, node: number, peer: number, canReceive: boolean][];
  members: [t: number, node: number, members: number[]][];
  faults: [t: number, node: number, fault: string][];
  /** Counterexamples only: the disabled rule, the failing slot and its proposals. */
  rule?: string;
  slot?: number;
  proposals?: [slot: number, rnd: number, value: string][];
  /** Games only: the time of the player's latest action. */
  from?: number;
  /** Lessons only: a regular expression for the terms that have not been introduced yet. */
  later_terms?: string;
  /** Manual delivery only: the messages that await the player. */
  held?: [id: number, src: number, dst: number, kind: string, template: string][];
  /** Real clusters only: the URL at which to poll each node. */
  live?: Record<string, string>;
  /** Whether those URLs also accept fault injection actions. */
  buttons?: boolean;
  /** The URL of the cluster's Grafana server. */
  grafana?: string | null;
  /** Whether a running simulation extends this recording, so that playback waits at its end. */
  growing?: boolean;
  /** Exported recordings only: each node's clock offset in µs and its flight recorder data. */
  updates?: Record<string, [clockOffset: number, updates: RecordingUpdate]>;
  /** Whether every node serves clients and there is no total log order. */
  leaderless?: boolean;
}

export interface State {
  t: number;
  role: string;
  leader: number;
  rnd: number;
}
/** A failure detector's timer for one peer. */
export interface Timer {
  t: number;
  peer: number;
  silenceMs: number;
  timeoutMs: number;
}
export interface Event {
  t: number;
  node: number;
  kind: string;
  text: string;
  /** Real nodes only. See `paxos_twisted.observability.recording.page.RecordedEvent`. */
  status?: string;
  id?: number;
  duration_ms?: number;
}
export interface Call {
  t: number;
  client: number;
  seq: number;
  to: number | null;
  slot: number;
}
interface Vote {
  t: number;
  slot: number;
  count: number;
  rnd: number;
  maxSlot: number; /* the highest slot of this or any earlier vote */
}

export interface Message {
  t: number; // Send time.
  arrivedAt: number; // Time of arrival or loss, or Infinity while in flight.
  src: number;
  dst: number;
  kind: MessageKind;
  slot: number;
  count: number;
  rnd: number;
  a: number | string;
  isLost: boolean;
  cause: Message | null;
  effects: Message[];
  stream?: string; // Groups messages that look identical in the sequence diagram.
}

export const FIRST_CLIENT_ID = 100;
const ROUND_STRIDE = 1000; // A round belongs to the node with ID round % ROUND_STRIDE.
const DOWN: State = { t: 0, role: "down", leader: 0, rnd: -1 };
const UNKNOWN: State = { ...DOWN, role: "unknown" }; // A real node for which there is no data.
const VOTES_SCANNED_MAX = 400; // Bounds the search for a slot's votes.
const SAMPLE_LIFETIME_MS = 5_000; // A running node with no newer sample was not being polled.
const INSTANCE_CHANGES_MAX = 100_000; // Applies to live recordings.
/** The message families that are sent for every command. */
export const REPLICATION_FAMILIES = ["phase 2", "pre-accept", "slow path", "commit"];
export const CLIENT_IDLE_MS = 3_000; // How long an idle client stays visible in a live recording.

const prefixSums = (deltas: number[]) => {
  let t = 0;
  return deltas.map((delta) => (t += delta));
};

/** Return the index of the last entry at or before t, or -1. */
export function lastIndexAt(entries: readonly { t: number }[], t: number): number {
  let low = 0,
    high = entries.length;
  while (low < high) {
    const mid = (low + high) >> 1;
    if (entries[mid]!.t <= t) low = mid + 1;
    else high = mid;
  }
  return low - 1;
}

/** Insert an entry in time order, which is usually at the end, and return its index. */
function insertSorted<T extends { t: number }>(entries: T[], entry: T): number {
  const index = !entries.length || entries.at(-1)!.t <= entry.t ? entries.length : lastIndexAt(entries, entry.t) + 1;
  entries.splice(index, 0, entry);
  return index;
}

/** Return the rows under a key, which are created if necessary. */
const getRows = <Key, Row>(rows: Map<Key, Row[]>, key: Key) => rows.get(key) ?? rows.set(key, []).get(key)!;

export class Recording {
  readonly messages: Message[] = [];
  maxLatencyMs = 1;
  /** The latency above which a request is highlighted as slow. */
  slowThresholdMs = 10;
  /** Real clusters only: the number of replies in each reported interval. */
  readonly replies: { t: number; since: number; count: number }[] = [];
  /** Downsampled recordings only: the intervals in which a node's messages were omitted. */
  readonly gaps: { t: number; to: number; node: number }[] = [];
  /** Real clusters only: the Unix time of t = 0, in milliseconds. */
  date = 0;
  /** Real clusters only: the nodes of release 0.6.0, which report neither their links nor their message faults. */
  readonly outdatedNodes = new Set<number>();
  private readonly leaders = new Map<number, number>(); // The leader of each round.
  private readonly votes = new Map<number, Vote[]>();
  private readonly byClient: Call[][] = [];
  private readonly states = new Map<number, State[]>(); // The role changes of each node.
  private readonly protocol = new Map<string, { t: number; state: ProtocolState }[]>(); // Keyed by "type node".
  private readonly timers = new Map<number, Timer[]>();
  private readonly progress = new Map<number, { t: number; adu: number }[]>();
  private readonly links = new Map<string, { t: number; canReceive: boolean }[]>(); // Keyed by "node peer".
  private readonly memberships = new Map<number, { t: number; members: number[] }[]>();
  private readonly faults = new Map<number, { t: number; fault: string }[]>();

  constructor(readonly data: RecordingData) {
    const columns = data.messages;
    prefixSums(columns.sent).forEach((t, i) => {
      const kind = data.kinds[columns.kind[i]!]!,
        a = columns.a[i]!,
        latency = columns.latency[i]!;
      this.send({
        t,
        arrivedAt: latency < 0 ? Infinity : t + Math.max(latency, 1),
        src: columns.src[i]!,
        dst: columns.dst[i]!,
        kind,
        slot: columns.slot[i]!,
        count: columns.count[i]!,
        rnd: columns.rnd[i]!,
        a: kind[2] === "{a}" ? data.texts[a]! : a,
        isLost: !!columns.lost[i],
        cause: columns.cause[i] ? this.messages[i - columns.cause[i]!]! : null,
        effects: [],
      });
      this.maxLatencyMs = Math.max(this.maxLatencyMs, latency);
    });
    for (const node of data.nodes) {
      this.votes.set(node, []);
      this.states.set(node, []);
      this.progress.set(node, []);
      this.timers.set(node, []);
    }
    const [deltas, nodes, slots, counts, rounds] = data.votes as [number[], number[], number[], number[], number[]];
    prefixSums(deltas).forEach((t, i) => this.vote(nodes[i]!, t, slots[i]!, counts[i]!, rounds[i]!));
    for (const [t, node, role, leader, rnd, adu] of data.states as [number, number, number, number, number, number][]) {
      this.setState(node, { t, role: data.roles[role]!, leader, rnd });
      this.setAdu(node, t, adu);
    }
    for (const [t, node, state] of data.protocol) this.setProtocolState(node, t, state);
    for (const [t, node, peer, silenceMs, timeoutMs] of data.timers)
      this.timers.get(node)!.push({ t, peer, silenceMs, timeoutMs });
    for (const [t, node, peer, canReceive] of data.links) this.link(node, peer, t, canReceive);
    for (const [t, node, members] of data.members) this.setMembers(node, t, members);
    for (const [t, node, fault] of data.faults) this.setFault(node, t, fault);
    for (const call of data.calls) this.call(call);
    this.updateSlowThreshold();
  }

  // Updates

  send(message: Message): void {
    message.stream = `${message.src} ${message.dst} ${message.kind[1]}`;
    insertSorted(this.messages, message);
    message.cause?.effects.push(message);
  }

  vote(node: number, t: number, slot: number, count: number, rnd: number): void {
    const history = this.votes.get(node)!;
    for (let i = insertSorted(history, { t, slot, count, rnd, maxSlot: slot + count - 1 }); i < history.length; i++)
      history[i]!.maxSlot = Math.max(history[i]!.maxSlot, history[i - 1]?.maxSlot ?? -1);
  }

  setState(node: number, state: State): void {
    const history = this.states.get(node)!,
      previous = history[lastIndexAt(history, state.t)];
    if (previous?.role !== state.role || previous.leader !== state.leader || previous.rnd !== state.rnd)
      insertSorted(history, state);
    if (state.role === "leader") this.leaders.set(state.rnd, node);
  }

  setProtocolState(node: number, t: number, state: ProtocolState): void {
    insertSorted(getRows(this.protocol, `${state.type} ${node}`), { t, state });
  }

  /** Record that the node knows all slots up to `adu` to be decided. */
  setAdu(node: number, t: number, adu: number): void {
    const progress = this.progress.get(node)!;
    if (progress[lastIndexAt(progress, t)]?.adu !== adu) insertSorted(progress, { t, adu });
  }

  /** Record whether a node receives messages from a peer. */
  link(node: number, peer: number, t: number, canReceive: boolean): void {
    if (canReceive !== this.canReceive(node, peer, t))
      insertSorted(getRows(this.links, `${node} ${peer}`), { t, canReceive });
  }

  setMembers(node: number, t: number, members: number[]): void {
    insertSorted(getRows(this.memberships, node), { t, members });
  }

  setFault(node: number, t: number, fault: string): void {
    if (fault !== this.fault(node, t)) insertSorted(getRows(this.faults, node), { t, fault });
  }

  /** Discard the roles, links, members and faults of all nodes. */
  clearHistory(): void {
    for (const node of this.data.nodes) this.states.set(node, []);
    for (const changes of [this.links, this.memberships, this.faults]) changes.clear();
  }

  call(call: Call): void {
    insertSorted((this.byClient[call.client] ??= []), call);
  }
  addGap(node: number, t: number, to: number): void {
    insertSorted(this.gaps, { t, to, node });
  }
  addInstanceChange(change: InstanceChange): void {
    insertSorted(this.data.instances, change);
  }

  updateSlowThreshold(): void {
    const latencies = this.byClient
      .flatMap((calls) => calls.slice(-100))
      .filter((call) => call.to !== null)
      .map((call) => call.to! - call.t)
      .sort((a, b) => a - b);
    const median = latencies[latencies.length >> 1] ?? 10;
    this.slowThresholdMs = this.data.live
      ? Math.max(20, 3 * median)
      : Math.max(this.data.from === undefined && !this.data.growing ? 10 : 60, 1.8 * median); // Real latencies vary more.
  }

  /** Discard everything before t, and messages, requests and votes before `detailsUntil`. */
  prune(t: number, detailsUntil: number): void {
    const drop = (lists: Iterable<{ t: number }[]>, until: number, retained: 0 | 1) => {
      for (const list of lists) list.splice(0, lastIndexAt(list, until) + 1 - retained);
    };
    drop([this.messages, ...this.byClient], detailsUntil, 0);
    drop([...this.votes.values(), ...this.progress.values()], detailsUntil, 1);
    this.data.instances.splice(0, this.data.instances.length - INSTANCE_CHANGES_MAX);
    drop([this.replies], t, 0);
    drop(this.protocol.values(), t, 1);
    for (const message of this.messages) if (message.cause && message.cause.t <= detailsUntil) message.cause = null;
    this.data.start = Math.max(this.data.start, t);
  }

  // Queries

  state(node: number, t: number): State {
    const history = this.states.get(node) ?? [];
    return history[lastIndexAt(history, t)] ?? (this.data.live ? UNKNOWN : DOWN);
  }

  /** Return the members that a node knows. */
  members(node: number, t: number): number[] {
    const history = this.memberships.get(node) ?? [];
    return history[lastIndexAt(history, t)]?.members ?? this.data.nodes;
  }

  /** Return the message fault that was injected into a node: "", "partition", "slow" or the text of its rules. */
  fault(node: number, t: number): string {
    const history = this.faults.get(node) ?? [];
    return history[lastIndexAt(history, t)]?.fault ?? "";
  }

  /** Whether the node inspector and the quorum panel support the engine. */
  get hasProtocolState(): boolean {
    return ["multipaxos", "primary-backup"].includes(this.data.engine);
  }

  /** Return a node's latest sample of a type, if there is one. */
  protocolState<T extends ProtocolState["type"]>(type: T, node: number, t: number) {
    const history = this.protocol.get(`${type} ${node}`) ?? [],
      sample = history[lastIndexAt(history, t)];
    if (
      this.data.live &&
      type !== "phase1" &&
      sample &&
      t - sample.t > SAMPLE_LIFETIME_MS &&
      !isUnavailable(this.state(node, t).role)
    )
      return undefined;
    return sample?.state as Extract<ProtocolState, { type: T }> | undefined;
  }

  /** Return the timer of a node's failure detector that will expire next. Only simulations record it. */
  timer(node: number, t: number): Timer | undefined {
    const history = this.timers.get(node) ?? [],
      sample = history[lastIndexAt(history, t)];
    if (!sample?.timeoutMs) return undefined;
    return { ...sample, t, silenceMs: Math.min(sample.timeoutMs, sample.silenceMs + t - sample.t) };
  }

  /** Return true unless the link from the peer to the node is known to be down. */
  canReceive(node: number, peer: number, t: number): boolean {
    const changes = this.links.get(`${node} ${peer}`) ?? [];
    return changes[lastIndexAt(changes, t)]?.canReceive ?? true;
  }

  /** Return the other available nodes, or none if this node is unavailable. */
  peers(node: number, t: number): number[] {
    const running = this.data.nodes.filter((other) => !isUnavailable(this.state(other, t).role));
    return running.includes(node) ? running.filter((other) => other !== node) : [];
  }

  /** Return whether two nodes receive each other's messages, as far as is known. */
  areConnected(a: number, b: number, t: number): boolean {
    return this.canReceive(a, b, t) && this.canReceive(b, a, t);
  }

  /** Return whether two of a node's peers are connected. If not, a broken link could be the fault of either end. */
  hasConnectedPeers(node: number, t: number): boolean {
    const peers = this.peers(node, t).filter((peer) => this.state(peer, t).role !== "unknown");
    return peers.some((a) => peers.some((b) => a < b && this.areConnected(a, b, t)));
  }

  /** Return whether a running node is known to be cut off from all of its peers. */
  isPartitioned(node: number, t: number): boolean {
    if (this.fault(node, t) === "partition") return !isUnavailable(this.state(node, t).role);
    const peers = this.peers(node, t);
    return (
      peers.every((peer) => !this.canReceive(node, peer, t)) &&
      peers.some((peer) => !this.canReceive(peer, node, t)) &&
      this.hasConnectedPeers(node, t)
    );
  }

  /** Return whether a real node has reported nothing up to time t, as when it died before the page was opened. */
  lacksProgress(node: number, t: number): boolean {
    return !!this.data.live && lastIndexAt(this.progress.get(node)!, t) < 0;
  }

  adu(node: number, t: number): number {
    const progress = this.progress.get(node)!;
    return progress[lastIndexAt(progress, t)]?.adu ?? -1;
  }

  /** Yield a client's requests that overlap an interval, newest first. */
  *callsBetween(client: number, from: number, to: number): Generator<Call> {
    const calls = this.byClient[client] ?? [];
    let finished = 0; // Requests can be pipelined, so scan past some completed ones.
    for (let i = lastIndexAt(calls, to); i >= 0 && finished < 64; i--) {
      const call = calls[i]!;
      if (call.to === null || call.to > from) yield call;
      else finished++;
    }
  }

  /** Return the age of the client's oldest pending request, or -1 if it has none. */
  waitTime(client: number, t: number): number {
    let oldest = -1;
    for (const call of this.callsBetween(client, t, t)) oldest = Math.max(oldest, t - call.t);
    return oldest;
  }

  /** Return whether a client has a pending or recent request. */
  isClientActive(client: number, t: number): boolean {
    const calls = this.byClient[client] ?? [],
      call = calls[lastIndexAt(calls, t)];
    return !this.data.live || (!!call && (call.to ?? Infinity) > t - CLIENT_IDLE_MS);
  }

  /** Return the time of the node's next state change. */
  next(node: number, t: number): number {
    const history = this.states.get(node)!;
    return history[lastIndexAt(history, t) + 1]?.t ?? Infinity;
  }

  /** Return the leader with the highest round, if any. */
  leader(t: number): number | undefined {
    const leading = this.data.nodes.filter((node) => this.state(node, t).role === "leader");
    return leading.sort((a, b) => this.state(b, t).rnd - this.state(a, t).rnd)[0];
  }

  /** Yield the messages that were in flight during an interval. */
  *between(from: number, to: number): Generator<Message> {
    for (
      let i = lastIndexAt(this.messages, from - this.maxLatencyMs - 1) + 1;
      i < this.messages.length && this.messages[i]!.t <= to;
      i++
    ) {
      const message = this.messages[i]!;
      if (message.arrivedAt >= from && message.arrivedAt < Infinity) yield message;
    }
  }

  /** Return the message that proposed a request's command. */
  findProposal(call: Call): Message | undefined {
    for (const message of this.between(call.t, call.to ?? call.t))
      if (
        (message.kind[4] ?? message.kind[1] === "phase 2") &&
        message.slot <= call.slot &&
        call.slot < message.slot + message.count
      )
        return message;
    return undefined;
  }

  /** Yield a node's votes for a slot up to time t, newest first. */
  *votesFor(node: number, slot: number, t: number): Generator<Vote> {
    const votes = this.votes.get(node)!;
    let i = lastIndexAt(votes, t);
    for (const end = Math.max(i - VOTES_SCANNED_MAX, -1); i > end && votes[i]!.maxSlot >= slot; i--)
      if (votes[i]!.slot <= slot && slot < votes[i]!.slot + votes[i]!.count) yield votes[i]!;
  }

  /** Return the lowest round with a quorum of votes for a slot, else the highest round with a vote, else -1. */
  decidedIn(slot: number, t: number): number {
    const rounds = new Map<number, Set<number>>();
    for (const node of this.data.nodes)
      for (const vote of this.votesFor(node, slot, t))
        (rounds.get(vote.rnd) ?? rounds.set(vote.rnd, new Set()).get(vote.rnd)!).add(node);
    const sortedRounds = [...rounds.keys()].sort((a, b) => a - b);
    return sortedRounds.find((rnd) => rounds.get(rnd)!.size >= this.data.quorum) ?? sortedRounds.at(-1) ?? -1;
  }

  name(end: number): string {
    return end >= FIRST_CLIENT_ID ? `client ${end - FIRST_CLIENT_ID + 1}` : `node ${end}`;
  }

  /** Return the node to which a round belongs. */
  proposer(rnd: number): number {
    return rnd < 0 ? 0 : (this.leaders.get(rnd) ?? rnd % ROUND_STRIDE);
  }
}

/** Return whether a node in this role cannot take part in a quorum. */
export const isUnavailable = (role: string) =>
  ["down", "paused", "starting", "joining", "fenced", "diverged"].includes(role);

/** Return a message together with its transitive causes and effects. */
export function causalChain(message: Message): Set<Message> {
  const related = new Set<Message>();
  for (let other: Message | null = message; other; other = other.cause) related.add(other);
  const stack = [message];
  while (stack.length)
    for (const other of stack.pop()!.effects)
      if (!related.has(other)) {
        related.add(other);
        stack.push(other);
      }
  return related;
}

export const curlQuotes = (text: string) => text.replace(/"([^"]*)"/g, "“$1”");

/** Return the name of the EPaxos instance that a message refers to, if any. */
export const getInstanceName = (message: Message) => /.*instance (\d+\.\d+)/.exec(describeMessage(message))?.[1];

export function describeMessage({ kind, slot, count, rnd, a }: Message): string {
  const fields: Record<string, unknown> = {
    slot,
    rnd,
    a,
    commands: count > 1 ? `${count} commands` : "a command",
    slots: count > 1 ? `slots ${slot} to ${slot + count - 1}` : `slot ${slot}`,
  };
  return kind[2].replace(/\{(\w+)\}/g, (_, name: string) => `${fields[name]}`).replace(/"([^"]*)"/g, "‘$1’");
}
