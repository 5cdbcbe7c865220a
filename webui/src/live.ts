// A film that goes on. Each node tells what it has noted; here that becomes one film. So the page needs no node in
// particular: it goes on when the one dies from which it came.
import { signal } from "@preact/signals";
import { Film, isOut, STAYS_MS, type Call, type Event, type FilmFile, type Kind, type Message } from "./recording";

/** See `paxos_twisted.server.flight_recorder.Reel`. */
interface Reel {
  node: number; start: number; end: number; kinds: Kind[];
  messages: [t: number, to: number[] | number, kind: number, ...numbers: (number | string)[]][];
  roles: [t: number, role: string, leader: number, rnd: number][];
  decided: [t: number, adu: number][];
  events: Event[];
  calls: [t: number, client: string, seq: number, slot: number | null][];
  waiting: string[]; answers: number; clients: number;
  gaps?: [from: number, to: number][];
}

export interface Told { now: number; told: number; trouble: string; story: Event[]; reels: Reel[] }

/** Asks at a place for what is new. Null: that was no answer. Fails when nobody listens there, or it takes too long. */
export type Ask = (place: string, after: number) => Promise<Told | null>;

const fetched: Ask = async (url, after) => {
  const answer = await fetch(`${url}/reels?after=${after}`, { signal: AbortSignal.timeout(SILENT_MS) });
  return answer.ok ? answer.json() : null;
};

/** A call without an answer: when its client was last heard, and where it asked first. */
interface OpenCall extends Call { seen: number; node: number }
const CAME = -1; // seq of a client that has only connected

/** A node, as it is heard here. */
interface Source {
  node: number; url: string;
  after: number; // µs since 1970, by its clock: the end of its last reel
  told: number; // the same in the film
  since: number; // the start of its first reel, in the film. Of the time before, only others can tell
  hasStory: boolean; // its events have begun: they may be older than its reels
  asked: number | null; // when it was asked, if it has not answered yet
  isGone: boolean; isSilent: boolean; // nobody listens there; somebody does, and does not answer
  offset: number | null; doubt: number; // its clock less ours, and how wrong that may be
  answers: number; clients: number; waiting: Set<string>;
  adu: number; // at the end of its last reel
}

const ASK_MS = 100, ASK_DEAD_MS = 400;
export const SILENT_MS = 5000; // then a question is asked again
const PATIENCE_MS = 700; // then the film goes on without a node that does not answer
const DELAY_MS = 300; // "now" is so long ago: then all nodes have told of it
const KEPT_MS = 180_000, MESSAGES_KEPT = 60_000;
const LOST_MS = 500; // a message that has not come by then
const LATE_MS = 50; // one that was sent so shortly before a gap may have come in it
const QUIET_MS = 250; // when nothing has come from a node for so long, what it has sent meanwhile will not come
const USUAL_MS = 0.2; // on its way, where only one end is known
const PLACES = 12;

const sleep = (ms: number) => new Promise((done) => setTimeout(done, ms));

export class Live {
  readonly film: Film;
  /** What was ordered for the messages of nodes, by node. */
  readonly troubles = signal<Record<string, string>>({});
  private readonly sources: Source[];
  private readonly began = performance.now();
  private rows: { t: number; order: number; act: (t: number) => void }[] = [];
  private merged = -Infinity; // everything until then is in the film
  private readonly sent = new Map<string, Message[]>(); // messages whose arrival is not known, oldest first
  private readonly came = new Map<string, Message[]>(); // those that have come, but nobody has told that he sent them
  private open: [message: Message, key: string][] = []; // those that were sent, in one line
  private readonly heard = new Map<string, Message>(); // "node kind slot" -> the newest message
  private readonly arrived = new Map<string, number>(); // "src dst" -> when the newest message came
  private readonly askers = new Map<string, { place: number; calls: Map<number, OpenCall> }>(); // and what they wait for, by seq
  private readonly places: { client: string; used: number }[] = []; // of clients on the screen
  private readonly troubled = new Map<number, string>(); // nodes, and what is wrong with them
  private readonly lost = new Map<number, number>(); // when others last lost the connection to a node
  private rnd = -1; // the highest in which somebody has led
  private tidied = 0;
  private isClosed = false;

  /** `ask`: null for a film that is complete. */
  constructor(file: FilmFile, ask: Ask | null = fetched) {
    this.film = new Film(file);
    this.sources = Object.entries(file.live!).map(([node, url]) => ({
      node: Number(node), url, after: 0, told: -Infinity, since: Infinity, hasStory: false, asked: null, isGone: false, isSilent: false, offset: null, doubt: 0, answers: -1, adu: -1, clients: 0, waiting: new Set(),
    }));
    if (ask) for (const source of this.sources) void this.listen(source, ask);
  }

