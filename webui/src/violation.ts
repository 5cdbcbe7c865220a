// What a counterexample's violation is about. See `pack_counterexample`.
import type { Recording, RecordingData } from "./recording";

interface Violation {
  /** The slots involved, such as "7", or the EPaxos instances, such as "0.4". */
  slots: string[];
  /** The rounds involved. For a conflict, the round of the chosen value comes first. */
  rounds: number[];
}

/** Return the violation of a counterexample. That of any other recording involves nothing. */
export const getViolation = ({ data }: Recording): Violation =>
  (data as RecordingData & { violation?: Violation }).violation ?? { slots: [], rounds: [] };

/** Return the slot that the quorum panel of a counterexample follows, instead of the latest one. */
export const getViolatedSlot = ({ data }: Recording) => (data.rule ? data.slot : undefined);
