// The current event. Several events can share a time, so the playback position alone does not identify it.
import { batch, computed, signal } from "@preact/signals";
import { lastIndexAt, type Event } from "./recording";
import { recording, seek, t } from "./state";
import { simplify } from "./terms";

/**
 * The event that the user stepped to, for as long as playback stays at its time.
 *
 * It is identified by its rank among the events of that time, because a growing recording replaces its events and a live
 * one discards the oldest.
 */
const cursor = signal<{ t: number; rank: number } | null>(null);
t.subscribe((now) => {
  if (cursor.peek()?.t !== now) cursor.value = null;
});

const getEvents = () => recording.value?.data.events ?? [];

/** Return the index of the event that the user stepped to, or else of the latest one. It is -1 before the first. */
export function findCurrentIndex(): number {
  const events = getEvents();
  const latest = lastIndexAt(events, t.value);
  if (cursor.value?.t !== t.value || events[latest]?.t !== t.value) return latest;
  return Math.min(latest, events.findIndex((event) => event.t === t.value) + cursor.value.rank);
}

/** The index of the current event in the recording, or -1. */
export const currentEventIndex = computed(findCurrentIndex);

/** Make an event the current one, and return the time at which it is shown. */
export function selectEvent(event: Event): number {
  const { start, end } = recording.value!.data;
  const time = Math.max(start, Math.min(end, event.t));
  const rank = getEvents()
    .filter((other) => other.t === event.t)
    .indexOf(event);
  batch(() => {
    t.value = time;
    cursor.value = time === event.t ? { t: time, rank } : null;
  });
  return time;
}

/** Return the next or previous event that the recording covers and that the current lesson can describe. */
function findAdjacentEvent(direction: 1 | -1): Event | undefined {
  const { start, end, events } = recording.value!.data;
  const current = findCurrentIndex();
  const canVisit = (event: Event) => event.t >= start && event.t <= end && !!simplify(event.text);
  if (direction > 0) return events.slice(current + 1).find(canVisit);
  const isAtEvent = events[current]?.t === t.value;
  return events.slice(0, isAtEvent ? current : current + 1).findLast(canVisit);
}

/** Move to the next or previous event, or to the end or start if there is none. Playback continues if it is running. */
export function moveByEvent(direction: 1 | -1): void {
  const { start, end } = recording.value!.data;
  const event = findAdjacentEvent(direction);
  if (event) selectEvent(event);
  else t.value = direction > 0 ? end : start;
}

/** Pause at the next or previous event. */
export function step(direction: 1 | -1): void {
  moveByEvent(direction);
  seek(t.value);
}
