// Opening of what the page embeds: a recording, a live cluster, the gallery or the views of `paxoscluster ui`.
import { effect, untracked, type Signal } from "@preact/signals";
import { selectedInstance } from "./epaxos/panel";
import type { GalleryEntry } from "./gallery";
import { isHelpOpen } from "./help";
import { LiveRecorder } from "./live";
import { Recording, type RecordingData } from "./recording";
import { route } from "./server";
import {
  backwards,
  hiddenFamilies,
  inspectedNode,
  isFollowingLive,
  live,
  playing,
  query,
  recording,
  selected,
  showCounterexample,
  showLive,
  speed,
  t,
} from "./state";
import { VIEWS } from "./views";

/** The state that all views share. It must not carry over, because the next view may have no control to undo it. */
const VIEW_STATE = [
  recording,
  live,
  playing,
  backwards,
  speed,
  isFollowingLive,
  selected,
  selectedInstance,
  inspectedNode,
  hiddenFamilies,
  isHelpOpen,
];

export let entries: GalleryEntry[] | null = null; // Set if this page is the gallery.
export let views: string[] = []; // Set if this page is served by `paxoscluster ui`.
let homeView = ""; // The view to open if the URL names none.

export function openSite(): void {
  const startedAt = performance.now();
  let data = JSON.parse(document.getElementById("recording")!.textContent!) as RecordingData & {
    views?: string[];
    home?: string;
    gallery?: GalleryEntry[];
  };
  if (data.gallery) {
    entries = data.gallery;
    addEventListener("hashchange", () => location.reload());
    const entryData = entries.find((entry) => entry.name === route.value[0])?.recording;
    if (!entryData) return;
    data = entryData;
  }
  if (data.views) {
    views = data.views;
    homeView = data.home!;
    return routeViews();
  }
  if (data.live && !data.updates) return showLive(new LiveRecorder(data));
  const loaded = data.updates ? LiveRecorder.fromCapture(data) : new Recording(data);
  const faults = loaded.data.events.filter((event) => event.kind === "fault" && event.t >= loaded.data.start),
    fault = data.updates ? faults.at(-1) : faults[0];
  if (loaded.data.rule) showCounterexample(loaded);
  t.value = query.has("t")
    ? Math.min(loaded.data.end, loaded.data.start + Number(query.get("t")))
    : fault && !loaded.data.rule
      ? Math.max(loaded.data.start, fault.t - 12)
      : loaded.data.start;
  recording.value = loaded;
  requestAnimationFrame(() => {
    (window as any).opened = performance.now() - startedAt;
  });
}

export const currentView = () => views.find((name) => name === route.value[1]) ?? homeView;

/** Return a function that gives each signal the value that it has now. */
function rememberValues(signals: Signal<unknown>[]): () => void {
  const values = signals.map((signal) => signal.peek());
  return () => signals.forEach((signal, i) => (signal.value = values[i]));
}

/** Open the view that the URL names, and switch views when it changes. */
function routeViews(): void {
  const resetViewState = rememberValues(VIEW_STATE);
  effect(() => {
    const rest = route.value.slice(2),
      view = VIEWS[currentView()]!;
    return untracked(() => {
      resetViewState();
      scrollTo(0, 0);
      return view.open(rest);
    });
  });
}
