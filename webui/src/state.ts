// Shared UI state. Components and canvases that read a signal are redrawn when it changes.
import { computed, signal } from "@preact/signals";
import { causalChain, type Recording, type Message } from "./recording";
import type { LiveRecorder } from "./live";

export const query = new URLSearchParams(location.search);
export const recording = signal<Recording | null>(null);
export const t = signal(0);
export const speed = signal(Number(query.get("speed") ?? 20)); // Recorded milliseconds per second of playback.
export const playing = signal(false);
export const backwards = signal(false); // The playback direction.
export const selected = signal<Message | null>(null);
export const inspectedNode = signal<number | null>(null);
export const hiddenFamilies = signal<Set<string>>(new Set(["heartbeat"]));
export const live = signal<LiveRecorder | null>(null);
export const isFollowingLive = signal(false); // Whether playback tracks the present.
export const causallyRelated = computed(() => (selected.value ? causalChain(selected.value) : null)); // The selected message's causes and effects.

/** Display a live recording as soon as its first data arrives. */
export function showLive(recorder: LiveRecorder): void {
  live.value = recorder;
  followLive();
}

/** Play a counterexample from its start, slowly enough to read each step. */
export function showCounterexample(counterexample: Recording): void {
  seek(counterexample.data.start, true);
  speed.value = 2;
  recording.value = counterexample;
}

export function followLive(): void {
  backwards.value = false;
  isFollowingLive.value = playing.value = true;
  speed.value = 1000;
  selected.value = null;
}

/** Jump to a time and stop following the live recording. */
export function seek(time: number, isPlaying = false): void {
  if (isFollowingLive.value) speed.value = 20;
  isFollowingLive.value = backwards.value = false;
  playing.value = isPlaying;
  t.value = time;
}

export const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");
