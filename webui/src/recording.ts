// A film: what was recorded, and what was true at any moment. Nothing here knows an engine or the screen.
// Times are milliseconds. A film from disk is complete; a live one grows, see live.ts.

import type { Told } from "./live";

export type Kind = [name: string, family: string, says: string, follows?: string[], isVote?: boolean, numbers?: ("slot" | "count" | "rnd" | "a")[]];

export interface FilmFile {
  title: string; engine: string; application: string;
  start: number; end: number; nodes: number[]; clients: number; quorum: number;
  kinds: Kind[]; texts: string[]; roles: string[];
  messages: Record<"sent" | "took" | "src" | "dst" | "kind" | "slot" | "count" | "rnd" | "a" | "cause" | "lost", number[]>;
  votes: number[][]; states: number[][];
  events: Event[]; calls: Call[]; links: [t: number, node: number, peer: number, hears: boolean][];
  /** Only in a film that shows why a rule is needed. */
  rule?: string; slot?: number; proposals?: [slot: number, rnd: number, value: string][];
  /** Only in a game: what is new in it begins here. */
  from?: number;
  /** Only where one is the network: messages that wait until somebody delivers them. */
  kept?: [number: number, src: number, dst: number, kind: string, says: string][];
  /** Only in a film of programs that are judged: what became of it, and the calls that show it. Nobody knows who leads. */
  claim?: string; proof?: Asked[];
  /** What nodes, services and clients are called, where that is not their number. */
  names?: Record<number, string>;
  /** Only in a live one: where to ask each node for what is new. */
  live?: Record<string, string>;
  /** Orders are taken there, too. */
  buttons?: boolean;
  /** Of a real cluster, but complete: by node, how many µs its clock is ahead, and what it has told. */
  told?: Record<string, [ahead: number, told: Told]>;
  /** Nodes that have told it before they died. */
  gone?: number[];
  /** Every node serves clients, and no order of the log is shared. */
  leaderless?: boolean;
}

export interface State { t: number; role: string; leader: number; rnd: number }
export interface Event { t: number; node: number; kind: string; text: string }
export interface Call { t: number; client: number; seq: number; to: number | null; slot: number }
/** A call whose answer is part of the proof. */
export interface Asked { t: number; to: number | null; node: number; what: string; answer: string }
interface Vote { t: number; slot: number; count: number; rnd: number; reach: number /* no vote until then is for a later slot */ }

export interface Message {
  t: number; // when it was sent
  came: number; // or was lost; Infinity: it is under way
  src: number; dst: number; kind: Kind; slot: number; count: number; rnd: number; a: number | string;
  isLost: boolean; cause: Message | null; effects: Message[];
  stream?: string; // messages that look alike in the diagram
}

export const CLIENT = 100;
const STRIDE = 1000; // a round belongs to the node round % STRIDE
const NOWHERE: State = { t: 0, role: "down", leader: 0, rnd: -1 };
const UNKNOWN: State = { ...NOWHERE, role: "unknown" }; // a real node of which nobody has told anything
const LOOKED_AT = 400; // votes, to find one for a slot
const EVENTS_KEPT = 300; // of a live film
export const STAYS_MS = 3_000; // a client of a live film that asks for nothing more is still shown for so long

const running = (steps: number[]) => { let t = 0; return steps.map((step) => (t += step)); };

/** Index of the last entry that is not after t, or -1. */
export function last(entries: readonly { t: number }[], t: number): number {
  let low = 0, high = entries.length;
  while (low < high) { const mid = (low + high) >> 1; if (entries[mid]!.t <= t) low = mid + 1; else high = mid; }
  return low - 1;
}

/** Put an entry where it belongs in time: nearly always at the end. */
function put<T extends { t: number }>(entries: T[], entry: T): number {
  const place = !entries.length || entries.at(-1)!.t <= entry.t ? entries.length : last(entries, entry.t) + 1;
  entries.splice(place, 0, entry);
  return place;
}

export class Film {
  readonly messages: Message[] = [];
  longest = 1; // way of a message
  /** An answer that takes longer than this is worth a word. */
  patience = 10;
  /** Only in a live film: how many answers clients got, and since when, whenever a node told it. */
  readonly answers: { t: number; since: number; count: number }[] = [];
  /** Only in a recorded film of a busy cluster: of these times a node has kept no messages. */
  readonly gaps: { t: number; to: number; node: number }[] = [];
  /** Only in a live film: the date of its moment 0, in ms since 1970. */
  date = 0;
  private readonly leaders = new Map<number, number>(); // round -> who has led in it
  private readonly votes = new Map<number, Vote[]>();
  private readonly byClient: Call[][] = [];
  private readonly states = new Map<number, State[]>(); // whenever a node takes another role
  private readonly reached = new Map<number, { t: number; adu: number }[]>();
  private readonly links = new Map<string, { t: number; hears: boolean }[]>(); // "node peer"

