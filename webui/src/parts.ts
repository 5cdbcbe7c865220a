// What `paxoscluster page` serves beside films, by the names of the server's parts. To add one, write such an object.
import type { ComponentType } from "preact";
import { bank } from "./bank";
import { cluster } from "./actions";
import { lessons, play } from "./play";

export interface Part {
  /** On top of the page. */
  title: string;
  /** Somebody comes here: open a film, or something to choose from. Returns what to do when he leaves. */
  open(place: string[]): () => void;
  /** The page as long as there is no film. */
  Start: ComponentType;
  /** Beside the film, above its story. */
  Side: ComponentType;
  /** Beside the ring, in place of the messages. */
  Middle?: ComponentType;
}

export const PARTS: Record<string, Part> = { cluster, bank, lessons, play };