  /** Nobody looks any more. */
  close(): void { this.isClosed = true; }

  /** The film of what all nodes have told at one moment. */
  static recorded(file: FilmFile): Film {
    const live = new Live(file, null), { film } = live, all = Object.values(file.told!);
    film.date = Math.min(...all.map(([ahead, told]) => ((told.reels[0]?.start ?? Infinity) - ahead) / 1000));
    for (const source of live.sources) {
      const [ahead, told] = file.told![source.node] ?? [0, null];
      source.offset = film.date + ahead / 1000;
      source.isGone = !told || !!file.gone?.includes(source.node);
      source.since = (told?.reels[0]?.start ?? Infinity) / 1000 - source.offset;
    }
    for (const source of live.sources) if (file.told![source.node]) live.hear(source, file.told![source.node]![1]);
    live.merge(Math.max(...live.sources.map((source) => source.told)));
    film.learnPatience();
    return film;
  }

  private get time(): number { return performance.now() - this.began; }

  private source(node: number): Source { return this.sources.find((source) => source.node === node)!; }

  /** Whether the reels of a node begin later: it was started anew, has forgotten that time, or does not answer. */
  private isUntold(node: number, t: number): boolean { return this.film.file.nodes.includes(node) && t < this.source(node).since; }

  /** The newest moment that can be shown. */
  now(): number { return Math.min(this.merged, this.time - DELAY_MS); }

  /** Connected clients: of many only some are shown. */
  clients(): number { return this.sources.reduce((sum, source) => sum + (source.isGone ? 0 : source.clients), 0); }

  private async listen(source: Source, ask: Ask): Promise<void> {
    source.isGone = !source.url; // then others tell what they know of it
    while (source.url && !this.isClosed) {
      const asked = (source.asked = this.time);
      let told: Told | null = null;
      try {
        told = await ask(source.url, source.after);
        source.isGone = false;
        source.isSilent = !told;
      } catch (error) {
        source.isSilent = (error as Error).name === "TimeoutError";
        source.isGone = !source.isSilent;
      }
      if (told) {
        this.compareClocks(source, told.now / 1000, asked, this.time);
        this.hear(source, told);
      }
      source.asked = null;
      this.merge();
      await sleep(source.isGone ? ASK_DEAD_MS : ASK_MS);
      while (document.hidden) await sleep(ASK_MS); // nobody looks
    }
  }

  private hear(source: Source, told: Told): void {
    if (told.trouble !== this.troubles.peek()[source.node]) this.troubles.value = { ...this.troubles.peek(), [source.node]: told.trouble };
    const here = (date: number) => date / 1000 - source.offset!, before = told.reels[0]?.start ?? Infinity;
    if (source.since === Infinity) source.since = here(before);
    for (const event of told.story) if (event.t < before) this.rows.push({ t: here(event.t), order: 4, act: (t) => this.notice(source, { ...event, t }) });
    for (const reel of told.reels) this.take(source, reel);
    source.told = here(told.told);
  }

  /** A question that took 2 ms tells within 1 ms what time it is there. Two clocks that may be the same are the same. */
  private compareClocks(source: Source, there: number, asked: number, came: number): void {
    const offset = there - (asked + came) / 2, doubt = (came - asked) / 2;
    const isNew = source.offset === null || Math.abs(offset - source.offset) > doubt + source.doubt + 20; // it was set
    if (!isNew) return;
    const same = this.sources.find((other) => other !== source && other.offset !== null && Math.abs(other.offset - offset) <= doubt + other.doubt);
    source.offset = same?.offset ?? offset;
    this.film.date ||= offset;
    source.doubt = doubt;
  }

