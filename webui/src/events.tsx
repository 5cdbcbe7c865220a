// The event list.
import { computed, signal, untracked } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import { curlQuotes, type Event, type Recording } from "./recording";
import { formatClockTime } from "./sequence";
import { inspectedNode, live, recording, seek, selected, t } from "./state";
import { currentEventIndex, findCurrentIndex, selectEvent } from "./steps";
import { simplify } from "./terms";

const LIVE_INTERVAL_MS_MAX = 10_000; // A later event has nothing to do with the fault.

/** Format an event's time as the interval since the preceding fault. A fault, or an event before any, gets the clock's. */
function formatEventTime(rec: Recording, event: Event): string {
  const { events, live, start, from } = rec.data;
  const fault = events.slice(0, events.indexOf(event) + 1).findLast((other) => other.kind === "fault");
  const ms = Math.round(event.t - (fault?.t ?? 0));
  if (from === undefined && fault && fault !== event && !(live && ms > LIVE_INTERVAL_MS_MAX))
    return ms < 1000 ? `+${ms} ms` : `+${(ms / 1000).toFixed(1)} s`;
  return live ? formatClockTime(rec, event.t, 1000) : `${Math.round(event.t - start)} ms`;
}

export const announcement = signal(""); // The latest event for screen readers, updated every two seconds. Games announce their own.
setInterval(() => {
  if (recording.value?.data.from === undefined)
    announcement.value = recording.value?.data.events[currentEventIndex.value]?.text ?? "";
}, 2000);

/** A key that changes once per event, so that the event list is not rendered on every frame. */
const currentEventKey = computed(() => {
  t.value; // A live recording gains events without being replaced.
  const events = recording.value?.data.events ?? [];
  const index = currentEventIndex.value;
  return `${index} of ${events.length} ${events[index]?.t}`;
});

/** Bring an item into view. Unlike `scrollIntoView`, this never scrolls the page away from what the user is reading. */
function scrollWithin(container: Element, item: Element): void {
  const outer = container.getBoundingClientRect();
  const inner = item.getBoundingClientRect();
  container.scrollTop += Math.min(inner.top - outer.top, Math.max(0, inner.bottom - outer.bottom));
}

export function EventList() {
  currentEventKey.value;
  const rec = recording.value!,
    events = rec.data.events.filter(
      (event) => (rec.data.live || event.t >= (rec.data.from ?? rec.data.start)) && simplify(event.text),
    );
  const reached = new Set(rec.data.events.slice(0, untracked(findCurrentIndex) + 1));
  const current = events.findLastIndex((event) => reached.has(event));
  const list = useRef<HTMLOListElement>(null);
  useEffect(() => {
    if (inspectedNode.peek() !== null) return; // Keep the inspector in view.
    const side = list.current?.closest(live.value || rec.data.growing ? ".events" : "aside");
    const item = list.current?.children[current];
    if (rec.data.from === undefined && side && item) scrollWithin(side, item);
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
                seek(selectEvent(event));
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

/** The position within the steps of a counterexample, and for a phone, where the list is out of view, the step itself. */
export function StepCounter() {
  const { events } = recording.value!.data;
  const index = currentEventIndex.value;
  return (
    <>
      <p class="clock">
        <small>step&nbsp;</small>
        {index + 1}
        <small>&nbsp;of {events.length}</small>
      </p>
      <p class="step">{curlQuotes(events[index]?.text ?? "")}</p>
    </>
  );
}
