// The event list of a real cluster. It has the nodes' own sentences, as `paxosctl events` prints them.
import type { Event } from "./recording";

export interface ReportedEvent extends Event {
  reporter: number;
}

/** The start of a time in which a node was "down" or "paused", or with the role "", its end. */
export interface Absence {
  t: number;
  role: string;
}

const ENTRIES_MAX = 300;
const SIGNS_OF_LIFE = ["connected", "reachable", "started"];

/** Reword a suspicion as a node of 0.6.0 reports it during a rolling upgrade. It calls the peer unresponsive. */
function removeBlame(event: ReportedEvent): ReportedEvent {
  if (event.status !== "unresponsive") return event;
  const text = `Node ${event.reporter} suspects node ${event.node} (timeout).`;
  return { ...event, kind: "suspected", status: "suspected", text };
}

/** Return the entries of the event list, and the absences of each node that the events prove. */
export function listEvents(events: ReportedEvent[], quorum: number) {
  const entries: Event[] = [];
  const absences = new Map<number, Absence[]>();
  const suspecters = new Map<number, Set<number>>();
  const lastTexts = new Map<number, string>();
  for (const event of events.map(removeBlame).sort((a, b) => a.t - b.t || a.reporter - b.reporter)) {
    const { t, node, reporter, text, status = "" } = event;
    const absence = absences.get(node) ?? absences.set(node, []).get(node)!;
    const wasDown = absence.at(-1)?.role === "down";
    if (status === "down" && !wasDown) absence.push({ t, role: "down" });
    if (SIGNS_OF_LIFE.includes(status) && wasDown) absence.push({ t, role: "" });
    if (status === "resumed") absence.push({ t: t - event.duration_ms!, role: "paused" }, { t, role: "" });

    // One node's suspicion may be due to a fault of its own, so only that of a quorum is highlighted.
    const suspectedBy = suspecters.get(node) ?? suspecters.set(node, new Set()).get(node)!;
    const wasExcluded = suspectedBy.size >= quorum;
    if (status === "suspected") suspectedBy.add(reporter);
    if (status === "reachable") suspectedBy.delete(reporter);
    if (status === "started") for (const reporters of suspecters.values()) reporters.delete(reporter);
    const isExcluded = suspectedBy.size >= quorum;
    const kind = isExcluded === wasExcluded ? event.kind : isExcluded ? "fault" : "recovery";

    // Every peer reports the same crash, and a node without a quorum keeps starting pre-votes.
    const isRepeat = status ? status === "down" && wasDown : text === lastTexts.get(reporter);
    lastTexts.set(reporter, text);
    if (text && !isRepeat) entries.push({ ...event, kind });
  }
  for (const absence of absences.values()) absence.sort((a, b) => a.t - b.t);
  return { entries: entries.slice(-ENTRIES_MAX), absences };
}
