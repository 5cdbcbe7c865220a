// What the page shows now. A picture or a sentence that reads a signal is drawn again when that changes.
import { computed, signal } from "@preact/signals";
import { chain, type Film, type Message } from "./recording";
import type { Live } from "./live";

export const query = new URLSearchParams(location.search);
export const film = signal<Film | null>(null);
export const t = signal(0);
export const speed = signal(Number(query.get("speed") ?? 20)); // film's milliseconds in a second of ours
export const playing = signal(false);
export const backwards = signal(false); // while it plays
export const chosen = signal<Message | null>(null);
export const hidden = signal<Set<string>>(new Set(["heartbeat"])); // families of messages that are not shown
export const live = signal<Live | null>(null);
export const follows = signal(false); // a live film is shown as it happens
export const linked = computed(() => (chosen.value ? chain(chosen.value) : null)); // all that led to it, and came of it

/** A film that goes on. The page shows it from its first messages on. */
export function watch(one: Live): void {
  live.value = one;
  hidden.value = new Set(); // heartbeats, too: a cluster that nobody asks for anything is alive
  follow();
}

export function follow(): void { backwards.value = false; follows.value = playing.value = true; speed.value = 1000; chosen.value = null; }

/** Whoever chooses a moment wants to look at it. */
export function go(time: number, isPlaying = false): void {
  if (follows.value) speed.value = 20;
  follows.value = backwards.value = false; playing.value = isPlaying; t.value = time;
}

export const calm = matchMedia("(prefers-reduced-motion: reduce)"); // then films do not move all the time