  constructor(readonly file: FilmFile) {
    const m = file.messages;
    running(m.sent).forEach((t, i) => {
      const kind = file.kinds[m.kind[i]!]!, a = m.a[i]!, took = m.took[i]!;
      this.send({
        t, came: took < 0 ? Infinity : t + Math.max(took, 1), src: m.src[i]!, dst: m.dst[i]!, kind, slot: m.slot[i]!, count: m.count[i]!, rnd: m.rnd[i]!,
        a: kind[2] === "{a}" ? file.texts[a]! : a, isLost: !!m.lost[i], cause: m.cause[i] ? this.messages[i - m.cause[i]!]! : null, effects: [],
      });
      this.longest = Math.max(this.longest, took);
    });
    for (const node of file.nodes) { this.votes.set(node, []); this.states.set(node, []); this.reached.set(node, []); }
    const [steps, nodes, slots, counts, rounds] = file.votes as [number[], number[], number[], number[], number[]];
    running(steps).forEach((t, i) => this.vote(nodes[i]!, t, slots[i]!, counts[i]!, rounds[i]!));
    for (const [t, node, role, leader, rnd, adu] of file.states as [number, number, number, number, number, number][])
      { this.change(node, { t, role: file.roles[role]!, leader, rnd }); this.reach(node, t, adu); }
    for (const [t, node, peer, hears] of file.links) this.link(node, peer, t, hears);
    for (const call of file.calls) this.call(call);
    this.learnPatience();
  }

  // ---- growing

  send(message: Message): void {
    message.stream = `${message.src} ${message.dst} ${message.kind[1]}`;
    put(this.messages, message);
    message.cause?.effects.push(message);
  }

  vote(node: number, t: number, slot: number, count: number, rnd: number): void {
    const mine = this.votes.get(node)!;
    for (let i = put(mine, { t, slot, count, rnd, reach: slot + count - 1 }); i < mine.length; i++) mine[i]!.reach = Math.max(mine[i]!.reach, mine[i - 1]?.reach ?? -1);
  }

  change(node: number, state: State): void {
    const mine = this.states.get(node)!, before = mine[last(mine, state.t)];
    if (before?.role !== state.role || before.leader !== state.leader || before.rnd !== state.rnd) put(mine, state);
    if (state.role === "leader") this.leaders.set(state.rnd, node);
  }

  /** All slots up to `adu` are decided, as the node knows. */
  reach(node: number, t: number, adu: number): void {
    const reached = this.reached.get(node)!;
    if (reached[last(reached, t)]?.adu !== adu) put(reached, { t, adu });
  }

  /** A node no longer hears a peer, or hears it again. */
  link(node: number, peer: number, t: number, hears: boolean): void {
    const key = `${node} ${peer}`;
    put(this.links.get(key) ?? this.links.set(key, []).get(key)!, { t, hears });
  }

  call(call: Call): void { put((this.byClient[call.client] ??= []), call); }
  skip(node: number, t: number, to: number): void { put(this.gaps, { t, to, node }); }
  happen(event: Event): void { put(this.file.events, event); }

  learnPatience(): void {
    const waits = this.byClient.flatMap((calls) => calls.slice(-100)).filter((call) => call.to !== null).map((call) => call.to! - call.t).sort((a, b) => a - b);
    const usual = waits[waits.length >> 1] ?? 10;
    this.patience = this.file.live ? Math.max(20, 3 * usual) : Math.max(this.file.from === undefined ? 10 : 60, 1.8 * usual); // real machines are less even
  }

  /** Forget what was before t, and all but roles and answers before `details`. */
  cut(t: number, details: number): void {
    const drop = (lists: Iterable<{ t: number }[]>, until: number, kept: 0 | 1) => { for (const list of lists) list.splice(0, last(list, until) + 1 - kept); };
    drop([this.messages, ...this.byClient], details, 0);
    drop([...this.votes.values(), ...this.reached.values()], details, 1);
    drop([this.answers], t, 0);
    drop([...this.states.values(), ...this.links.values()], t, 1);
    this.file.events.splice(0, this.file.events.length - EVENTS_KEPT);
    for (const message of this.messages) if (message.cause && message.cause.t <= details) message.cause = null;
    this.file.start = Math.max(this.file.start, t);
  }

  // ---- what was true

  state(node: number, t: number): State {
    const mine = this.states.get(node)!;
    return mine[last(mine, t)] ?? (this.file.live ? UNKNOWN : NOWHERE);
  }

  /** False if the node has said that it does not. */
  hears(node: number, peer: number, t: number): boolean {
    const changes = this.links.get(`${node} ${peer}`) ?? [];
    return changes[last(changes, t)]?.hears ?? true;
  }

  /** The other nodes that run; none if this one does not. */
  peers(node: number, t: number): number[] {
    const running = this.file.nodes.filter((one) => !isOut(this.state(one, t).role));
    return running.includes(node) ? running.filter((one) => one !== node) : [];
  }

