// The interface that each view of `paxoscluster ui` implements.
import type { ComponentType } from "preact";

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