  private take(source: Source, reel: Reel): void {
    const start = reel.start / 1000 - source.offset!, { film } = this, { node } = source;
    const add = (t: number, order: number, act: (t: number) => void) => this.rows.push({ t: start + t / 1000, order, act });
    for (const [t, role, leader, rnd] of reel.roles) add(t, 0, (t) => {
      film.change(node, { t, role, leader, rnd });
      if (leader > 0 && !film.file.leaderless) this.lead(t, leader, rnd);
    });
    for (const [t, adu] of reel.decided) add(t, 0, (t) => film.reach(node, t, adu));
    for (const [t, others, which, ...numbers] of reel.messages) {
      const kind = reel.kinds[which]!, isSent = typeof others !== "number";
      for (const other of isSent ? others : [others]) if (film.file.nodes.includes(other)) { // who is new stands on the page when it is loaded anew
        const message: Message = { t: 0, came: Infinity, src: isSent ? node : other, dst: isSent ? other : node, kind, slot: -1, count: 0, rnd: -1, a: -1, isLost: false, cause: null, effects: [] };
        kind[5]!.forEach((name, i) => { (message[name] as number | string) = numbers[i]!; });
        const key = [message.src, message.dst, kind[0], ...numbers].join(" ");
        if (isSent) add(t, 1, (t) => this.send(t, message, key)); else add(t, 2, (t) => this.arrive(t, message, key));
      }
    }
    for (const [t, client, seq, slot] of reel.calls) add(t, 3, (t) => this.call(t, node, client, seq, slot));
    for (const event of reel.events) add(event.t, 4, (t) => this.notice(source, { ...event, t }));
    for (const [from, to] of reel.gaps ?? []) film.skip(node, start + from / 1000, start + to / 1000);
    const adu = reel.decided.at(-1)![1], { told } = film.file, leader = reel.roles[0]![2];
    const isUntold = told && this.isUntold(leader, start) && !film.file.leaderless; // a dead leader knew and has answered what was decided
    if (isUntold) for (const [t, adu] of reel.decided) add(t, 0, (t) => { if (this.isUntold(leader, t) && adu > film.adu(leader, t)) film.reach(leader, t, adu); });
    const count = reel.answers - source.answers || (isUntold ? Math.max(0, adu - source.adu) / this.sources.filter((one) => one.since <= start).length : 0);
    if (source.answers >= 0 && count) add(reel.end - reel.start, 5, (t) => film.answers.push({ t, since: start, count: count > 0 ? count : reel.answers }));
    source.answers = reel.answers; source.adu = adu; source.clients = reel.clients; source.waiting = new Set(reel.waiting);
    source.after = reel.end;
  }

  /** Somebody knows a leader. That is the past of nodes that cannot tell it themselves. */
  private lead(t: number, leader: number, rnd: number): void {
    if (rnd < this.rnd) return;
    for (const node of this.film.file.nodes) if (this.isUntold(node, t)) {
      const { role } = this.film.state(node, t);
      if (node === leader ? rnd > this.rnd || !isOut(role) : role === "leader") this.film.change(node, { t, role: node === leader ? "leader" : "follower", leader, rnd });
    }
    this.rnd = rnd;
  }

  /** Somebody hears a node, so it runs. */
  private revive(t: number, node: number): void {
    const { film } = this, { role } = film.state(node, t);
    if (this.isUntold(node, t) && (role === "unknown" || isOut(role))) film.change(node, { t, role: film.file.leaderless ? "leader" : "follower", leader: 0, rnd: -1 });
  }

  /** Put into the film what all nodes have told of. What comes later than that is put in where it belongs. */
  private merge(end?: number): void {
    const { time, film } = this, isFirst = this.merged === -Infinity;
    const spoken = this.sources.filter((source) => !source.isGone && !source.isSilent && time - (source.asked ?? time) < (isFirst ? 10 : 1) * PATIENCE_MS);
    const until = end ?? Math.min(time, ...spoken.map((source) => source.told));
    if (until <= this.merged) return;
    const ready = this.rows.filter((row) => row.t <= until).sort((a, b) => a.t - b.t || a.order - b.order);
    if (isFirst) film.file.start = ready.find((row) => row.order < 4)?.t ?? until; // the nodes have told of before
    this.rows = this.rows.filter((row) => row.t > until);
    for (const row of ready) row.act(row.t);
    this.merged = film.file.end = until;
    for (const { node, isGone, told } of this.sources) {
      if (!isGone || !film.file.nodes.includes(node) || film.state(node, until).role === "down") continue;
      if (film.state(node, until).role === "unknown") film.change(node, { t: film.file.start, role: "down", leader: 0, rnd: -1 }); // nobody has ever heard it
      const lost = this.lost.get(node) ?? -Infinity; // others have noticed it, and maybe do not know yet what it means
      const isCertain = (lost > -Infinity && lost >= told) || this.sources.every((source) => source.isGone);
      if (isCertain) this.tell({ t: Math.max(lost, told, film.file.start), node, kind: "fault", text: `Node ${node} is dead.` });
    }
    this.giveUp(until);
    if (time - this.tidied > 5000) this.tidy(until);
  }

