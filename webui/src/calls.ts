// Tracking of the requests that real nodes report for a sample of their clients.
import { CLIENT_IDLE_MS, type Call, type Recording } from "./recording";

/** A pending request, with the time its client was last seen and the first node that received it. */
interface PendingCall extends Call {
  lastSeenAt: number;
  node: number;
}
const CONNECT_SEQ = -1; // The seq that marks a new connection.

const VISIBLE_CLIENTS_MAX = 12;
const BUSY_MS = 1500; // A client is busy if it sent a request this recently.

interface TrackedClient {
  position: number;
  /** The pending requests, by seq. */
  calls: Map<number, PendingCall>;
  /** The latest time at which a node said that it owed the client a reply. */
  waitsUntil: number;
}

/** All inputs must be in time order. */
export class CallTracker {
  private readonly trackedClients = new Map<string, TrackedClient>();
  private readonly positions: { client: string; lastUsedAt: number }[] = []; // The client at each display position.

  constructor(private readonly recording: Recording) {}

  onCall(t: number, node: number, client: string, seq: number, slot: number | null): void {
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
      // A busy client that reconnects has lost a request to a node that can no longer report it.
      if (calls && !calls.size && this.positions[existing.position]!.lastUsedAt > t - BUSY_MS)
        this.addCall({ t, client: existing.position, seq, to: null, slot: -1, lastSeenAt: t, node }, calls);
      for (const inFlight of calls?.values() ?? []) inFlight.lastSeenAt = t;
    } else {
      const position = this.assignPosition(client, t);
      if (position < 0) return;
      const pending = calls ?? new Map<number, PendingCall>();
      this.trackedClients.set(client, { position, calls: pending, waitsUntil: -Infinity });
      this.addCall({ t, client: position, seq, to: null, slot: -1, lastSeenAt: t, node }, pending);
    }
  }

  private addCall(call: PendingCall, calls: Map<number, PendingCall>): void {
    calls.set(call.seq, call);
    this.recording.call(call);
  }

  /** Restart the pending requests of a crashed node at the crash time, because its last replies went unreported. */
  onCrash(node: number, t: number, completeUntil: number): void {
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

  /** Record that a node still owes these clients a reply at time `until`. */
  onWaiting(clients: string[], until: number): void {
    for (const client of clients) {
      const tracked = this.trackedClients.get(client);
      if (tracked) tracked.waitsUntil = Math.max(tracked.waitsUntil, until);
    }
  }

  /** End the requests that no node has seen for a while. Their clients have given up. */
  expire(t: number): void {
    for (const [client, { position, calls, waitsUntil }] of this.trackedClients) {
      for (const call of calls.values()) {
        const lastSeenAt = Math.max(call.t, call.lastSeenAt, waitsUntil);
        if (lastSeenAt > t - CLIENT_IDLE_MS) continue;
        call.to = lastSeenAt;
        calls.delete(call.seq);
      }
      if (!calls.size && this.positions[position]!.lastUsedAt < t - 10 * CLIENT_IDLE_MS)
        this.trackedClients.delete(client);
    }
  }
}
