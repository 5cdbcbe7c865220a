// The views of `paxoscluster ui`, keyed by the names of their WebSocket endpoints.
import type { ComponentType } from "preact";
import { bank } from "./bank";
import { cluster } from "./actions";
import { lessons, play } from "./play";

export interface View {
  /** The label in the navigation bar. */
  title: string;
  /** Activate the view at the given subpath, and return a cleanup function. */
  open(path: string[]): () => void;
  /** The content shown while there is no recording. */
  Landing: ComponentType;
  /** The sidebar content above the event list. */
  Sidebar: ComponentType;
  /** An optional replacement for the sequence diagram. */
  CenterPanel?: ComponentType;
}

export const VIEWS: Record<string, View> = { cluster, bank, lessons, play };
