// The event list.
import { computed, signal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";
import { clampTime } from "./playback";
import { curlQuotes, type Event, type Recording } from "./recording";
import { formatClockTime } from "./sequence";
import { inspectedNode, live, recording, seek, selected, t } from "./state";
import { simplify } from "./terms";

/** Format an event's time: absolute for a fault, and relative to the last fault otherwise. */
const formatEventTime = (rec: Recording, { t: time, kind }: Event) => {
  if (rec.data.from !== undefined) return `${Math.round(time - rec.data.start)} ms`;
  if (kind === "fault")
    return rec.data.live ? formatClockTime(rec, time, 1000) : `${Math.round(time - rec.data.start)} ms`;
  const isFault = (event: Event) => event.kind === "fault";
  const fault =
    rec.data.events.findLast((event) => isFault(event) && event.t <= time + 40) ??
    (rec.data.live ? undefined : rec.data.events.find(isFault));
  const ms = Math.round(time - (fault ? fault.t : rec.data.start));
  if (rec.data.live && (!fault || ms > 10_000)) return formatClockTime(rec, time, 1000);
  return `${ms < 0 ? "−" : "+"}${Math.abs(ms) < 1000 ? `${Math.abs(ms)} ms` : `${Math.abs(ms / 1000).toFixed(1)} s`}`;
};

export const announcement = signal(""); // The latest event for screen readers, updated every two seconds. Games announce their own.
setInterval(() => {
  if (recording.value?.data.from === undefined)
    announcement.value = recording.value?.data.events.findLast((event) => event.t <= t.value)?.text ?? "";
}, 2000);

/** A key that changes once per event, so that the event list is not rendered on every frame. */
const currentEventKey = computed(() => {
  const events = recording.value?.data.events ?? [],
    index = events.findLastIndex((event) => event.t <= t.value);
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
    now = t.peek(),
    events = rec.data.events.filter(
      (event) => (rec.data.live || event.t >= (rec.data.from ?? rec.data.start)) && simplify(event.text),
    );
  const current = events.findLastIndex((event) => event.t <= now);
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
                seek(clampTime(event.t));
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

/** The position within the steps of a counterexample. */
export function StepCounter() {
  const rec = recording.value!;
  const now = t.value;
  return (
    <p class="clock">
      <small>step&nbsp;</small>
      {rec.data.events.filter((event) => event.t <= now).length}
      <small>&nbsp;of {rec.data.events.length}</small>
    </p>
  );
}
