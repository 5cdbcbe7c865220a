// Matching of the messages that real nodes report as sent with those that they report as received.
import { isUnavailable, type Message, type Recording } from "./recording";

/** The time that a node's reports cover. */
export interface Coverage {
  since: number;
  completeUntil: number;
  /** Whether the node will never report what happened after `completeUntil`. */
  isGone: boolean;
}

const LOSS_TIMEOUT_MS = 500; // A message that has not arrived by then is considered lost.
const GAP_MARGIN_MS = 50; // A message sent this shortly before a sampling gap may have arrived within it.
const LINK_IDLE_MS = 250; // After this long without traffic on a link, older unmatched messages are presumed lost.
const DEFAULT_LATENCY_MS = 0.2; // Assumed when only one end reported a message.
const UNMATCHED_MAX = 5000;

/** Sends and arrivals must be added in time order. Their `key` is the same for both ends of a message. */
export class MessageMatcher {
  private readonly unmatchedSends = new Map<string, Message[]>(); // Sent messages without a matching arrival, oldest first.
  private readonly unmatchedArrivals = new Map<string, Message[]>(); // Arrivals without a matching send.
  private inFlight: [message: Message, key: string][] = []; // All sent messages, in order, until they arrive or expire.
  private readonly lastReceived = new Map<string, Message>(); // The latest message received, keyed by "node kind slot".
  private readonly lastArrival = new Map<string, number>(); // The latest arrival time, keyed by "src dst".

  constructor(
    private readonly recording: Recording,
    private readonly coverageOf: (node: number) => Coverage,
  ) {}

  onSend(t: number, message: Message, key: string): void {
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

  onArrival(t: number, message: Message, key: string): void {
    const matching = this.unmatchedSends.get(key),
      { src, dst } = message,
      link = `${src} ${dst}`;
    if (t - (this.lastArrival.get(link) ?? -Infinity) > LINK_IDLE_MS) matching?.splice(0, matching.length - 1); // Match an unstamped heartbeat to the latest send.
    this.lastArrival.set(link, t);
    if (matching) {
      message = matching.shift()!;
      if (!matching.length) this.unmatchedSends.delete(key);
    } else {
      this.addMessage(t - DEFAULT_LATENCY_MS, message);
      const { since } = this.coverageOf(src); // The sender will never report sends before this time.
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
  expire(until: number): void {
    const { recording } = this;
    let settled = 0;
    for (const [message, key] of this.inFlight) {
      if (message.arrivedAt === Infinity) {
        const receiver = this.coverageOf(message.dst);
        if (message.t > until - LOSS_TIMEOUT_MS || (!receiver.isGone && message.t > receiver.completeUntil)) break;
        const { role } = recording.state(message.dst, message.t),
          hasDied = recording.state(message.dst, until).role === "down" && role !== "down";
        const isUnreported =
          message.t < receiver.since &&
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

  prune(): void {
    for (const seen of [this.lastReceived, this.unmatchedArrivals])
      while (seen.size > UNMATCHED_MAX) seen.delete(seen.keys().next().value!);
  }
}
