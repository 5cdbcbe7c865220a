// The views of `paxoscluster ui`, keyed by the names of their WebSocket endpoints.
import type { View } from "./view";
import { bank } from "./bank";
import { cluster } from "./actions";
import { lessons, play } from "./play";
import { gallery } from "./gallery";
import { simulation } from "./simulation";

export const VIEWS: Record<string, View> = { cluster, bank, simulation, lessons, play, gallery };
