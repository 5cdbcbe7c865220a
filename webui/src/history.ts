// The history of a real cluster: each node's role, links and faults over time, and the event list.
//
// This module stores only what the nodes and the owner of their processes have reported, and computes the history from
// all of it whenever something is added. The order in which reports arrive therefore has no effect, and a page that
// watched, a reloaded page and an export show the same history for the same reports. Times are recording times in
// milliseconds.
import { listEvents, type ReportedEvent } from "./reported_events";
import { isUnavailable, lastIndexAt, type Event, type Recording, type RecordingSegment, type State } from "./recording";

/**
 * What the page learns from a poll that brings no data.
 *
 * "paused" stands for any node that does not answer in time. Only the owner of a process can say that it is "down", or
 * that it was "suspended" before it started to listen.
 */
export type Silence = "down" | "suspended" | "paused" | "starting" | "unknown";

/** A node's own account of its role, or else the `Silence` that the page met. */
interface Report extends State {
  isOwn: boolean;
}

/** What a node knows about the cluster. */
interface View {
  t: number;
  members: number[];
  suspected: number[];
  unseen: number[];
  fault: string;
}

/** A node's events, in the form that survives a reload. Their times are Unix times. */
export interface SavedEvents {
  incarnation: string;
  events: Event[];
}

interface NodeReports {
  reports: Report[];
  views: View[];
  /** The end of the node's last segment. */
  reportedUntil: number;
  incarnation: string;
  /** Keyed by identity, because a node sends an event again whenever the page may have missed it. */
  events: Map<string, Event>;
}

const CLOCK_JITTER_MS = 2; // Consecutive segments may appear to overlap, or to leave a gap, by this much.
const EVENTS_PER_NODE_MAX = 512; // Twice what a node retains.
const NO_REPORT: Report = { t: -Infinity, role: "unknown", leader: 0, rnd: -1, isOwn: false };

/** Append a row, unless it differs from the last one only in its time. Return whether it was appended. */
function appendChange<T extends { t: number }>(rows: T[], row: T): boolean {
  const last = rows.at(-1);
  if (last && JSON.stringify({ ...last, t: 0 }) === JSON.stringify({ ...row, t: 0 })) return false;
  rows.push({ ...row, t: Math.max(row.t, last?.t ?? -Infinity) });
  return true;
}

/** Make room among a node's events. The repeats that the list does not show go first, and then the oldest. */
function evict(events: Map<string, Event>): void {
  const sorted = [...events].sort(([, a], [, b]) => a.t - b.t);
  const distinct = sorted.filter(([, event], i) => event.status || event.text !== sorted[i - 1]?.[1].text);
  events.clear();
  for (const [key, event] of distinct.slice(-EVENTS_PER_NODE_MAX)) events.set(key, event);
}

export class ClusterHistory {
  private readonly nodes = new Map<number, NodeReports>();
  private hasChanged = true;

  constructor(private readonly recording: Recording) {
    for (const node of recording.data.nodes)
      this.nodes.set(node, { reports: [], views: [], reportedUntil: -Infinity, incarnation: "", events: new Map() });
  }

  // Inputs

  /** Add the roles and views of a node's segment, which starts at `start`. */
  addSegment(node: number, segment: RecordingSegment, start: number): void {
    const known = this.nodes.get(node)!;
    const { reports, views } = known;
    // The node's own account replaces what the page observed while it was waiting for it.
    while (reports.at(-1)?.isOwn === false && reports.at(-1)!.t > start - CLOCK_JITTER_MS) {
      reports.pop();
      this.hasChanged = true;
    }
    if (reports.at(-1)?.isOwn && start > known.reportedUntil + CLOCK_JITTER_MS)
      this.append(reports, { ...NO_REPORT, t: known.reportedUntil });
    for (const [t, role, leader, rnd] of segment.roles)
      this.append(reports, { t: start + t / 1000, role, leader, rnd, isOwn: true });
    for (const [t, members, suspected, unseen, fault] of segment.views ?? [])
      this.append(views, { t: start + t / 1000, members, suspected, unseen, fault });
    if (segment.views?.length) this.recording.outdatedNodes.delete(node);
    else this.recording.outdatedNodes.add(node);
    known.reportedUntil = start + (segment.end - segment.start) / 1000;
  }

  /** Record that a node has been silent since time t. What it did between its last segment and t is unknown. */
  addSilence(node: number, role: Silence, t: number): void {
    const { reports, reportedUntil } = this.nodes.get(node)!;
    // No peer may be running to report this crash. If the page has only ever found the node down, its time is unknown.
    if (role === "down" && reports.length && reports.at(-1)!.role !== "down")
      this.addEvents(node, [{ t, node, kind: "fault", status: "down", text: `Node ${node} is down.` }]);
    if (reports.at(-1)?.isOwn) this.append(reports, { ...NO_REPORT, t: reportedUntil });
    this.append(reports, { ...NO_REPORT, role, t });
  }

  /** Add events that a node has reported. Known ones are ignored. */
  addEvents(node: number, events: Event[]): void {
    const known = this.nodes.get(node)!.events;
    for (const event of events) {
      const id = event.id ?? Math.round(event.t + this.recording.date); // Nodes of 0.6.0 send no ID.
      known.set(`${id} ${event.node} ${event.kind}`, event);
      this.hasChanged = true;
    }
    if (known.size > EVENTS_PER_NODE_MAX) evict(known);
  }

