// A student's progress in each lesson and game, which the browser keeps in its local storage.
import { signal } from "@preact/signals";

/** A lesson or game that the server offers. */
export interface Choice {
  name: string;
  title: string;
  fingerprint: string; // Changes whenever an edit of the lesson's file could change its run.
}

export interface Progress {
  fingerprint: string;
  moves: string[]; // The server replays these to resume the lesson.
  isFinished: boolean; // Stays set when the student starts the lesson again.
}

/** The progress that the browser has refused to store, because its storage is blocked or full. It lasts until a reload. */
export const unsaved = signal(new Map<string, Progress>());

const makeKey = (view: string, name: string) => `paxos-twisted/${view}/${name}`;

const isProgress = (value: any): value is Progress =>
  typeof value?.fingerprint === "string" &&
  Array.isArray(value.moves) &&
  value.moves.every((move: unknown) => typeof move === "string");

function read(key: string): Progress | undefined {
  try {
    const value = unsaved.peek().get(key) ?? JSON.parse(localStorage.getItem(key)!);
    return isProgress(value) ? value : undefined;
  } catch {
    return undefined;
  }
}

/** Return the progress in a lesson. Progress in another version of the lesson is left out, and sets `isOutdated`. */
export function loadProgress(view: string, { name, fingerprint }: Choice): Progress & { isOutdated: boolean } {
  const stored = read(makeKey(view, name));
  if (stored?.fingerprint === fingerprint) return { ...stored, isOutdated: false };
  return { fingerprint, moves: [], isFinished: false, isOutdated: !!stored?.moves.length };
}

export function saveProgress(view: string, choice: Choice, moves: string[], isFinished: boolean): void {
  const key = makeKey(view, choice.name);
  const progress: Progress = {
    fingerprint: choice.fingerprint,
    moves,
    isFinished: isFinished || loadProgress(view, choice).isFinished,
  };
  const refused = new Map(unsaved.peek());
  try {
    localStorage.setItem(key, JSON.stringify(progress));
    refused.delete(key);
  } catch {
    refused.set(key, progress);
  }
  unsaved.value = refused;
}