  private send(t: number, message: Message, key: string): void {
    const known = this.came.get(key);
    if (known) { // it had come before we were told that it was sent
      if (known.shift() && !known.length) this.came.delete(key);
      return;
    }
    this.add(t, message);
    const same = this.sent.get(key);
    if (same) same.push(message); else this.sent.set(key, [message]);
    this.open.push([message, key]);
  }

  private arrive(t: number, message: Message, key: string): void {
    const same = this.sent.get(key), { src, dst } = message, link = `${src} ${dst}`;
    if (t - (this.arrived.get(link) ?? -Infinity) > QUIET_MS) same?.splice(0, same.length - 1); // of heartbeats without a stamp, this is the newest
    this.arrived.set(link, t);
    if (!this.troubled.has(src)) this.revive(t, src);
    if (same) {
      message = same.shift()!;
      if (!same.length) this.sent.delete(key);
    } else {
      this.add(t - USUAL_MS, message);
      const { since } = this.source(src); // what it has sent before, it will never tell
      if (since <= t || since === Infinity) (this.came.get(key) ?? this.came.set(key, []).get(key)!).push(message);
    }
    this.end(message, t, false);
    for (const place of [`${message.dst} ${message.kind[0]}`, `${message.dst} ${message.kind[0]} ${message.slot}`]) { this.heard.delete(place); this.heard.set(place, message); }
  }

  private add(t: number, message: Message): void {
    const { film } = this, { src, slot, count, rnd, kind: [, , , follows, isVote] } = message;
    message.t = t;
    for (const before of follows ?? []) message.cause ??= this.heard.get(`${src} ${before} ${slot}`) ?? this.heard.get(`${src} ${before}`) ?? null;
    film.send(message);
    if (isVote && film.votesFor(src, slot, t).next().value?.rnd !== rnd) film.vote(src, t, slot, count, rnd);
  }

  private end(message: Message, t: number, isLost: boolean): void {
    message.came = Math.max(t, message.t + 0.05);
    message.isLost = isLost;
    this.film.longest = Math.min(Math.max(this.film.longest, message.came - message.t), LOST_MS);
  }

  /** Messages that should have come. What a node heard just before it died, nobody knows: they may have. */
  private giveUp(until: number): void {
    const { film } = this;
    let done = 0;
    for (const [message, key] of this.open) {
      if (message.came === Infinity) {
        const receiver = this.source(message.dst);
        if (message.t > until - LOST_MS || (!receiver.isGone && message.t > receiver.told)) break;
        const { role } = film.state(message.dst, message.t), hasDied = film.state(message.dst, until).role === "down" && role !== "down";
        const isUntold = this.isUntold(message.dst, message.t) && !isOut(role) && film.hears(message.src, message.dst, message.t);
        const isUnknown = hasDied || isUntold || film.gaps.some((gap) => gap.node === message.dst && gap.t < message.t + LATE_MS && message.t < gap.to);
        this.end(message, message.t + USUAL_MS, !isUnknown);
        const waiting = this.sent.get(key)?.filter((other) => other !== message);
        if (waiting?.length) this.sent.set(key, waiting); else this.sent.delete(key);
      }
      done++;
    }
    this.open.splice(0, done);
  }

  private call(t: number, node: number, client: string, seq: number, slot: number | null): void {
    const known = this.askers.get(client), calls = known?.calls;
    const call = calls?.get(seq) ?? calls?.get(CAME);
    if (slot !== null) {
      if (call) { call.to = t; call.slot = slot; calls!.delete(call.seq); }
      for (const old of calls?.values() ?? []) if (old.seq < seq) { old.to = old.node ? t : old.t; calls!.delete(old.seq); } // given up, or answered at the same time, or by a dead node
    } else if (call) { // it goes from node to node with one question
      call.seen = t;
      call.node ||= node;
      if (call.seq !== seq && seq !== CAME) { calls!.delete(call.seq); call.seq = seq; calls!.set(seq, call); }
    } else if (seq === CAME) { // it wants something, unless it is new here: then it may only be getting ready
      if (calls && !calls.size) this.ask({ t, client: known.place, seq, to: null, slot: -1, seen: t, node }, calls);
      for (const open of calls?.values() ?? []) open.seen = t;
    } else {
      const place = this.place(client, t);
      if (place < 0) return;
      const mine = calls ?? new Map<number, OpenCall>();
      this.askers.set(client, { place, calls: mine });
      this.ask({ t, client: place, seq, to: null, slot: -1, seen: t, node }, mine);
    }
  }