  /** It runs and hears nobody, though others run, and miss it. */
  isCut(node: number, t: number): boolean {
    const peers = this.peers(node, t);
    return peers.every((peer) => !this.hears(node, peer, t)) && peers.some((peer) => !this.hears(peer, node, t));
  }

  adu(node: number, t: number): number {
    const reached = this.reached.get(node)!;
    return reached[last(reached, t)]?.adu ?? -1;
  }

  /** The calls of a client that were under way between two moments, newest first. */
  *under(client: number, from: number, to: number): Generator<Call> {
    const calls = this.byClient[client] ?? [];
    let finished = 0; // it may have several under way
    for (let i = last(calls, to); i >= 0 && finished < 64; i--) {
      const call = calls[i]!;
      if (call.to === null || call.to > from) yield call; else finished++;
    }
  }

  /** How long a client has been waiting for an answer; -1: it does not wait. */
  waits(client: number, t: number): number {
    let longest = -1;
    for (const call of this.under(client, t, t)) longest = Math.max(longest, t - call.t);
    return longest;
  }

  /** Whether a client is there: it waits, or has asked a moment ago. */
  isHere(client: number, t: number): boolean {
    const calls = this.byClient[client] ?? [], call = calls[last(calls, t)];
    return !this.file.live || (!!call && (call.to ?? Infinity) > t - STAYS_MS);
  }

  /** When a node takes another role next. */
  next(node: number, t: number): number {
    const mine = this.states.get(node)!;
    return mine[last(mine, t) + 1]?.t ?? Infinity;
  }

  /** Who leads, in the highest round. */
  leader(t: number): number | undefined {
    const leading = this.file.nodes.filter((node) => this.state(node, t).role === "leader");
    return leading.sort((a, b) => this.state(b, t).rnd - this.state(a, t).rnd)[0];
  }

  /** Messages that are under way at some moment from `from` to `to`. */
  *between(from: number, to: number): Generator<Message> {
    for (let i = last(this.messages, from - this.longest - 1) + 1; i < this.messages.length && this.messages[i]!.t <= to; i++) {
      const message = this.messages[i]!;
      if (message.came >= from && message.came < Infinity) yield message;
    }
  }

  /** The message that has carried the command of a call. */
  carrier(call: Call): Message | undefined {
    for (const message of this.between(call.t, call.to ?? call.t))
      if ((message.kind[4] ?? (message.kind[1] === "phase 2" && !this.file.leaderless)) && message.slot <= call.slot && call.slot < message.slot + message.count) return message;
    return undefined;
  }

  /** The votes of a node for a slot until t, newest first. */
  *votesFor(node: number, slot: number, t: number): Generator<Vote> {
    const votes = this.votes.get(node)!;
    let i = last(votes, t);
    for (const end = Math.max(i - LOOKED_AT, -1); i > end && votes[i]!.reach >= slot; i--)
      if (votes[i]!.slot <= slot && slot < votes[i]!.slot + votes[i]!.count) yield votes[i]!;
  }

  /** The round in which a slot was decided first, as far as one can see; else the newest one in which somebody voted. */
  decidedIn(slot: number, t: number): number {
    const rounds = new Map<number, Set<number>>();
    for (const node of this.file.nodes) for (const vote of this.votesFor(node, slot, t)) (rounds.get(vote.rnd) ?? rounds.set(vote.rnd, new Set()).get(vote.rnd)!).add(node);
    const known = [...rounds.keys()].sort((a, b) => a - b);
    return known.find((rnd) => rounds.get(rnd)!.size >= this.file.quorum) ?? known.at(-1) ?? -1;
  }

  name(end: number): string { return this.file.names?.[end] ?? (end >= CLIENT ? `client ${end - CLIENT + 1}` : `node ${end}`); }

  /** Whose round it is. */
  owner(rnd: number): number { return rnd < 0 ? 0 : this.leaders.get(rnd) ?? rnd % STRIDE; }
}

/** Whether a node in this role is of no use to the others. */
export const isOut = (role: string) => role === "down" || role === "frozen" || role === "shut out";

/** All that led to a message, and all that came of it. */
export function chain(message: Message): Set<Message> {
  const found = new Set<Message>();
  for (let one: Message | null = message; one; one = one.cause) found.add(one);
  const open = [message];
  while (open.length) for (const one of open.pop()!.effects) if (!found.has(one)) { found.add(one); open.push(one); }
  return found;
}

export const quoted = (text: string) => text.replace(/"([^"]*)"/g, "“$1”");

export function says({ kind, slot, count, rnd, a }: Message): string {
  const places: Record<string, unknown> = {
    slot, rnd, a, what: count > 1 ? `${count} commands` : "a command", slots: count > 1 ? `slots ${slot} to ${slot + count - 1}` : `slot ${slot}`,
  };
  return kind[2].replace(/\{(\w+)\}/g, (_, name: string) => `${places[name]}`).replace(/"([^"]*)"/g, "‘$1’");
}
