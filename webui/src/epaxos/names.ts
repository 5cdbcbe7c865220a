// The displayed names of EPaxos instances.
import { recording } from "../state";

export const nameInstance = (replica: number, slot: number) =>
  `${replica + (recording.value?.data.first_replica ?? 0)}.${slot}`;

/** Name the entries of a dependency vector that exceed those of `base`. */
export const nameDeps = (deps: number[], base: number[] = []) =>
  deps.flatMap((slot, replica) => (slot > (base[replica] ?? -1) ? [nameInstance(replica, slot)] : []));