  private ask(call: OpenCall, calls: Map<number, OpenCall>): void { calls.set(call.seq, call); this.film.call(call); }

  /** What a node answered just before it died, nobody has told. Whoever asked there waits since then, at least. */
  private orphan(node: number, t: number): void {
    const { told } = this.source(node);
    for (const { calls } of this.askers.values()) for (const call of [...calls.values()]) if (call.node === node && call.t < t) {
      call.to = Math.max(call.t, Math.min(told, t));
      this.ask({ ...call, t, to: null, node: 0 }, calls);
    }
  }

  private place(client: string, t: number): number {
    let place = this.places.findIndex((one) => one.client === client);
    if (place < 0) place = this.places.findIndex((one) => one.used < t - STAYS_MS && !this.askers.get(one.client)?.calls.size);
    if (place < 0 && this.places.length < PLACES) place = this.places.length;
    if (place >= 0) {
      if (this.places[place] && this.places[place].client !== client) this.askers.delete(this.places[place].client);
      this.places[place] = { client, used: t };
    }
    this.film.file.clients = this.places.length;
    return place;
  }

  /** A node has noticed something. That it does not hear another one may be the fault of either. */
  private notice(teller: Source, event: Event): void {
    const { t, node, kind, text } = event, { film } = this, isSilence = text.endsWith("silent.");
    if (!film.file.nodes.includes(node)) return;
    teller.hasStory = true;
    if (isSilence || kind === "return") film.link(teller.node, node, t, !isSilence);
    if (text.endsWith("started.")) for (const peer of film.file.nodes) film.link(node, peer, t, true);
    if (!isSilence) this.tell(event);
    if (kind === "fault") this.blame(t);
  }

  /** A node is silent if nobody hears it who can tell. */
  private blame(t: number): void {
    const { film } = this;
    const tellers = this.sources.filter((one) => (one.hasStory || one.since <= t) && t <= one.told && film.file.nodes.includes(one.node)).map((one) => one.node);
    for (const node of film.file.nodes) {
      const others = film.peers(node, t).filter((peer) => tellers.includes(peer));
      if (film.isCut(node, t)) this.tell({ t, node, kind: "fault", text: `Node ${node} is cut off.` });
      else if (others.length && others.every((peer) => !film.hears(peer, node, t))) {
        if (!this.troubled.has(node)) this.tell({ t, node, kind: "fault", text: `Node ${node} is silent.` });
        if (!tellers.includes(node)) film.change(node, { t, role: "frozen", leader: 0, rnd: -1 });
      }
    }
  }

  /** Several nodes notice the same: it is told once. */
  private tell(event: Event): void {
    const { node, kind, text } = event, { film } = this;
    if (kind === "lost") return void this.lost.set(node, event.t);
    if (kind === "fault") {
      if (this.troubled.get(node) === text) return;
      this.troubled.set(node, text);
      const before = film.file.events.findLast((one) => one.node === node && (one.kind === "fault" || one.kind === "return"));
      if (text.endsWith("cut off.") && before?.text.endsWith("silent.")) return void (before.text = text); // now we know why
      if (text.endsWith("dead.")) { this.orphan(node, event.t); film.change(node, { t: event.t, role: "down", leader: 0, rnd: -1 }); }
    } else if (kind === "return") {
      this.lost.delete(node);
      this.revive(event.t, node);
      if (!this.troubled.delete(node) && !text.endsWith("started.")) return;
    }
    if (!film.file.events.slice(-4).some((one) => one.text === text)) film.happen(event); // a candidate may ask again and again
  }

  private tidy(until: number): void {
    const { film } = this;
    this.tidied = this.time;
    for (const [client, { place, calls }] of this.askers) { // whoever waits nowhere has given up
      const waits = this.sources.some((source) => source.waiting.has(client));
      for (const call of calls.values()) if (!waits && call.seen < until - STAYS_MS) { call.to = call.seen; calls.delete(call.seq); }
      if (!calls.size && this.places[place]!.used < until - 10 * STAYS_MS) this.askers.delete(client);
    }
    for (const seen of [this.heard, this.came]) while (seen.size > 5000) seen.delete(seen.keys().next().value!);
    film.learnPatience();
    const many = film.messages.length - MESSAGES_KEPT, oldest = until - KEPT_MS;
    film.cut(oldest, Math.max(oldest, many > 0 ? film.messages[many + MESSAGES_KEPT / 10]!.t : -Infinity));
  }
}