  /** Forget the events of a node's earlier processes if it has joined another cluster, as after `up --fresh`. */
  setIncarnation(node: number, incarnation: string): void {
    const known = this.nodes.get(node)!;
    if (!incarnation || incarnation === known.incarnation) return;
    if (known.incarnation) {
      const starts = [...known.events.values()].filter((event) => event.status === "started");
      const startedAt = Math.max(...starts.map((event) => event.t));
      for (const [key, event] of known.events) if (event.t < startedAt) known.events.delete(key);
    }
    known.incarnation = incarnation;
    this.hasChanged = true;
  }

  /** Discard the roles and views that had ended by time t. */
  prune(t: number): void {
    for (const { reports, views } of this.nodes.values())
      for (const rows of [reports, views]) rows.splice(0, lastIndexAt(rows, t));
  }

  private append<T extends { t: number }>(rows: T[], row: T): void {
    if (appendChange(rows, row)) this.hasChanged = true;
  }

  // A node keeps its events in memory, so those of a process that has ended survive only in the page.

  save(): Record<number, SavedEvents> {
    const toUnixTime = (event: Event) => ({ ...event, t: event.t + this.recording.date });
    return Object.fromEntries(
      [...this.nodes].map(([node, { incarnation, events }]) => [
        node,
        { incarnation, events: [...events.values()].map(toUnixTime) },
      ]),
    );
  }

  restore(saved: Record<number, SavedEvents>): void {
    const toRecordingTime = (event: Event) => ({ ...event, t: event.t - this.recording.date });
    for (const node of this.nodes.keys()) {
      this.setIncarnation(node, saved[node]?.incarnation ?? "");
      this.addEvents(node, saved[node]?.events.map(toRecordingTime) ?? []);
    }
  }

  // Output

  /** Replace the recording's history if anything has been added. Return whether it was replaced. */
  publish(): boolean {
    if (!this.hasChanged) return false;
    this.hasChanged = false;
    const { recording } = this;
    const reported: ReportedEvent[] = [...this.nodes].flatMap(([reporter, { events }]) =>
      [...events.values()].map((event) => ({ ...event, reporter })),
    );
    const { entries, absences } = listEvents(reported, recording.data.quorum);
    recording.clearHistory();
    recording.data.events = entries;
    const changes = [...this.nodes.values()].flatMap(({ reports, views }) => [...reports, ...views]);
    const times = new Set([...changes, ...[...absences.values()].flat()].map((change) => change.t));
    for (const t of [...times].sort((a, b) => a - b)) {
      const absenceOf = (node: number) => absences.get(node)?.[lastIndexAt(absences.get(node)!, t)]?.role;
      this.publishInstant(t, absenceOf);
    }
    return true;
  }

  private publishInstant(t: number, absenceOf: (node: number) => string | undefined): void {
    const { recording } = this;
    const reports = new Map<number, Report>();
    const witnesses = new Map<number, Report & View>(); // The nodes whose view of their peers is current.
    for (const [node, known] of this.nodes) {
      let report = known.reports[lastIndexAt(known.reports, t)] ?? NO_REPORT;
      // A paused node's segments say that nothing changed. Only its event of resuming shows that it was not running.
      if (absenceOf(node) === "paused" || report.role === "suspended")
        report = { ...NO_REPORT, role: "paused", isOwn: true };
      reports.set(node, report);
      const view = known.views[lastIndexAt(known.views, t)];
      if (view && report.isOwn && !isUnavailable(report.role)) witnesses.set(node, { ...report, ...view });
    }
    for (const [node, report] of reports) {
      const isKnown = report.isOwn || report.role === "starting" || report.role === "down";
      const { role, leader, rnd } = isKnown
        ? report
        : absenceOf(node) === "down"
          ? { ...NO_REPORT, role: "down" }
          : this.askPeers(node, report, witnesses);
      recording.setState(node, { t, role, leader, rnd });
      const view = witnesses.get(node);
      if (view) recording.setMembers(node, t, view.members);
      recording.setFault(node, t, view?.fault ?? "");
      for (const peer of recording.members(node, t)) recording.link(node, peer, t, !view?.suspected.includes(peer));
    }
  }

  /** Return what its peers say about a node that has not reported, or `observed` if they cannot tell. */
  private askPeers(node: number, observed: Report, witnesses: Map<number, Report & View>): State {
    const peers = [...witnesses.values()].filter((peer) => peer.members.includes(node) && !peer.unseen.includes(node));
    if (peers.some((peer) => !peer.suspected.includes(node))) {
      const latest = peers.filter((peer) => peer.leader > 0).sort((a, b) => b.rnd - a.rnd)[0];
      return latest?.leader === node ? { ...latest, role: "leader" } : { ...NO_REPORT, role: "up" };
    }
    // A peer that suspects everyone may itself be cut off, so its suspicion says nothing about this node.
    const isSuspected = peers.some((peer) => peer.suspected.length < peer.members.length - 1);
    return isSuspected && observed.role === "unknown" ? { ...NO_REPORT, role: "paused" } : observed;
  }
}
